//! The image that stands in for all others, as the bytes of its parts.

use proa_update_model::hash::Sha256;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Tools that people call in a container by `docker exec`, or as a container's command.
const TOOLS: &[&str] = &[
    "awk", "basename", "cat", "chmod", "chown", "cp", "cut", "date", "dirname", "echo", "env", "expr",
    "false", "find", "grep", "head", "hostname", "id", "ifconfig", "ip", "kill", "ln", "ls", "mkdir",
    "mount", "mv", "nc", "nslookup", "printf", "ps", "rm", "sed", "seq", "sh", "sleep", "sort", "stat",
    "tail", "tar", "tee", "test", "touch", "tr", "true", "uname", "wc", "wget", "xargs",
];

/// What starts in a container. What the image has, it runs: a unit may wait for the end of
/// `/bin/true`. For everything else it stands until it is told to end, and answers on its ports.
const ENTRYPOINT: &str = "#!/bin/sh
command -v -- \"$1\" >/dev/null && exec \"$@\"
trap 'exit 0' TERM INT
for port in $PORTS; do busybox nc -ll -p $port -e /bin/answer & done
sleep 2147483647 &
wait
";

/// What it answers, to HTTP and to anything else, once a question has ended.
const ANSWER: &str = "#!/bin/sh
while read -r -t 2 line && [ ${#line} -gt 1 ]; do :; done
printf 'HTTP/1.0 200 OK\\r\\nContent-Type: application/json\\r\\n\\r\\n{}'
";

/// The one port by which units find what `docker run -P` has published. A second one would be
/// a second line where they expect a number.
const PORT: &str = "9000/tcp";

/// One blob of a registry.
pub struct Blob {
    /// Its media type.
    pub kind: &'static str,
    /// What it is.
    pub bytes: Vec<u8>,
}

impl Blob {
    /// The name of a blob: its hash.
    pub fn digest(&self) -> String {
        format!("sha256:{}", Sha256::of(&self.bytes))
    }

    fn described(&self) -> Value {
        json!({ "mediaType": self.kind, "size": self.bytes.len(), "digest": self.digest() })
    }
}

/// The layer of the image: busybox, what programs expect of any system, and programs that end at
/// once, by their names or paths.
pub fn layer(busybox: &[u8], ending: &BTreeSet<String>) -> Blob {
    let mut tar = Tar(Vec::new());
    for folder in ["bin", "data", "etc", "root", "tmp", "usr", "usr/bin", "var"] {
        tar.add(b'5', folder, 0o755, "", b"");
    }
    tar.add(b'0', "bin/busybox", 0o755, "", busybox);
    for tool in TOOLS {
        // The engine refuses to unpack a link of another mode.
        tar.add(b'2', &format!("bin/{tool}"), 0o777, "busybox", b"");
        tar.add(b'2', &format!("usr/bin/{tool}"), 0o777, "/bin/busybox", b"");
    }
    for program in ending {
        let path =
            if program.contains('/') { program.trim_start_matches('/') } else { &format!("bin/{program}") };
        if !path.rsplit('/').next().is_some_and(|name| TOOLS.contains(&name)) {
            tar.add(b'0', path, 0o755, "", b"#!/bin/sh\n");
        }
    }
    tar.add(b'0', "bin/stand-in", 0o755, "", ENTRYPOINT.as_bytes());
    tar.add(b'0', "bin/answer", 0o755, "", ANSWER.as_bytes());
    tar.add(b'0', "etc/passwd", 0o644, "", b"root:x:0:0:root:/root:/bin/sh\n");
    tar.add(b'0', "etc/group", 0o644, "", b"root:x:0:\n");
    Blob { kind: "application/vnd.oci.image.layer.v1.tar", bytes: tar.end() }
}

/// How a container of it runs: `entrypoint` in front of the words that a unit gives, answering
/// on `ports`.
pub fn config(layer: &Blob, entrypoint: &str, ports: &BTreeSet<u16>) -> Blob {
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {
            "Entrypoint": [entrypoint],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", format!("PORTS={}", ports.join(" "))],
            "ExposedPorts": { PORT: {} },
        },
        "rootfs": { "type": "layers", "diff_ids": [layer.digest()] },
    });
    Blob { kind: "application/vnd.oci.image.config.v1+json", bytes: config.to_string().into_bytes() }
}

/// What a registry answers when it is asked for a name.
pub fn manifest(config: &Blob, layer: &Blob) -> Blob {
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let (config, layers) = (config.described(), [layer.described()]);
    let manifest = json!({ "schemaVersion": 2, "mediaType": kind, "config": config, "layers": layers });
    Blob { kind, bytes: manifest.to_string().into_bytes() }
}

/// An archive. Source: POSIX.1-2001, pax, "ustar Interchange Format".
struct Tar(Vec<u8>);

impl Tar {
    const BLOCK: usize = 512;

    fn add(&mut self, kind: u8, name: &str, mode: u32, link: &str, content: &[u8]) {
        let mut head = [0; Self::BLOCK];
        let mut put = |at: usize, text: &[u8]| head[at..at + text.len()].copy_from_slice(text);
        put(0, name.as_bytes());
        put(100, format!("{mode:07o}").as_bytes());
        // Owner and group are root.
        put(108, b"0000000");
        put(116, b"0000000");
        put(124, format!("{:011o}", content.len()).as_bytes());
        put(136, b"00000000000");
        // The sum is made with blanks in its own place.
        put(148, b"        ");
        put(156, &[kind]);
        put(157, link.as_bytes());
        put(257, b"ustar\x0000");
        let sum: u32 = head.iter().map(|byte| u32::from(*byte)).sum();
        head[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        self.0.extend_from_slice(&head);
        self.0.extend_from_slice(content);
        self.0.resize(self.0.len().next_multiple_of(Self::BLOCK), 0);
    }

    fn end(mut self) -> Vec<u8> {
        self.0.resize(self.0.len() + 2 * Self::BLOCK, 0);
        self.0
    }
}
