//! SSH with OpenSSH's client, from a computer outside the cluster.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};

use proa_test_support::etcd::{proa, wait_for};
use proa_test_support::namespaces;
use proa_test_support::page::script;
use proa_test_support::place::said;
use proa_test_support::userland::{Cluster, FLEET_PORT};

const PAGE: &str = "docs/ssh.md";

/// Shell functions for the client. The name of the known hosts file needs quoting.
const PRELUDE: &str = r#"
options="-o BatchMode=yes -o UserKnownHostsFile=known_hosts"
ssh() { command ssh $options "$@"; }
fleetctl() { "$PROA" fleetctl "$@"; }
export FLEETCTL_KNOWN_HOSTS_FILE="$PWD/it's 100% known"
"#;

fn run(cluster: &Cluster, script: &str) -> Output {
    // Without a terminal, ssh cannot ask about an unknown host key.
    let mut command = cluster.place.network.command(2, Path::new("setsid"));
    command.args(["--wait", "sh", "-ec", &format!("{PRELUDE}{script}")]).current_dir(cluster.place.path(""));
    command.env("PROA", fs::canonicalize(proa()).unwrap()).stdin(Stdio::null()).output().unwrap()
}

fn ask(cluster: &Cluster, script: &str) -> String {
    let output = run(cluster, script);
    assert!(output.status.success(), "{script}: {}", said(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn refused(cluster: &Cluster, script: &str, want: &str) {
    let output = run(cluster, script);
    assert!(!output.status.success() && said(&output).contains(want), "{script}: {}", said(&output));
}

fn eventually(cluster: &Cluster, script: &str) {
    wait_for(script, || run(cluster, script).status.success().then_some(()));
}

#[test]
fn ssh_runs_only_while_a_key_is_authorized() {
    let Some(mut cluster) = Cluster::start(1, "") else { return };
    // The test has its own mount namespace.
    namespaces::run("mount -t tmpfs -o mode=755 tmpfs /etc/ssh");
    let key = ask(
        &cluster,
        r#"ssh-keygen -q -t ed25519 -N '' -f id; echo "IdentityFile $PWD/id" >/etc/ssh/ssh_config; cat id.pub"#,
    );
    let machine = &cluster.machines[0];
    machine.ask("sudo -u core sh -ec 'cd; mkdir .ssh; echo \"# no key\" >.ssh/authorized_keys'");
    machine.ask("systemctl start sshd-keys && ! systemctl list-jobs | grep sshd.service");
    refused(&cluster, "ssh core@10.99.0.1 true", "Connection refused");

    machine.ask(&script(PAGE, "install -d", &[("ssh-ed25519 AAAA... you@example.com", &key)]));
    eventually(&cluster, "ssh -o StrictHostKeyChecking=accept-new core@10.99.0.1 true");
    sessions(&cluster);
    fleetctl(&cluster);

    // Another user with a locked password, and CoreOS's way to change the port.
    machine.write("/data/anna/.ssh/authorized_keys", &key);
    machine.ask("echo anna:x:1000:100::/data/anna:/bin/sh >>/etc/passwd; echo 'anna:!:::::::' >>/etc/shadow");
    machine
        .write("/etc/systemd/system/sshd.socket", "[Socket]\nListenStream=2222\nFreeBind=true\nAccept=yes\n");
    cluster.machines[0].power_cut();
    cluster.machines[0].boot(&cluster.place.network);
    eventually(&cluster, "ssh -p 2222 -o HostKeyAlias=10.99.0.1 anna@10.99.0.1 true");
    refused(&cluster, "ssh core@10.99.0.1 true", "Connection refused");
    cluster.wait_until_ready();
    let through_port = "fleetctl --strict-host-key-checking=false --tunnel 10.99.0.1:2222";
    assert_eq!(ask(&cluster, &format!("{through_port} ssh --ssh-port=2222 0000 whoami")), "core");
    refused(&cluster, &format!("{through_port} --ssh-username anna list-units"), "fleet.sock");

    cluster.machines[0].ask("rm /data/anna/.ssh/authorized_keys /home/core/.ssh/authorized_keys");
    cluster.machines[0].wait_for("! systemctl is-active sshd.socket sshd.service");
}

fn sessions(cluster: &Cluster) {
    ask(cluster, "ssh core@10.99.0.1 'sudo -i true && docker ps && fleetctl list-units && etcdctl put a b'");
    assert!(ask(cluster, "ssh -tt core@10.99.0.1 tty").starts_with("/dev/pts/"));
    ask(
        cluster,
        "scp $options id.pub core@10.99.0.1:file; scp -O $options core@10.99.0.1:file copy; cmp id.pub copy",
    );
    refused(cluster, "ssh root@10.99.0.1 true", "Permission denied (publickey)");

    cluster.machines[0]
        .write("/etc/ssh/sshd_config.d/a.conf", "PasswordAuthentication yes\nPort 22\nPort 23\n");
    cluster.machines[0].ask("systemctl reload ssh");
    let without_key = "ssh -p 23 -o HostKeyAlias=10.99.0.1 -o PubkeyAuthentication=no core@10.99.0.1 true";
    refused(cluster, without_key, "Permission denied (publickey)");
}

fn fleetctl(cluster: &Cluster) {
    refused(cluster, "fleetctl --tunnel 10.99.0.1 list-units", "Host key verification failed");
    ask(cluster, r#"cp known_hosts "$FLEETCTL_KNOWN_HOSTS_FILE""#);
    fs::write(cluster.place.path("web.service"), "[Service]\nExecStart=/usr/bin/sleep 999\n").unwrap();
    ask(cluster, "export FLEETCTL_TUNNEL=10.99.0.1; fleetctl start web.service");
    assert_eq!(ask(cluster, "echo input | fleetctl --tunnel=10.99.0.1 ssh web head -c 2"), "in");
    let address = ("10.0.0.11", "10.99.0.1");
    ask(cluster, &script(PAGE, "scp web.service", &[address, ("scp ", "scp $options ")]));
    cluster.machines[0].ask("test -s /home/core/web.service");
    let block = script(PAGE, "fleetctl ssh web", &[address, ("4f1d7c02", "00000001")]);
    let output = ask(cluster, &format!("export FLEETCTL_TUNNEL=10.99.0.1\n{block}"));
    assert!(output.contains("load average") && output.contains("web.service"), "{output}");

    let identity = cluster.place.person("key", "anna", "operator", "1");
    let at =
        |host| format!("fleetctl --identity {} --endpoint=https://{host}:{FLEET_PORT}", identity.display());
    assert!(
        ask(cluster, &format!("{} --tunnel 10.99.0.1 list-units", at("127.0.0.1"))).contains("web.service")
    );
    let direct = at("10.99.0.1");
    assert_eq!(run(cluster, &format!("{direct} ssh -machine 0000 exit 7")).status.code(), Some(7));
    refused(cluster, &format!("{direct} ssh --unit 0000"), "no machine or scheduled unit matches");
    refused(cluster, &format!("{direct} ssh --unit web --machine 0"), "only one of");
    refused(cluster, &format!("{direct} ssh --strict-host-key-checking=maybe web"), "expected true or false");
    cluster.machines[0].wait_for("! pgrep -u core");
}
