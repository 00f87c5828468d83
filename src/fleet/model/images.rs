//! Images that machines exchange without a registry.
//!
//! An image is a chain of blobs, each named by its SHA-256. Its root is its configuration, whose digest is the image's
//! ID, or for a pulled image the manifest that a version has pinned. Layers are uncompressed, because that is the
//! form that the configuration names, and the only one that podman can reproduce.

use std::{fmt, str::FromStr};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::runtime::image::Reference;

/// The start of the name of each image that comes from the cluster.
pub const PREFIX: &str = "localhost/proa/";
/// The store's prefix for the records of these images, before the registry's own.
pub const RECORDS_PARENT: &str = "/proa/images";
/// The limit for a manifest or a configuration, as in registries.
pub const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// An index, a manifest and a configuration.
pub const MAX_DOCUMENTS: usize = 3;
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// A SHA-256 in hexadecimal, which is safe in a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(String);

impl Digest {
    /// The digest of some bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Sha256::new_with_prefix(bytes).into()
    }

    /// Its 64 digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<Sha256> for Digest {
    fn from(hash: Sha256) -> Self {
        Self(HEXLOWER.encode(&hash.finalize()))
    }
}

impl FromStr for Digest {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        let is_valid = digits.len() == 64 && digits.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(digits.to_owned())).ok_or("invalid digest: expected a SHA-256 in hexadecimal")
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The last part of an image's or a service's name, as a valid repository.
pub fn repository(name: &str) -> String {
    let last =
        name.split('@').next().and_then(|it| it.rsplit('/').next()?.split(':').next()).unwrap_or_default();
    let words =
        Vec::from_iter(last.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()));
    let name = words.join("-").to_ascii_lowercase();
    if name.is_empty() { "image".to_owned() } else { format!("{name:.100}").trim_end_matches('-').to_owned() }
}

/// The reference of an image of the cluster.
pub fn reference(name: &str, id: &Digest) -> String {
    format!("{PREFIX}{}:{id}", repository(name))
}

/// The local name of a pulled image that has come from another machine.
pub fn copy_name(manifest: &Digest) -> String {
    reference("copy", manifest)
}

/// The root of a [`reference()`] or a [`copy_name`].
pub fn id_of(reference: &str) -> Option<Digest> {
    reference.strip_prefix(PREFIX)?.rsplit_once(':')?.1.parse().ok()
}

/// A reference for tables, with the usual 12 digits of an ID.
pub fn abbreviate(reference: &str) -> &str {
    id_of(reference).map_or(reference, |_| &reference[PREFIX.len()..reference.len() - 52])
}

/// The form in which names of uploaded images are compared. podman puts `localhost/` before Docker's short names.
pub fn canonical_name(name: &str) -> String {
    let qualified = Reference::parse(name.strip_prefix("localhost/").unwrap_or(name)).qualified();
    ["docker.io/library/", "docker.io/"]
        .iter()
        .find_map(|it| qualified.strip_prefix(it))
        .unwrap_or(&qualified)
        .to_owned()
}

/// The blobs of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// Those from the root to the configuration, which is the last.
    pub documents: Vec<Digest>,
    /// The layers, lowest first.
    pub layers: Vec<Digest>,
}

