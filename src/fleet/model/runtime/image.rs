//! Image references, and their lookup in podman's `images.json`, which is far cheaper than running podman.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

/// A parsed image reference.
#[derive(Clone, Copy, Debug)]
pub struct Reference<'a> {
    name: &'a str,
    tag: &'a str,
    /// The manifest digest, which takes precedence over the tag.
    pub digest: Option<&'a str>,
}

impl<'a> Reference<'a> {
    /// Splits `NAME[:TAG][@DIGEST]`. podman validates the parts.
    pub fn parse(text: &'a str) -> Self {
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        let (name, tag) =
            rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((rest, "latest"));
        Self { name, tag, digest }
    }

    /// The repository with its registry, by Docker's rules.
    pub fn repository(&self) -> String {
        let path = match self.name.split_once('/') {
            Some(("docker.io" | "index.docker.io", path)) => path,
            Some((host, _)) if host == "localhost" || host.contains(['.', ':']) => {
                return self.name.to_owned();
            }
            Some(_) | None => self.name,
        };
        format!("docker.io/{}{path}", if path.contains('/') { "" } else { "library/" })
    }

    /// The fully qualified reference.
    pub fn qualified(&self) -> String {
        match self.digest {
            Some(digest) => format!("{}@{digest}", self.repository()),
            None => format!("{}:{}", self.repository(), self.tag),
        }
    }

    /// The record of an image that was built or imported under this name, and so is in no registry.
    pub fn find_built<'v>(&self, images: &'v [Value]) -> Option<&'v Value> {
        let name = self.name.strip_prefix("localhost/").unwrap_or(self.name);
        find_name(images, &format!("localhost/{name}:{}", self.tag))
    }

    /// The record of the local image.
    pub fn find<'v>(&self, images: &'v [Value]) -> Option<&'v Value> {
        let Some(digest) = self.digest else {
            let id = if self.name == "sha256" { self.tag } else { self.name };
            let has_id = |image: &&Value| {
                id.len() >= 12 && image["id"].as_str().is_some_and(|own| own.starts_with(id))
            };
            let named = self.find_built(images).or_else(|| find_name(images, &self.qualified()));
            return named.or_else(|| images.iter().find(has_id));
        };
        let key = format!("manifest-{digest}");
        let pulled = images
            .iter()
            .find(|image| image["digest"] == digest || !image["big-data-digests"][&key].is_null());
        pulled.or_else(|| find_name(images, &crate::images::copy_name(&digest.parse().ok()?)))
    }

    /// The reference by digest of an image that has just been pulled.
    ///
    /// An image has a digest for each form in which it has arrived. Only the latest manifest is known to be
    /// in this repository. It is also specific to the platform.
    pub fn pinned(&self, image: &Value) -> Option<String> {
        let digest = image["big-data-digests"]["manifest"].as_str()?;
        Some(format!("{}@{digest}", self.repository()))
    }
}

fn find_name<'v>(images: &'v [Value], name: &str) -> Option<&'v Value> {
    images.iter().find(|image| image["names"].as_array().into_iter().flatten().any(|own| own == name))
}

/// The path of an image's configuration, relative to podman's storage.
pub fn configuration_path(id: &str) -> String {
    document_path(id, &format!("sha256:{id}"))
}

/// The path of one of an image's `big-data-names`, relative to podman's storage.
pub fn document_path(id: &str, name: &str) -> String {
    format!("overlay-images/{id}/={}", BASE64_STANDARD.encode(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn references_find_their_images() {
        let images = [
            json!({"id": "hub", "names": ["docker.io/library/redis:latest"], "digest": "sha256:1"}),
            json!({"id": "own", "names": ["host:5000/app:latest"], "big-data-digests": {"manifest-sha256:2": ""}}),
            json!({"id": "0123456789abcdef", "names": ["localhost/built:1"]}),
        ];
        for (text, want) in [
            ("redis", Some(0)),
            ("docker.io/redis", Some(0)),
            ("redis:7", None),
            ("redis:7@sha256:1", Some(0)),
            ("redis@sha256:3", None),
            ("host:5000/app", Some(1)),
            ("host:5000/app@sha256:2", Some(1)),
            ("built:1", Some(2)),
            ("localhost/built:1", Some(2)),
            ("0123456789ab", Some(2)),
            ("hub", None),
        ] {
            assert_eq!(
                Reference::parse(text).find(&images),
                want.map(|index: usize| &images[index]),
                "{text}"
            );
        }
    }
}
