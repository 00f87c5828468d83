//! What the engine's own records say of images and containers.
//!
//! Starting the engine costs some hundred times what reading its records does, and units
//! ask for things that are not there at every start: `ExecStartPre=-docker rm web`.
//!
//! Source: the JSON files of containers/storage: `images.json`, `layers.json`,
//! `containers.json`, and `volatile-` ones of what does not outlive a boot.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The records in one of the files. A file that cannot be read has none.
pub fn records(text: &str) -> Vec<Value> {
    serde_json::from_str(text).unwrap_or_default()
}

fn text<'a>(record: &'a Value, key: &str) -> &'a str {
    record[key].as_str().unwrap_or_default()
}

fn names(record: &Value) -> impl Iterator<Item = &str> {
    record["names"].as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Whether one of the images has one of these names.
pub fn has_image(images: &[Value], candidates: &[String]) -> bool {
    images.iter().flat_map(names).any(|name| candidates.iter().any(|candidate| candidate == name))
}

/// The layers of the image that has one of these names, from the top down.
pub fn layers_of<'a>(images: &'a [Value], layers: &'a [Value], candidates: &[String]) -> Vec<&'a str> {
    let image = images.iter().find(|image| has_image(std::slice::from_ref(image), candidates));
    let parent = |id: &&str| layers.iter().find(|layer| layer["id"] == *id)?["parent"].as_str();
    std::iter::successors(image.and_then(|image| image["layer"].as_str()), parent)
        .take(layers.len())
        .collect()
}

/// Whether a container has this name, or an id that begins so.
pub fn has_container(containers: &[Value], name: &str) -> bool {
    let name = name.trim_start_matches('/');
    !name.is_empty()
        && containers.iter().any(|one| names(one).any(|n| n == name) || text(one, "id").starts_with(name))
}

/// Images that may not be whole on the disk: those with a layer that was not there when the
/// machine began to bring some, and lost its power before they were safe.
///
/// `known` are the layers that were there.
pub fn doubtful(images: &[Value], layers: &[Value], known: &BTreeSet<&str>) -> Vec<String> {
    let parents: BTreeMap<&str, &str> =
        layers.iter().map(|layer| (text(layer, "id"), text(layer, "parent"))).collect();
    let is_doubtful = |image: &&Value| {
        let mut layer = text(image, "layer");
        // As many steps as there are layers, for records that a fault has made a circle.
        (0..=layers.len()).any(|_| {
            let is_new = !layer.is_empty() && !known.contains(layer);
            layer = parents.get(layer).copied().unwrap_or_default();
            is_new
        })
    };
    images.iter().filter(is_doubtful).map(|image| text(image, "id").to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_and_ids_are_found() {
        let images =
            [json!({ "id": "a", "names": ["docker.io/library/redis:latest"] }), json!({ "id": "b" })];
        assert!(has_image(&images, &crate::image_name::candidates("redis")));
        assert!(!has_image(&images, &crate::image_name::candidates("redis:3")));
        let containers = [json!({ "id": "0123456789ab", "names": ["web"] })];
        for (name, want) in [("web", true), ("/web", true), ("0123", true), ("we", false), ("", false)] {
            assert_eq!(has_container(&containers, name), want, "{name:?}");
        }
        assert!(records("").is_empty() && records("{").is_empty());
    }

    #[test]
    fn an_image_with_a_new_layer_is_doubtful() {
        let layers = [
            json!({ "id": "base" }),
            json!({ "id": "old", "parent": "base" }),
            json!({ "id": "new", "parent": "base" }),
        ];
        let images = [
            json!({ "id": "1", "layer": "old" }),
            json!({ "id": "2", "layer": "new" }),
            json!({ "id": "3", "layer": "gone" }),
            json!({ "id": "4" }),
        ];
        let known = |ids: &[&'static str]| ids.iter().copied().collect::<BTreeSet<&str>>();
        assert_eq!(doubtful(&images, &layers, &known(&["base", "old"])), ["2", "3"]);
        assert_eq!(doubtful(&images, &layers, &known(&["old"])), ["1", "2", "3"], "what it stands on counts");
        assert!(doubtful(&images, &layers, &known(&["base", "old", "new", "gone"])).is_empty());
    }
}
