//! A registry that has every image: whatever name a machine asks for, it gets the stand-in.
//!
//! The registry is Debian's `docker-registry`. In front of it a small server puts the name of
//! the stand-in in place of the one that was asked for, and lets nothing be changed.

mod image;

use super::{
    etcd::{free_url, wait_for},
    omahad::http,
};
use image::Blob;
use proa_qemu::spawn;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    thread,
};

/// The stand-in that stays, and the one that ends. Those that answer on ports have a number behind
/// the name of the first.
const STAYS: &str = "stays";
const ENDS: &str = "ends";

/// The longest head of a request that is read.
const MOST_HEAD: usize = 64 << 10;

/// The names of the stand-ins that are not the usual one, by the images that they stand for.
type Names = BTreeMap<String, String>;

/// What units want of the images that they name, by the paths of these in a registry.
#[derive(Default)]
pub struct Wanted {
    /// Those whose containers end by themselves.
    pub ending: BTreeSet<String>,
    /// Programs in them that end.
    pub programs: BTreeSet<String>,
    /// The ports on which they answer.
    pub ports: BTreeMap<String, BTreeSet<u16>>,
}

/// What a client begins with that speaks TLS. Source: RFC 8446, "ContentType".
const TLS_HANDSHAKE: u8 = 22;

/// A registry that runs; dropping it ends it.
pub struct Registry {
    /// Where machines ask, on this host's loopback address.
    pub port: u16,
    process: Child,
}

impl Registry {
    /// Starts it with its files in `dir`. `busybox` is a static one.
    pub fn start(dir: &Path, busybox: &Path, wanted: &Wanted) -> Self {
        let url = free_url();
        let address = url.trim_start_matches("http://").to_owned();
        let settings = dir.join("registry.yml");
        let storage = dir.join("registry");
        let text = format!(
            "version: 0.1\nlog: {{level: error}}\nhttp: {{addr: \"{address}\"}}\n\
             storage: {{filesystem: {{rootdirectory: \"{}\"}}}}\n",
            storage.display()
        );
        fs::write(&settings, text).unwrap();
        let log = File::create(dir.join("registry.log")).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&settings).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        // It ends with this process, however that happens.
        let process = spawn::spawn(command, None).expect("the package docker-registry is installed");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let registry = Self { port: listener.local_addr().unwrap().port(), process };
        wait_for("the registry", || TcpStream::connect(&address).ok());

