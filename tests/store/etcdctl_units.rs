//! `etcdctl` as units call it that do not say which API they mean, at the ports that they expect.

#[allow(dead_code, reason = "its network is enough")]
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use proa_test_support::dns::alone;
use proa_test_support::etcd::{Cluster, Member, proa, wait_for};

/// `etcdctl` in the control group that the file `$CGROUP` tells of.
const ETCDCTL: &str = r#"#!/bin/sh
mount --bind "$CGROUP" "/proc/$$/cgroup" && exec "$PROA" etcdctl "$@"
"#;

/// Who runs a script.
#[derive(Clone, Copy, Debug)]
enum By {
    Service,
    Person,
}
use By::{Person, Service};

/// A store at this machine's usual ports, and shells that know `etcdctl`.
struct Machine {
    folder: tempfile::TempDir,
    _cluster: Cluster,
}

impl Machine {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let peer = "http://127.0.0.1:2380";
        // The address that members tell others is one that nobody reaches from here.
        let flags = [
            "--listen-client-urls=http://127.0.0.1:2379,http://127.0.0.1:4001",
            "--advertise-client-urls=http://127.0.0.9:2379",
        ];
        let mut member = Member::new(folder.path(), "m0", peer, &format!("m0={peer}"), &flags);
        member.client_url = "http://127.0.0.1:2379".to_owned();
        let cluster = Cluster::start_these(vec![member]);
        let etcdctl = folder.path().join("etcdctl");
        fs::write(&etcdctl, ETCDCTL).unwrap();
        fs::set_permissions(&etcdctl, fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(folder.path().join("Service"), "0::/system.slice/web@1.service\n").unwrap();
        fs::write(folder.path().join("Person"), "0::/system.slice/console-shell@tty1.service\n").unwrap();
        Self { folder, _cluster: cluster }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn shell(&self, by: By, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .env_clear()
            .env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.path().display()))
            .env("CGROUP", self.path().join(format!("{by:?}")))
            .env("PROA", proa())
            .current_dir(self.path())
            .stdin(Stdio::null());
        command
    }

    /// The exit status and all that a script prints.
    fn run(&self, by: By, script: &str) -> (i32, String) {
        let output = self.shell(by, &format!("{{ {script}\n}} 2>&1")).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    /// A script that runs on, and what it has printed so far.
    fn begin(&self, by: By, script: &str) -> (Running, impl Fn() -> String + use<>) {
        let path = self.path().join("printed");
        let child = self.shell(by, script).stdout(File::create(&path).unwrap()).spawn().unwrap();
        (Running(child), move || fs::read_to_string(&path).unwrap())
    }
}

/// Killed when dropped.
struct Running(Child);

