//! Which images automatic cleanup may remove.
//!
//! Cleanup never removes a container, nor an image that a container uses. It removes an image only
//! if podman finds it damaged after an interrupted pull, or if its registry still serves it.
//!
//! The registry is asked because a loaded image looks like a pulled one.

use serde_json::Value;
use std::collections::BTreeSet;

/// The registry that podman assigns to images that were built, imported or committed locally.
const LOCAL_REGISTRY: &str = "localhost/";

/// Whether one of the container records uses the image with this id.
pub fn is_in_use(containers: &[Value], image_id: &str) -> bool {
    containers.iter().any(|container| container["image"] == image_id)
}

/// The references that a registry must serve for this image record to be replaceable: each of its
/// names, and its digest in each of their repositories. `None` if it cannot have been pulled.
///
/// An image without a name, whose tag has moved to a newer image, is looked up by its digest in the
/// repository of its last name.
pub fn references_to_verify(image: &Value) -> Option<BTreeSet<String>> {
    let list = |key: &str| image[key].as_array().into_iter().flatten().filter_map(Value::as_str);
    let digest = image["digest"].as_str().filter(|digest| !digest.is_empty())?;
    let names: Vec<&str> = list("names").collect();
    let origins = if names.is_empty() { vec![list("names-history").next()?] } else { names.clone() };
    if origins.iter().any(|name| name.starts_with(LOCAL_REGISTRY)) {
        return None;
    }
    let by_digest = origins.iter().map(|name| format!("{}@{digest}", repository(name)));
    Some(by_digest.chain(names.into_iter().map(str::to_owned)).collect())
}

/// A reference without its tag or digest.
fn repository(reference: &str) -> &str {
    let name = reference.split('@').next().unwrap_or_default();
    match name.rsplit_once(':') {
        // A colon before a slash introduces the registry's port.
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

/// Whether `podman manifest inspect` found its reference in a registry. For a single OCI image it
/// fails after it has fetched the manifest.
pub fn was_found(succeeded: bool, stderr: &str) -> bool {
    succeeded || stderr.contains("Treating single images as manifest lists is not implemented")
}

/// The ids of the images that the output of `podman system check` reports as damaged.
pub fn damaged_images(report: &str) -> BTreeSet<&str> {
    report.lines().filter_map(|line| line.strip_prefix("Damaged image ")?.strip_suffix(':')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_image_from_a_registry_can_be_replaced() {
        #[rustfmt::skip]
        let cases = [
            ("pulled",           json!({ "digest": "d", "names": ["r.io/a:1"] }),                  Some("r.io/a:1 r.io/a@d")),
            ("with a port",      json!({ "digest": "d", "names": ["r:5000/a:1"] }),                Some("r:5000/a:1 r:5000/a@d")),
            ("pulled by digest", json!({ "digest": "d", "names": ["r:5000/a@d"] }),                Some("r:5000/a@d")),
            ("two tags",         json!({ "digest": "d", "names": ["r.io/a:1", "r.io/a:old"] }),    Some("r.io/a:1 r.io/a:old r.io/a@d")),
            ("tag has moved",    json!({ "digest": "d", "names-history": ["r.io/a:1"] }),          Some("r.io/a@d")),
            ("built",            json!({ "digest": "d", "names": ["localhost/a:1"] }),             None),
            ("tagged locally",   json!({ "digest": "d", "names": ["r.io/a:1", "localhost/b:1"] }), None),
            ("never named",      json!({ "digest": "d" }),                                         None),
            ("no digest",        json!({ "names": ["r.io/a:1"] }),                                 None),
        ];
        for (name, image, want) in cases {
            let got = references_to_verify(&image).map(|all| Vec::from_iter(all).join(" "));
            assert_eq!(got.as_deref(), want, "{name}");
        }
    }

    #[test]
    fn a_report_names_the_damaged_images() {
        let report = "Damaged layer 12:\nlayer 12: bad digest\nDamaged image ab:\nlayer 12: bad digest\n";
        assert_eq!(damaged_images(report), BTreeSet::from(["ab"]));
    }
}
