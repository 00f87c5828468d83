//! Real servers for backups, on the test's own network.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use proa_test_support::namespaces::{GATEWAY, run};
use proa_test_support::{etcd::wait_for, userland::Machine};

use crate::site::{SERVER, Site};

pub const SFTP: &str = "sftp:core@10.99.0.7:/srv/backups/prod";
pub const S3: &str = "s3:https://10.99.0.254:9000/backups/prod";
pub const S3_KEY: &str = "AWS_ACCESS_KEY_ID=backups AWS_SECRET_ACCESS_KEY=secret-access-key";

/// OpenSSH on a machine outside the cluster, which accepts the operator's file `backup-key`.
pub fn start_sftp(site: &Site) -> Machine {
    let key = site.operator.run("ssh-keygen -qt ed25519 -N '' -f backup-key; cat backup-key.pub");
    let units = site.place.path(&format!("machine{SERVER}/files/etc/systemd/system"));
    run(&format!(
        "mkdir -p '{0}'; for name in etcd fleetd proad locksmithd update-engine; do ln -s /dev/null '{0}'/$name.service; done",
        units.display()
    ));
    let server = Machine::start(&site.place.network, SERVER, &site.place.path(""), "", None);
    server.wait_for("systemctl is-active multi-user.target");
    server.write("/home/core/.ssh/authorized_keys", key);
    server.ask(
        "chown -R core /home/core; mkdir /srv/backups; mount -t tmpfs -o size=400m,mode=700 tmpfs /srv/backups
         chown core /srv/backups; systemctl restart sshd-keys",
    );
    site.operator.wait_for("ssh-keyscan 10.99.0.7", &["ssh-ed25519"]);
    server
}

/// rclone's S3 server with TLS. Its CA is the operator's file `ca.pem`.
pub struct S3Server(Child);

pub fn has_s3_server() -> bool {
    Command::new("rclone")
        .args(["serve", "s3", "--auth-key=a,b", "--help"])
        .output()
        .is_ok_and(|it| it.status.success())
}

impl S3Server {
    pub fn start(site: &Site) -> Self {
        let (home, directory) = (&site.operator.home, site.place.path("s3"));
        site.operator.run(&format!(
            "[ -e ca.pem ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout s3.key \
             -subj /CN=s3 -addext subjectAltName=IP:{GATEWAY} -out ca.pem"
        ));
        std::fs::create_dir_all(directory.join("backups")).unwrap();
        let mut command = Command::new("rclone");
        command.args([
            "serve",
            "s3",
            "--auth-key=backups,secret-access-key",
            &format!("--addr={GATEWAY}:9000"),
        ]);
        command.arg("--cert").arg(home.join("ca.pem")).arg("--key").arg(home.join("s3.key")).arg(directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Self(proa_qemu::spawn::spawn(command, None).unwrap());
        wait_for("the S3 server", || TcpStream::connect((GATEWAY, 9000)).ok());
        server
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
