//! Names of hosts: whose word counts, and what a dead address costs.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use proa_test_support::dns::{Dns, alone};
use proa_test_support::etcd::{proa, wait_for};
use proa_test_support::process::Process;

/// Lays `text` over a file of the system, for this test alone.
fn replace(path: &str, text: &str, folder: &Path) {
    let file = folder.join(path.replace('/', "_"));
    fs::write(&file, text).unwrap();
    if !Path::new(path).exists() {
        fs::write(path, "").unwrap();
    }
    run(&["mount", "--bind", file.to_str().unwrap(), path]);
}

fn run(words: &[&str]) {
    assert!(Command::new(words[0]).args(&words[1..]).status().unwrap().success(), "{words:?}");
}

/// A member at 127.0.0.11 whose peer has a name.
fn member(folder: &Path) -> Process {
    let flags = [
        "--listen-client-urls=http://127.0.0.11:2379,http://127.0.0.1:2379",
        "--advertise-client-urls=http://m.example:2379",
        "--listen-peer-urls=http://127.0.0.11:2380",
        "--initial-advertise-peer-urls=http://m.example:2380",
        "--initial-cluster=m=http://m.example:2380",
    ];
    Process::start(folder, "m", &flags.map(str::to_owned))
}

/// What a command of the binary prints, or its complaint.
fn say(variables: &[(&str, &str)], words: &[&str]) -> Result<String, String> {
    let output =
        Command::new(proa()).args(words).env_clear().envs(variables.iter().copied()).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn get(host: &str) -> Result<String, String> {
    say(&[], &["etcdctl", "--endpoints", &format!("http://{host}:2379"), "get", "k", "--print-value-only"])
}

#[test]
fn a_host_is_known_by_the_files_or_by_dns() {
    alone(|| {
        let folder = tempfile::tempdir().unwrap();
        // Modules that this machine does not have.
        replace("/etc/nsswitch.conf", "hosts: nowhere [!UNAVAIL=return] resolve dns\n", folder.path());
        replace("/etc/hosts", "127.0.0.11 files.example files # no.example\n", folder.path());
        // The same name many times: an answer that does not fit a datagram.
        let many: String = (20..80).map(|n| format!("many.example A 127.0.0.{n}\n")).collect();
        let zone = "m.example A 127.0.0.11\nfiles.example A 127.0.0.99\nsub.search.example A 127.0.0.11\n";
        let _dns = Dns::serve(&format!("{zone}many.example A 127.0.0.11\n{many}"));
        fs::write("/etc/resolv.conf", "nameserver 127.0.0.1\nsearch none.example search.example\n").unwrap();
        let own = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        let _member = member(folder.path());
        wait_for("the member", || say(&[], &["etcdctl", "put", "k", "v"]).ok());
        for host in [
            "files.example",
            "files",
            "FILES.example.",
            "m.example",
            "m.example.",
            "sub",
            "many.example",
            "localhost",
            own.trim(),
        ] {
            assert_eq!(get(host).as_deref(), Ok("v"), "{host}");
        }
        let error = get("no.example").unwrap_err();
        assert!(error.contains("lookup no.example on 127.0.0.1:53: no such host"), "{error}");
    });
}

#[test]
fn a_silent_address_costs_less_than_a_second() {
    alone(|| {
        // Packets to these addresses come back to this machine, which is not meant.
        run(&["ip", "-6", "addr", "add", "2001:db8::1/128", "dev", "lo"]);
        run(&["ip", "-6", "route", "add", "2001:db8:1::/48", "dev", "lo"]);
        let silent: SocketAddr = "[2001:db8:1::9]:2379".parse().unwrap();
        let error = TcpStream::connect_timeout(&silent, Duration::from_millis(500)).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut, "{error}");

        let folder = tempfile::tempdir().unwrap();
        let _dns = Dns::serve(
            "m.example A 127.0.0.11\nboth.example AAAA 2001:db8:1::9\nboth.example A 127.0.0.11\n",
        );
        let _member = member(folder.path());
        wait_for("the member", || say(&[], &["etcdctl", "put", "k", "v"]).ok());
        wait_for("v2", || say(&[("ETCDCTL_API", "2")], &["etcdctl", "set", "k", "v"]).ok());
        let v2 = || {
            let words = ["etcdctl", "--no-sync", "--endpoints", "http://both.example:2379", "get", "k"];
            say(&[("ETCDCTL_API", "2")], &words)
        };
        for (name, ask) in
            [("v3", &(|| get("both.example")) as &dyn Fn() -> Result<String, String>), ("v2", &v2)]
        {
            // A machine that does other things at the same time may be late once.
            let took = (0..5).map(|_| {
                let begun = Instant::now();
                assert_eq!(ask().as_deref(), Ok("v"), "{name}");
                begun.elapsed()
            });
            let least = took.min().unwrap();
            assert!(least < Duration::from_secs(1), "{name}: {least:?}");
        }
    });
}
