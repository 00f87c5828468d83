//! A read-only container registry for the images of `buildroot/demo-images.sh`.
//!
//! Source: the pull endpoints of the OCI distribution specification.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// The registry in the names of the demo's images. RFC 6761 reserves the domain.
const NAME: &str = "demo.proa.test";
const MIRROR_PARAMETER: &str = "docker.registry-mirror=";
/// Nine machines download two layers each.
const WORKERS: usize = 18;
const MAX_HEADER_BYTES: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Serves the images in `directory` until the process exits.
///
/// # Errors
/// If the listener cannot be shared among threads.
pub fn serve(listener: &TcpListener, directory: &Path) -> io::Result<()> {
    for _ in 0..WORKERS {
        let (listener, directory) = (listener.try_clone()?, directory.to_owned());
        // The client reports a failed download.
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|client| drop(respond(&client, &directory)))
        });
    }
    Ok(())
}

/// Extends kernel parameters so that machines pull the demo's images from `address`. Other mirrors stay.
pub fn with_mirror(parameters: &str, address: SocketAddr) -> String {
    let mirror = format!("{MIRROR_PARAMETER}{NAME}=http://{address}");
    format!("{mirror} {}", parameters.replace(MIRROR_PARAMETER, &format!("{mirror},")))
}

fn respond(mut client: &TcpStream, directory: &Path) -> io::Result<()> {
    client.set_read_timeout(Some(TIMEOUT))?;
    client.set_write_timeout(Some(TIMEOUT))?;
    let mut reader = BufReader::new(client.take(MAX_HEADER_BYTES));
    // podman tries TLS first, and falls back when it sees HTTP.
    if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let header: Vec<String> =
        reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let request: Vec<&str> = header.iter().take(1).flat_map(|line| line.split(' ')).collect();
    let found = match request[..] {
        ["GET" | "HEAD", "/v2/", _] => Some(("json", b"{}".to_vec())),
        ["GET" | "HEAD", path, _] => {
            route(path).and_then(|(kind, file)| Some((kind, fs::read(directory.join(file)).ok()?)))
        }
        _ => None,
    };
    let status = if found.is_some() { "200 OK" } else { "404 Not Found" };
    let unknown = br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#;
    let (kind, body) = found.unwrap_or(("json", unknown.to_vec()));
    let fields = format!("Content-Type: application/{kind}\r\nContent-Length: {}", body.len());
    client.write_all(format!("HTTP/1.1 {status}\r\n{fields}\r\nConnection: close\r\n\r\n").as_bytes())?;
    if request.first() == Some(&"HEAD") { Ok(()) } else { client.write_all(&body) }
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
