//! Certificates as the usual commands of OpenSSL make them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proa_test_support::etcd::{free_url, proa, wait_for};
use proa_test_support::process::{Process, etcdctl};

const P256: &[&str] = &["EC", "-pkeyopt", "ec_paramgen_curve:P-256"];
const P521: &[&str] = &["EC", "-pkeyopt", "ec_paramgen_curve:P-521"];
const RSA: &[&str] = &["RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
const SMALL: &[&str] = &["RSA", "-pkeyopt", "rsa_keygen_bits:1024"];

/// A folder of keys and certificates.
struct Pki(tempfile::TempDir);

impl Pki {
    /// With a CA that has such a key.
    fn new(key: &[&str]) -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        pki.key("ca", key);
        pki.run(&[
            "req", "-x509", "-new", "-key", "ca.key", "-out", "ca.crt", "-days", "30", "-subj", "/CN=ca",
        ]);
        pki
    }

    fn run(&self, words: &[&str]) {
        let output = Command::new("openssl").args(words).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn key(&self, name: &str, kind: &[&str]) {
        let out = format!("{name}.key");
        self.run(&[&["genpkey", "-out", &out, "-algorithm"], kind].concat());
    }

    /// A certificate by `openssl x509 -req`: without `-extfile` one of version 1.
    fn sign(&self, name: &str, key: &[&str], extensions: Option<&str>) {
        self.sign_by("ca", name, key, extensions);
    }

    fn sign_by(&self, ca: &str, name: &str, key: &[&str], extensions: Option<&str>) {
        self.key(name, key);
        let file = |end: &str| format!("{name}.{end}");
        let (key, request, out) = (file("key"), file("csr"), file("crt"));
        self.run(&["req", "-new", "-key", &key, "-out", &request, "-subj", &format!("/CN={name}")]);
        let (ca, ca_key) = (format!("{ca}.crt"), format!("{ca}.key"));
        let mut words =
            vec!["x509", "-req", "-in", &request, "-CA", &ca, "-CAkey", &ca_key, "-CAcreateserial"];
        words.extend(["-out", &out, "-days", "30"]);
        if let Some(extensions) = extensions {
            fs::write(self.path("extensions"), extensions).unwrap();
            words.extend(["-extfile", "extensions"]);
        }
        self.run(&words);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn flag(&self, name: &str, file: &str) -> String {
        format!("--{name}={}", self.path(file).display())
    }

    /// A member with the certificate `server`, that wants one of its clients.
    fn member(&self, more: &[String]) -> (Process, String) {
        let url = free_url().replacen("http", "https", 1);
        let mut flags = vec![
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--listen-peer-urls={}", free_url()),
            self.flag("cert-file", "server.crt"),
            self.flag("key-file", "server.key"),
            self.flag("trusted-ca-file", "ca.crt"),
            "--client-cert-auth".to_owned(),
        ];
        flags.extend(more.iter().cloned());
        (Process::start(self.0.path(), "m", &flags), url)
    }

    fn as_client(&self, name: &str) -> [String; 3] {
        let (certificate, key) = (format!("{name}.crt"), format!("{name}.key"));
        [self.flag("cacert", "ca.crt"), self.flag("cert", &certificate), self.flag("key", &key)]
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("m.log")).unwrap()
    }
}

const HOSTS: Option<&str> = Some("subjectAltName = DNS:localhost, IP:127.0.0.1\n");

/// What curl says with these TLS flags: another library at the other end.
fn curl(pki: &Path, url: &str, client: &str, more: &[&str]) -> Result<String, String> {
    let output = Command::new("curl")
        .args(["-sS", "-m", "10", "--cacert", "ca.crt", "--cert", &format!("{client}.crt")])
        .args(["--key", &format!("{client}.key"), &format!("{url}/version")])
        .args(more)
        .current_dir(pki)
        .output()
        .unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn a_client_with_a_certificate_of_version_1_is_let_in_if_a_trusted_ca_signed_it() {
    let pki = Pki::new(P256);
    pki.sign("server", P256, HOSTS);
    for (name, key) in [("ec", P256), ("rsa", RSA), ("revoked", P256), ("root", P256)] {
        pki.sign(name, key, None);
    }
    let text =
        Command::new("openssl").args(["x509", "-noout", "-text", "-in"]).arg(pki.path("ec.crt")).output();
    assert!(String::from_utf8(text.unwrap().stdout).unwrap().contains("Version: 1 "), "{}", "this openssl");
    // Another CA of the same name.
    pki.key("false", P256);
    pki.run(&[
        "req",
        "-x509",
        "-new",
        "-key",
        "false.key",
        "-out",
        "false.crt",
        "-days",
        "9",
        "-subj",
        "/CN=ca",
    ]);
    pki.sign_by("false", "forged", P256, None);
    pki.sign("late", P256, None);
    let late = ["-in", "late.csr", "-CA", "ca.crt", "-CAkey", "ca.key", "-out", "late.crt", "-days", "-1"];
    pki.run(&[&["x509", "-req"], &late[..]].concat());
    // The list of what was revoked.
    fs::write(pki.path("index.txt"), "").unwrap();
    fs::write(pki.path("ca.conf"), "[ca]\ndefault_ca=it\n[it]\ndatabase=index.txt\ndefault_md=sha256\ndefault_crl_days=9\ncrlnumber=number\n").unwrap();
    fs::write(pki.path("number"), "01\n").unwrap();
    let by = ["-config", "ca.conf", "-keyfile", "ca.key", "-cert", "ca.crt"];
    pki.run(&[&["ca", "-revoke", "revoked.crt"], &by[..]].concat());
    pki.run(&[&["ca", "-gencrl", "-out", "revoked.pem"], &by[..]].concat());

    let more = [pki.flag("client-crl-file", "revoked.pem")];
    let (_member, url) = pki.member(&more);
    wait_for("the member", || etcdctl(&url, &pki.as_client("ec"), &["put", "k", "v"]).ok());
    for (name, version) in [("ec", "1.3"), ("rsa", "1.3"), ("ec", "1.2"), ("rsa", "1.2")] {
        let answer = curl(pki.0.path(), &url, name, &["--tls-max", version]);
        assert!(
            answer.as_ref().is_ok_and(|text| text.contains("etcdserver")),
            "{name} {version}: {answer:?}"
        );
    }
    for name in ["forged", "revoked", "late"] {
        for version in ["1.2", "1.3"] {
            assert!(curl(pki.0.path(), &url, name, &["--tls-max", version]).is_err(), "{name} {version}");
        }
    }
    // A stolen certificate is of no use without its key.
    fs::copy(pki.path("ec.crt"), pki.path("stolen.crt")).unwrap();
    fs::copy(pki.path("rsa.key"), pki.path("stolen.key")).unwrap();
    let error = etcdctl(&url, &pki.as_client("stolen"), &["get", "k"]).unwrap_err();
    assert!(error.contains("cannot be used together"), "{error}");

    // Its name is a user's, as that of any other.
    let by = |name: &str, words: &[&str]| etcdctl(&url, &pki.as_client(name), words);
    for words in ["user add root --no-password", "role add root", "user grant-role root root", "auth enable"]
    {
        by("ec", &words.split(' ').collect::<Vec<_>>()).unwrap();
    }
    by("root", &["put", "k", "w"]).unwrap();
    assert!(by("ec", &["put", "k", "w"]).unwrap_err().contains("permission denied"));
}

#[test]
fn keys_on_every_usual_curve_are_for_cas_members_and_clients() {
    for (ca, server, client) in [(P521, P256, RSA), (P256, P521, P256), (RSA, P256, P521), (P521, P521, P521)]
    {
        let pki = Pki::new(ca);
        pki.sign("server", server, HOSTS);
        pki.sign("client", client, Some("extendedKeyUsage = clientAuth\n"));
        pki.sign("old", client, None);
        let (_member, url) = pki.member(&[]);
        let what = format!("{ca:?} {server:?} {client:?}");
        wait_for(&what, || etcdctl(&url, &pki.as_client("client"), &["put", "k", "v"]).ok());
        for name in ["client", "old"] {
            for version in ["1.2", "1.3"] {
                let answer = curl(pki.0.path(), &url, name, &["--tls-max", version]);
                assert!(answer.is_ok(), "{what}, {name}, {version}: {answer:?}\n{}", pki.log());
            }
        }
        // In the form that `openssl ecparam -genkey` writes.
        if server == P521 {
            pki.run(&["ec", "-in", "client.key", "-out", "client.key"]);
            assert!(etcdctl(&url, &pki.as_client("client"), &["get", "k"]).is_ok(), "{what}");
        }
    }
}

#[test]
fn what_is_not_taken_is_told_with_what_would_be_right() {
    let right = "use P-256, P-384, P-521, Ed25519, or RSA with 2048 to 4096 bits";
    let pki = Pki::new(P256);
    pki.sign("server", P256, HOSTS);
    pki.sign("small", SMALL, Some("extendedKeyUsage = clientAuth\n"));
    pki.sign("good", P256, None);
    let (member, url) = pki.member(&[]);
    wait_for("the member", || etcdctl(&url, &pki.as_client("good"), &["put", "k", "v"]).ok());
    // By who has the key, and by who is shown it.
    let error = etcdctl(&url, &pki.as_client("small"), &["get", "k"]).unwrap_err();
    let key = pki.path("small.key");
    let want = format!("{} cannot be used: the key is RSA with 1024 bits; {right}", key.display());
    assert!(error.contains(&want), "{error}");
    // curl would not show such a key.
    let at = url.trim_start_matches("https://");
    let shown = ["-cert", "small.crt", "-key", "small.key", "-cipher", "DEFAULT@SECLEVEL=0", "-ign_eof"];
    let client = Command::new("openssl")
        .args(["s_client", "-connect", at])
        .args(shown)
        .current_dir(pki.0.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(!client.status.success());
    wait_for("a word in the log", || {
        pki.log().contains(&format!("the certificate's key is RSA with 1024 bits; {right}")).then_some(())
    });
    drop(member);

    // A member of version 1 names no host; it serves those who do not ask.
    pki.sign("server", P256, None);
    let (_member, url) = pki.member(&[]);
    let anybody = [&pki.as_client("good")[1..], &["--insecure-skip-tls-verify".to_owned()]].concat();
    wait_for("the member", || etcdctl(&url, &anybody, &["get", "k"]).ok());
    let output = Command::new(proa())
        .args(["etcdctl", "--endpoints", &url, "get", "k", "--command-timeout=3s"])
        .args(pki.as_client("good"))
        .env_clear()
        .output()
        .unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("version 1 and contains no host name; create a version 3 certificate with `openssl x509 -req -extfile FILE`"), "{error}");
}
