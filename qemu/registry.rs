//! A read-only container registry for the images of `buildroot/demo-images.sh`.
//!
//! Source: the pull endpoints of the OCI distribution specification.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use crate::file_server;

/// The registry in the names of the demo's images. RFC 6761 reserves the domain.
const NAME: &str = "demo.proa.test";
const MIRROR_PARAMETER: &str = "docker.registry-mirror=";

/// Serves the images in `directory` until the process exits.
///
/// # Errors
/// If the listener cannot be shared among threads.
pub fn serve(listener: &TcpListener, directory: &Path) -> io::Result<()> {
    let directory = directory.to_owned();
    file_server::serve(listener, move |path| match path {
        "/v2/" => Some(("json", b"{}".to_vec())),
        _ => route(path).and_then(|(kind, file)| Some((kind, fs::read(directory.join(file)).ok()?))),
    })
}

/// Extends kernel parameters so that machines pull the demo's images from `address`. Other mirrors stay.
pub fn with_mirror(parameters: &str, address: SocketAddr) -> String {
    let mirror = format!("{MIRROR_PARAMETER}{NAME}=http://{address}");
    format!("{mirror} {}", parameters.replace(MIRROR_PARAMETER, &format!("{mirror},")))
}

/// The media subtype and the file for a request's path.
fn route(path: &str) -> Option<(&'static str, PathBuf)> {
    const MANIFEST: &str = "vnd.oci.image.manifest.v1+json";
    let (kind, directory, name) = match path.split('/').collect::<Vec<_>>()[..] {
        ["", "v2", name, "manifests", "latest"] => (MANIFEST, "manifests", name),
        ["", "v2", _, "manifests", digest] => (MANIFEST, "blobs", digest.strip_prefix("sha256:")?),
        ["", "v2", _, "blobs", digest] => ("octet-stream", "blobs", digest.strip_prefix("sha256:")?),
        _ => return None,
    };
    name.bytes().all(|byte| byte.is_ascii_alphanumeric()).then(|| (kind, Path::new(directory).join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_images_are_served() {
        assert_eq!(route("/v2/a/blobs/sha256:0f"), Some(("octet-stream", "blobs/0f".into())));
        for path in ["/v2/../manifests/latest", "/v2/a/blobs/sha256:../../key", "/v2/a/manifests/other"] {
            assert_eq!(route(path), None, "{path}");
        }
    }

    #[test]
    fn the_users_mirror_does_not_replace_the_demos() {
        let parameters = with_mirror("docker.registry-mirror=https://own quiet", ([10, 0, 2, 2], 5).into());
        assert!(parameters.ends_with("=demo.proa.test=http://10.0.2.2:5,https://own quiet"), "{parameters}");
    }
}
