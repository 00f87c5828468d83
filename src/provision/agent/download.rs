//! Downloads with curl. URLs and headers may be secret, so curl reads them from its standard input.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use proa_provision_model::{Config, Content, Kind, Remote, SecretBytes};

use crate::system::{About, read_text, run, scratch};
use crate::{Result, firewall};

const TIMEOUT_S: u64 = 600;
/// The length of the HTTP status that curl prints after the body.
const STATUS_BYTES: usize = 3;

/// A request without options.
pub fn request(url: &str) -> Remote {
    Remote { url: url.to_owned(), ..Remote::default() }
}

/// The body of a resource that must exist.
pub fn get(remote: &Remote, max_bytes: usize) -> Result<Vec<u8>> {
    send("GET", remote, max_bytes)?
        .ok_or_else(|| format!("cannot download {}: HTTP status 404", remote.name()))
}

/// The body of the response; `None` for status 404.
pub fn send(method: &str, remote: &Remote, max_bytes: usize) -> Result<Option<Vec<u8>>> {
    let mut options = option("url", &remote.url) + &option("request", method);
    options += &option("max-time", &remote.timeout_s.filter(|it| *it > 0).unwrap_or(TIMEOUT_S).to_string());
    options += &remote.proxy.as_ref().map_or(option("noproxy", "*"), |proxy| option("proxy", proxy));
    options.extend(remote.headers.iter().map(|(name, value)| option("header", &format!("{name}: {value}"))));
    if !remote.authorities.is_empty() {
        let path = scratch(&format!("ca-{:?}.pem", std::thread::current().id()))?;
        let bundle = read_text("/etc/ssl/certs/ca-certificates.crt") + "\n" + &remote.authorities.join("\n");
        std::fs::write(&path, bundle).about(path.display())?;
        options += &option("cacert", &path.to_string_lossy());
    }
    curl(&options, max_bytes).about(format!("cannot download {}", remote.name()))
}

/// All current addresses of a URL's server, from the resolver that curl uses.
pub fn resolve(url: &str) -> Result<Vec<SocketAddr>> {
    let (host, port) = firewall::server(url).ok_or("expected an HTTP, HTTPS or TFTP URL")?;
    let output =
        run(&["getent", "--no-addrconfig", "ahosts", "--", &host]).about(format!("cannot resolve {host}"))?;
    let addresses =
        output.lines().filter(|it| it.contains("STREAM")).filter_map(|it| it.split(' ').next()?.parse().ok());
    Ok(addresses.map(|address| SocketAddr::new(address, port)).collect())
}

/// A line of curl's configuration file.
fn option(name: &str, value: &str) -> String {
    format!(
        "{name} = \"{}\"\n",
        value.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ")
    )
}

fn curl(options: &str, max_bytes: usize) -> Result<Option<Vec<u8>>> {
    let flags = "--disable --silent --show-error --globoff --location --max-redirs 10 --proto =http,https,tftp \
                 --connect-timeout 10 --speed-time 30 --write-out %{http_code} --config -";
    let mut command = Command::new("curl");
    command.args(flags.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (mut child, mut body) = (command.spawn().about("curl")?, Vec::new());
    let written = child.stdin.take().expect("it is piped").write_all(options.as_bytes());
    let limit = max_bytes + STATUS_BYTES;
    // Closing the pipe stops curl.
    let read = child.stdout.take().expect("it is piped").take(limit as u64 + 1).read_to_end(&mut body);
    let output = child.wait_with_output().about("curl")?;
    if written.and(read).about("curl")? > limit {
        return Err(format!("it is larger than {max_bytes} bytes"));
    }
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr)
            .lines()
            .next()
            .unwrap_or("curl failed")
            .to_owned());
    }
    match &body.split_off(body.len().saturating_sub(STATUS_BYTES))[..] {
        // TFTP has no status.
        [b'2', ..] | b"000" => Ok(Some(body)),
        b"404" => Ok(None),
        status => Err(format!("HTTP status {}", String::from_utf8_lossy(status))),
    }
}

pub fn has_remote_files(config: &Config) -> bool {
    config.files.values().flat_map(|entry| entry.parts()).any(|part| matches!(part, Content::Remote(_)))
}

/// Downloads and verifies the remote contents of all files, up to `max_bytes` in total.
pub fn inline_files(config: &mut Config, mut max_bytes: usize) -> Result {
    for (path, entry) in &mut config.files {
        let Kind::File { parts, .. } = &mut entry.kind else { continue };
        for part in parts {
            let Content::Remote(remote) = part else { continue };
            let bytes = get(remote, max_bytes).and_then(|body| remote.decode(body, max_bytes)).about(path)?;
            max_bytes = max_bytes.saturating_sub(bytes.len());
            *part = Content::Inline(SecretBytes(bytes));
        }
    }
    Ok(())
}