        let layer = fs::read(busybox).expect("the image's busybox; `make image` makes it");
        let layer = image::layer(&layer, &wanted.programs);
        let none = BTreeSet::new();
        let kinds: BTreeSet<&BTreeSet<u16>> = wanted.ports.values().collect();
        let kinds: BTreeMap<&BTreeSet<u16>, String> = kinds
            .into_iter()
            .enumerate()
            .map(|(number, ports)| (ports, format!("{STAYS}-{number}")))
            .collect();
        let answer = kinds.iter().map(|(ports, name)| (name.as_str(), "/bin/stand-in", *ports));
        for (name, entrypoint, ports) in
            answer.chain([(STAYS, "/bin/stand-in", &none), (ENDS, "/bin/true", &none)])
        {
            let config = image::config(&layer, entrypoint, ports);
            put_blob(&url, name, &layer);
            put_blob(&url, name, &config);
            let manifest = image::manifest(&config, &layer);
            let kind = format!("Content-Type: {}\r\n", manifest.kind);
            let path = format!("/v2/{name}/manifests/latest");
            let (status, head, _) = http(&url, "PUT", &path, &kind, &manifest.bytes);
            assert_eq!(status, 201, "{head}");
        }
        let with_ports = wanted.ports.iter().map(|(image, ports)| (image.clone(), kinds[ports].clone()));
        let ending = wanted.ending.iter().map(|image| (image.clone(), ENDS.to_owned()));
        let names: Names = with_ports.chain(ending).collect();
        thread::spawn(move || serve(&listener, &address, &Arc::new(names)));
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Source: the registry's HTTP API V2, "Monolithic Upload".
fn put_blob(url: &str, name: &str, blob: &Blob) {
    let place = begin_upload(url, name);
    let path = place.strip_prefix(url).unwrap_or(&place);
    let and = if path.contains('?') { '&' } else { '?' };
    let path = format!("{path}{and}digest={}", blob.digest());
    let kind = "Content-Type: application/octet-stream\r\n";
    let (status, head, _) = http(url, "PUT", &path, kind, &blob.bytes);
    assert_eq!(status, 201, "{head}");
}

/// Asks where to put a blob. The answer is the registry's secret, letter by letter.
fn begin_upload(url: &str, name: &str) -> String {
    let mut server = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    let path = format!("/v2/{name}/blobs/uploads/");
    write!(server, "POST {path} HTTP/1.0\r\nHost: registry\r\nContent-Length: 0\r\n\r\n").unwrap();
    let mut answer = String::new();
    server.read_to_string(&mut answer).unwrap();
    let place = answer.lines().find_map(|line| line.strip_prefix("Location: "));
    let place = place.unwrap_or_else(|| panic!("no place for a blob: {answer}"));
    // By the name that it was asked by.
    place.replace("http://registry", url)
}

fn serve(listener: &TcpListener, registry: &str, names: &Arc<Names>) {
    for client in listener.incoming().flatten() {
        let (registry, names) = (registry.to_owned(), Arc::clone(names));
        // A machine that is switched off in the middle is nobody's fault.
        thread::spawn(move || pass(client, &registry, &names));
    }
}

/// Passes one request on, and ends the connection after the answer.
fn pass(mut client: TcpStream, registry: &str, names: &Names) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < MOST_HEAD {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        // Machines ask by TLS first, and wait long for an end that it does not have.
        if head.is_empty() && byte == [TLS_HANDSHAKE] {
            return client.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n");
        }
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head);
    let (line, fields) = head.split_once("\r\n").unwrap_or_default();
    let mut words = line.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if !["GET", "HEAD"].contains(&method) {
        return client.write_all(b"HTTP/1.0 405 Method Not Allowed\r\n\r\n");
    }
    let mut server = TcpStream::connect(registry)?;
    // By HTTP/1.0, where the end of the connection is that of the answer.
    write!(server, "{method} {} HTTP/1.0\r\n{fields}", stand_in(path, names))?;
    io::copy(&mut server, &mut client).map(drop)
}

/// The path of the stand-in for that of an image's manifest or blob.
fn stand_in(path: &str, names: &Names) -> String {
    for part in ["/manifests/", "/blobs/"] {
        let Some((image, what)) = path.strip_prefix("/v2/").and_then(|rest| rest.rsplit_once(part)) else {
            continue;
        };
        let name = names.get(image).map_or(STAYS, String::as_str);
        let what = if what.starts_with("sha256:") { what } else { "latest" };
        return format!("/v2/{name}{part}{what}");
    }
    path.to_owned()
}

#[test]
fn every_name_is_the_stand_in() {
    let names = [("somebody/data", ENDS), ("a/web", "stays-1")];
    let names = Names::from(names.map(|(image, name)| (image.to_owned(), name.to_owned())));
    #[rustfmt::skip]
    let cases = [
        ("/v2/",                                "/v2/"),
        ("/v2/library/redis/manifests/3.0",     "/v2/stays/manifests/latest"),
        ("/v2/somebody/data/manifests/latest",  "/v2/ends/manifests/latest"),
        ("/v2/a/b/c/manifests/sha256:12",       "/v2/stays/manifests/sha256:12"),
        ("/v2/a/web/manifests/1.0",             "/v2/stays-1/manifests/latest"),
        ("/v2/a/blobs/sha256:12",               "/v2/stays/blobs/sha256:12"),
    ];
    for (path, want) in cases {
        assert_eq!(stand_in(path, &names), want, "{path}");
    }
}