impl Running {
    fn has_ended(&mut self) -> Option<()> {
        self.0.try_wait().unwrap().map(drop)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn commands_of_both_apis_do_what_their_units_mean() {
    alone(|| {
        let machine = Machine::start();
        #[rustfmt::skip]
        let rows = [
            (Service, r#"etcdctl set /web/a '{"port": 80}' --ttl 60"#,                 0, "{\"port\": 80}\n"),
            (Service, "etcdctl set --ttl 60 /web/b 10.0.0.2:80 >/dev/null",            0, ""),
            (Service, "etcdctl ls /web | xargs -I {} etcdctl get {}",                  0, "{\"port\": 80}\n10.0.0.2:80\n"),
            (Person,  "etcdctl get /web/b",                                            0, "10.0.0.2:80\n"),
            (Service, "etcdctl mkdir /web/c; etcdctl ls /web | wc -l",                 0, "3\n"),
            (Service, "etcdctl --peers 127.0.0.1:4001 set /db/1 up --ttl 60",          0, "up\n"),
            (Service, "etcdctl -C http://127.0.0.1:4001 get /db/1",                    0, "up\n"),
            (Service, "ETCDCTL_PEERS=http://127.0.0.1:4001 etcdctl ls /db",            0, "/db/1\n"),
            (Service, "etcdctl --no-sync --endpoint http://127.0.0.1:4001 update /db/1 no", 0, "no\n"),
            (Service, "etcdctl mk /first me; etcdctl mk /first you 2>/dev/null || etcdctl get /first", 0, "me\nme\n"),
            (Service, "echo ${NAME:-$(etcdctl get /none 2>/dev/null || echo usual)}",  0, "usual\n"),
            (Service, "etcdctl rm --recursive /web && etcdctl rm /db/1",               0, "PrevNode.Value: no\n"),
            (Service, "etcdctl rm /db/1 2>/dev/null",                                  4, ""),
            (Service, "etcdctl get /none 2>&1 | cut -d '[' -f 1",                      0, "Error:  100: Key not found (/none) \n"),
            (Service, "etcdctl get /none 2>/dev/null",                                 4, ""),
            // What version 3 has is answered as it always was.
            (Person,  "etcdctl get /none",                                             0, ""),
            (Service, "etcdctl get none",                                              0, ""),
            (Service, "etcdctl --endpoints 127.0.0.1:2379 get /none",                  0, ""),
            (Service, "ETCDCTL_API=3 etcdctl get /none",                               0, ""),
            (Service, "etcdctl put /first new; etcdctl get /first",                    0, "OK\n/first\nnew\n"),
            (Service, "etcdctl get /first --print-value-only",                         0, "new\n"),
            (Service, "etcdctl get /first --quorum",                                   0, "me\n"),
            (Service, "ETCDCTL_API=2 etcdctl get /first",                              0, "me\n"),
            (Person,  "ETCDCTL_API=3 etcdctl set /first 1", 1, "Error: unknown command \"set\" for \"etcdctl\"; run 'etcdctl --help' for usage\n"),
            (Person,  "etcdctl set",                                                  1, "Error:  key required\n"),
            (Person,  "etcdctl --foo set /first 1",                                    1, "unknown flag: --foo\n"),
        ];
        for (by, script, code, printed) in rows {
            assert_eq!(machine.run(by, script), (code, printed.to_owned()), "{by:?}: {script}");
        }
    });
}

#[test]
fn a_unit_waits_until_a_key_is_there() {
    alone(|| {
        let machine = Machine::start();
        let script = "until etcdctl get /late; do touch tried; sleep 0.1; done";
        let (mut unit, printed) = machine.begin(Service, script);
        wait_for("a first try", || machine.path().join("tried").exists().then_some(()));
        assert_eq!(unit.has_ended(), None);
        assert_eq!(machine.run(Service, "etcdctl set /late here").0, 0);
        wait_for("the end of the loop", || unit.has_ended());
        assert_eq!(printed(), "here\n");
    });
}

#[test]
fn a_watch_is_of_the_api_that_makes_the_first_change() {
    alone(|| {
        let machine = Machine::start();
        let change = |command: &str| assert_eq!(machine.run(Person, command).0, 0, "{command}");

        let (mut older, printed) = machine.begin(Service, "etcdctl watch /a");
        wait_for("the end of a v2 watch", || {
            change("etcdctl set /a 1");
            older.has_ended()
        });
        assert_eq!(printed(), "1\n");

        let goes_on = |key: &str, changes: &str| {
            let (mut newer, printed) = machine.begin(Service, &format!("exec etcdctl watch {key}"));
            let event = format!("PUT\n{key}\n1\n");
            wait_for("events of a v3 watch", || {
                change(changes);
                (printed().matches(&event).count() > 2).then_some(())
            });
            assert_eq!((newer.has_ended(), printed().replace(&event, "")), (None, String::new()), "{key}");
        };
        goes_on("/new", "etcdctl put /new 1");
        // There is a key of this name in both; who watches the one of version 3 goes on.
        change("etcdctl put /a 1");
        goes_on("/a", "etcdctl set /a 2; etcdctl put /a 1");
    });
}
