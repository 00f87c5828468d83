//! The update server as a process, for the tests that use it.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::etcd::{Cluster, free_url, proa, quiet, wait_for};

/// The application that Proa's machines ask for.
pub const PROA_APP: &str = "{6b6d3a2e-0f5c-4c7e-9b1d-70726f610001}";

/// An omahad; killed when dropped.
pub struct Omahad {
    /// Where machines ask, `http://HOST:PORT`.
    pub machines: String,
    /// Where omahactl asks.
    pub api: String,
    /// The folder of its packages.
    pub packages: PathBuf,
    /// What omahactl is told beside where that is.
    flags: Vec<String>,
    child: Child,
}

impl Omahad {
    pub fn start(folder: &Path, name: &str, cluster: &Cluster) -> Self {
        Self::start_with(folder, name, cluster, &[], &[])
    }

    /// One that speaks TLS with this certificate, and an omahactl that trusts this CA.
    pub fn start_tls(
        folder: &Path,
        name: &str,
        cluster: &Cluster,
        [certificate, key]: [&Path; 2],
        ca: &Path,
    ) -> Self {
        let (certificate, key, ca) = (certificate.display(), key.display(), ca.display());
        let flags = [format!("--cert-file={certificate}"), format!("--key-file={key}")];
        let mut omahad = Self::start_with(folder, name, cluster, &flags, &[format!("--cacert={ca}")]);
        for url in [&mut omahad.machines, &mut omahad.api] {
            *url = url.replace("http://", "https://");
        }
        omahad
    }

    fn start_with(folder: &Path, name: &str, cluster: &Cluster, own: &[String], flags: &[String]) -> Self {
        let (machines, api) = (free_url(), free_url());
        let packages = folder.join(name);
        let log = fs::File::create(folder.join(format!("{name}.log"))).unwrap();
        let bare = |url: &str| url.trim_start_matches("http://").to_owned();
        let child = quiet(log)
            .args(["omahad", "--listen", &bare(&machines), "--api-listen", &bare(&api), "--packages"])
            .arg(&packages)
            .args(own)
            .args(["--endpoints", &cluster.endpoints().join(",")])
            .spawn()
            .unwrap();
        wait_for("omahad to listen", || TcpStream::connect(bare(&machines)).ok());
        wait_for("omahad's API", || TcpStream::connect(bare(&api)).ok());
        Self { machines, api, packages, flags: flags.to_vec(), child }
    }

    /// What omahactl printed, or the one line of its error.
    pub fn ctl(&self, app: &str, words: &[&str]) -> Result<String, String> {
        let output = Command::new(proa())
            .args(["omahactl", "--endpoint", &self.api, "--app", app])
            .args(&self.flags)
            .args(words)
            .env_clear()
            .output()
            .unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub fn done(&self, words: &[&str]) -> String {
        self.ctl(PROA_APP, words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// The most memory that the process ever had, in KiB.
    pub fn peak_kib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

impl Drop for Omahad {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One HTTP request without any library: status, header lines and body.
pub fn http(url: &str, method: &str, path: &str, headers: &str, body: &[u8]) -> (u16, String, Vec<u8>) {
    let authority = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(authority).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    // A server that refuses a large body need not read it.
    let _ = stream.write_all(body);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n").expect("a header");
    let head = String::from_utf8(answer[..end].to_vec()).unwrap().to_lowercase();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head, answer[end + 4..].to_vec())
}

/// A request as CoreOS's updater writes it, with what is inside the application.
pub fn request(app: &str, machine: &str, version: &str, more: &str, inside: &str) -> String {
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<request protocol="3.0" version="update_engine-0.4.10" updaterversion="update_engine-0.4.10" installsource="scheduler" ismachine="1">
    <os version="Chateau" platform="CoreOS" sp="{version}_x86_64"></os>
    <app appid="{app}" version="{version}" track="stable" bootid="{{b}}" oem="" oemversion="" alephversion="{version}" machineid="{machine}" machinealias="" lang="en-US" board="amd64-usr" hardware_class="" {more}>
        {inside}
    </app>
</request>"#
    )
}

/// What a machine is answered.
pub fn post(omahad: &Omahad, document: &str) -> String {
    let kind = "Content-Type: text/xml\r\n";
    let (status, _, body) = http(&omahad.machines, "POST", "/v1/update/", kind, document.as_bytes());
    let body = String::from_utf8(body).unwrap();
    assert_eq!(status, 200, "{body}");
    body
}

/// The first attribute of that name.
pub fn attribute(document: &str, name: &str) -> String {
    let start = document.find(&format!("{name}=\"")).unwrap_or_else(|| panic!("{name} in {document}"));
    document[start + name.len() + 2..].split('"').next().unwrap().to_owned()
}

/// The standard output of a tool of the system, fed with bytes.
pub fn tool(words: &[&str], input: &[u8]) -> String {
    let mut child = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

pub fn sha256(bytes: &[u8]) -> String {
    tool(&["sha256sum"], bytes).split(' ').next().unwrap().to_owned()
}

/// Writes a release with a full payload and a difference to 0.1.0; its files.
pub fn publish(folder: &Path, version: &str) -> (PathBuf, [PathBuf; 2]) {
    publish_until(folder, version, 4_102_444_800)
}

/// The same of a release that expires at this second.
pub fn publish_until(folder: &Path, version: &str, expires: u64) -> (PathBuf, [PathBuf; 2]) {
    let full: Vec<u8> = (0..200_000_u32).map(|n| (n * 7 + version.len() as u32) as u8).collect();
    let delta = format!("the difference to {version} ").repeat(400).into_bytes();
    let names = [format!("proa-{version}.full"), format!("proa-{version}.from-0.1.0")];
    let zeros = "00".repeat(32);
    let payload = |name: &str, bytes: &[u8], from: &str| {
        format!(
            r#"{{"name":"{name}","size":{},"sha256":"{}","manifest_bytes":64,"manifest_sha256":"{zeros}","from":{from}}}"#,
            bytes.len(),
            sha256(bytes)
        )
    };
    let from = format!(r#"{{"version":"0.1.0","root_hash":"{zeros}"}}"#);
    let signed = format!(
        r#"{{"type":"proa-release","app":"{PROA_APP}","version":"{version}","expires":{expires},"minimum":"0.0.1","root_hash":"{zeros}","slot_bytes":8192,"payloads":[{},{}]}}"#,
        payload(&names[1], &delta, &from),
        payload(&names[0], &full, "null"),
    );
    let signed = tool(&["base64", "-w0"], signed.as_bytes());
    let metadata = folder.join(format!("{version}.json"));
    fs::write(&metadata, format!(r#"{{"signed":"{signed}","signatures":[]}}"#)).unwrap();
    let files = names.map(|name| folder.join(name));
    fs::write(&files[0], &full).unwrap();
    fs::write(&files[1], &delta).unwrap();
    (metadata, files)
}

/// Publishes a release at a server; its files.
pub fn add(omahad: &Omahad, folder: &Path, version: &str) -> [PathBuf; 2] {
    let (metadata, files) = publish(folder, version);
    let words = ["release", "add", files[0].to_str().unwrap(), files[1].to_str().unwrap()];
    let words = [&words[..], &["--metadata", metadata.to_str().unwrap()]].concat();
    let said = omahad.done(&words);
    assert_eq!(said, format!("added release {version} with 2 payloads\n"));
    files
}
