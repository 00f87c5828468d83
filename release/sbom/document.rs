//! The SBOM in the JSON format of SPDX 2.3.

use proa_update_model::hash::hex;
use ring::digest::{self, Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use serde_json::{Value, json};

use super::{Component, Inventory, LICENSES, PROA, owners};
use crate::error::Error;

const UNKNOWN: &str = "NOASSERTION";

fn hash(algorithm: &'static Algorithm, bytes: &[u8]) -> String {
    hex(digest::digest(algorithm, bytes).as_ref())
}

/// SPDX IDs may contain only letters, digits, dots and dashes.
fn package_id(id: &str) -> String {
    format!("SPDXRef-Package-{}", id.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-"))
}

fn relationship(from: &str, kind: &str, to: &str) -> Value {
    json!({"spdxElementId": from, "relationshipType": kind, "relatedSpdxElement": to})
}

fn package(component: &Component, mut file_sha1s: Vec<&str>) -> Value {
    let mut package = json!({
        "SPDXID": package_id(&component.id),
        "name": component.name,
        "versionInfo": component.version,
        "downloadLocation": UNKNOWN,
        "homepage": component.homepage.as_deref().unwrap_or(UNKNOWN),
        "sourceInfo": component.source,
        "licenseDeclared": component.license.as_deref().unwrap_or(UNKNOWN),
        "licenseComments": format!("See /{LICENSES}/README in the image."),
        "filesAnalyzed": !file_sha1s.is_empty(),
        "externalRefs": [
            {"referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl", "referenceLocator": component.purl},
        ],
    });
    if !file_sha1s.is_empty() {
        // Source: SPDX 2.3, section 7.9.
        file_sha1s.sort_unstable();
        let code = hash(&SHA1_FOR_LEGACY_USE_ONLY, file_sha1s.concat().as_bytes());
        package["packageVerificationCode"] = json!({"packageVerificationCodeValue": code});
    }
    package
}

/// The document, which depends only on its arguments and the content of the files.
pub(super) fn render(inventory: &Inventory, version: &str, created_unix_s: u64) -> Result<String, Error> {
    let proa = package_id(PROA);
    let mut relationships = vec![relationship("SPDXRef-DOCUMENT", "DESCRIBES", &proa)];
    let (mut files, mut sha1s) = (Vec::new(), Vec::new());
    for (number, entry) in inventory.files.iter().enumerate() {
        let (id, bytes) = (format!("SPDXRef-File-{number}"), owners::bytes(&entry.location)?);
        let sha1 = hash(&SHA1_FOR_LEGACY_USE_ONLY, &bytes);
        relationships.push(relationship(&package_id(&entry.owner), "CONTAINS", &id));
        let checksums = json!([
            {"algorithm": "SHA1", "checksumValue": sha1},
            {"algorithm": "SHA256", "checksumValue": hash(&SHA256, &bytes)},
        ]);
        files.push(json!({"SPDXID": id, "fileName": format!("./{}", entry.path), "checksums": checksums}));
        sha1s.push(sha1);
    }
    let mut packages = Vec::new();
    for component in inventory.components.values() {
        let owned = inventory.files.iter().zip(&sha1s).filter(|(entry, _)| entry.owner == component.id);
        packages.push(package(component, owned.map(|(_, sha1)| sha1.as_str()).collect()));
        if component.id != PROA {
            let kind = if component.is_linked { "STATIC_LINK" } else { "CONTAINS" };
            relationships.push(relationship(&proa, kind, &package_id(&component.id)));
        }
    }
    let created = format!("{}Z", proa_base::utc::utc(created_unix_s).replace(' ', "T"));
    let document = json!({
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": format!("proa-{version}"),
        "documentNamespace": format!("urn:proa:sbom:{}", hash(&SHA256, sha1s.concat().as_bytes())),
        "creationInfo": {"created": created, "creators": [concat!("Tool: proa-release-", env!("CARGO_PKG_VERSION"))]},
        "packages": packages,
        "files": files,
        "relationships": relationships,
    });
    Ok(format!("{document:#}\n"))
}
