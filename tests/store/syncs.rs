//! What the kernel sees of a write: it goes into the log, the log is synced once, and then the client
//! is answered.

use std::collections::HashSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use proa_test_ports::free_url;
use proa_test_support::etcd::{Member, proa, wait_for};
use proa_test_support::process::Process;

const PUTS: usize = 100;

/// Nothing if the put was not taken.
fn put(url: &str) -> Option<()> {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).ok()?;
    let body = r#"{"key":"YQ==","value":"Yg=="}"#;
    let request = format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.contains(" 200 OK").then_some(())
}

/// A trace as letters: `w` is a write to the log, `s` the end of its sync, `a` an answer.
///
/// If another thread makes a call meanwhile, a call has two lines, and only the first names its file.
fn letters(trace: &str) -> String {
    let mut syncs_log = HashSet::new();
    let letter = |line| {
        let (thread, call) = str::split_once(line, ' ')?;
        let is_log = call.contains(".wal>");
        if call.contains("fdatasync(") && is_log {
            syncs_log.insert(thread);
        }
        if call.contains("fdatasync") && call.ends_with("= 0") {
            syncs_log.remove(thread).then_some('s')
        } else if call.contains("pwrite64(") {
            is_log.then_some('w')
        } else {
            call.contains(" 200 OK").then_some('a')
        }
    };
    trace.lines().filter_map(letter).collect()
}

#[test]
fn the_sync_of_another_file_is_none_of_the_log() {
    let trace = r#"
7 fdatasync(9</log/new-0.spare> <unfinished ...>
8 pwrite64(5</log/01.wal>, "..", 4096, 0) = 4096
8 fdatasync(5</log/01.wal> <unfinished ...>
7 <... fdatasync resumed>) = 0
9 writev(6<socket:[1]>, [{iov_base="HTTP/1.0 200 OK", iov_len=15}], 1) = 15
8 <... fdatasync resumed>) = 0
8 fdatasync(9</log/new-0.spare>) = 0
8 fdatasync(5</log/01.wal>) = 0"#;
    assert_eq!(letters(trace), "wass");
}

#[test]
fn each_put_of_one_client_is_synced_once_before_it_is_answered() {
    let (folder, peer) = (tempfile::tempdir().unwrap(), free_url());
    let member = Member::new(folder.path(), "a", &peer, &format!("a={peer}"), &[]);
    let calls = folder.path().join("calls");
    // With `-D` the child is the member itself, and strace ends with it.
    let strace = Command::new("strace")
        .args(["-D", "-f", "-y", "-e", "trace=pwrite64,fdatasync,writev,sendto", "-o"])
        .args([&calls, &proa()])
        .arg("etcd")
        .args(member.args())
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let _traced = Process(strace.expect("strace, which `make setup` installs"));
    // The member's own writes come with the first ones.
    for _ in 0..5 {
        wait_for("a member that takes writes", || put(&member.client_url));
    }
    for _ in 0..PUTS {
        put(&member.client_url).unwrap();
    }
    let seen = wait_for("all answers in the trace", || {
        let seen = letters(&std::fs::read_to_string(&calls).unwrap());
        (seen.matches('a').count() >= 5 + PUTS).then_some(seen)
    });
    assert!(seen.contains(&"wsa".repeat(PUTS)), "{seen}");
}