impl Chain {
    /// Adds a document, and returns the next one, or `None` if the chain is complete.
    ///
    /// # Errors
    /// It does not belong to an image for these machines.
    pub fn push(&mut self, document: &[u8]) -> Result<Option<Digest>, String> {
        let json: Value =
            serde_json::from_slice(document).map_err(|_| "expected a manifest or a configuration")?;
        let digest = |value: &Value| value.as_str().unwrap_or_default().parse::<Digest>();
        let is_native = |it: &Value| {
            it["os"] == "linux" && (it["architecture"] == "amd64" || it["architecture"] == "386")
        };
        self.documents.push(Digest::of(document));
        if json["rootfs"].is_object() {
            if !is_native(&json) {
                let [os, architecture] =
                    ["os", "architecture"].map(|key| json[key].as_str().unwrap_or("unknown"));
                return Err(format!("the image is for {os}/{architecture}; build it for linux/amd64"));
            }
            self.layers = json["rootfs"]["diff_ids"]
                .as_array()
                .into_iter()
                .flatten()
                .map(digest)
                .collect::<Result<_, _>>()?;
            return Ok(None);
        }
        if self.documents.len() >= MAX_DOCUMENTS {
            return Err("expected an image configuration".into());
        }
        let instances =
            json["manifests"].as_array().into_iter().flatten().filter(|it| is_native(&it["platform"]));
        let instance = instances.min_by_key(|it| it["platform"]["architecture"] != "amd64");
        Ok(Some(digest(&instance.unwrap_or(&json["config"])["digest"])?))
    }

    /// The documents and the layers.
    pub fn blobs(&self) -> impl Iterator<Item = &Digest> {
        self.documents.iter().chain(&self.layers)
    }

    /// The image's ID.
    pub fn id(&self) -> &Digest {
        self.documents.last().expect("a complete chain ends with the configuration")
    }

    /// An OCI manifest, and the `index.json` that gives it a name. The configuration stays as it is, so that Docker's
    /// extensions, such as the health check, survive.
    pub fn layout(&self, name: &str) -> [String; 2] {
        let blob = |kind: &str, digest: &Digest| json!({"mediaType": kind, "digest": format!("sha256:{digest}"), "size": -1});
        let layers =
            Vec::from_iter(self.layers.iter().map(|it| blob("application/vnd.oci.image.layer.v1.tar", it)));
        let config = blob("application/vnd.oci.image.config.v1+json", self.id());
        let manifest =
            json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers})
                .to_string();
        let mut entry = blob(MANIFEST_TYPE, &Digest::of(manifest.as_bytes()));
        entry["annotations"] = json!({"org.opencontainers.image.ref.name": name});
        [manifest, json!({"schemaVersion": 2, "manifests": [entry]}).to_string()]
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_leads_from_an_index_to_the_layers_of_this_platform() {
        let name = |text: &str| format!("sha256:{}", Digest::of(text.as_bytes()));
        let config = |architecture| {
            json!({"os": "linux", "architecture": architecture, "rootfs": {"diff_ids": [name("layer")]}})
                .to_string()
        };
        let manifest = json!({"config": {"digest": name(&config("amd64"))}}).to_string();
        let instance = |architecture, text: &str| json!({"digest": name(text), "platform": {"os": "linux", "architecture": architecture}});
        let index = json!({"manifests": [instance("arm64", "a"), instance("386", "b"), instance("amd64", &manifest)]}).to_string();
        let mut chain = Chain::default();
        assert_eq!(chain.push(index.as_bytes()), Ok(name(&manifest).parse().ok()));
        assert_eq!(chain.push(manifest.as_bytes()), Ok(name(&config("amd64")).parse().ok()));
        assert_eq!(chain.push(config("amd64").as_bytes()), Ok(None));
        assert_eq!(chain.layers, [Digest::of(b"layer")]);
        for bad in [config("arm64").as_str(), r#"{"config": {"digest": "../key"}}"#, "[]", ""] {
            assert!(Chain::default().push(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn any_name_gives_a_valid_reference() {
        let id = Digest::of(b"");
        for (name, want) in [("My_Web", "my-web"), ("example.com:5000/a/app:1", "app"), ("__", "image")] {
            assert_eq!(abbreviate(&reference(name, &id)), format!("{want}:{id:.12}"));
            assert_eq!(id_of(&reference(name, &id)), Some(id.clone()));
        }
        assert_eq!(
            ["localhost/app", "docker.io/library/app:latest", "app"].map(canonical_name),
            ["app:latest"; 3]
        );
    }
}
