//! Programs of others with the file that `proa-key person` makes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_test_support::etcd::{debian, wait_for};
use proa_test_support::namespaces::alone;
use proa_test_support::place::{Place, said, text};

const MACHINE: usize = 1;
const ELSEWHERE: usize = 2;
const HOST: &str = "10.99.0.1";

/// What TLS could do when fleetctl 1.0 was built. Source: `crypto/tls` of Go 1.7, `common.go` and
/// `cipher_suites.go`.
const TLS_OF_2017: &str = "openssl_conf = all
[all]
ssl_conf = ssl
[ssl]
system_default = limits
[limits]
MinProtocol = TLSv1
MaxProtocol = TLSv1.2
CipherString = ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES256-GCM-SHA384:\
ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES128-SHA:ECDHE-ECDSA-AES128-SHA:ECDHE-RSA-AES256-SHA:\
ECDHE-ECDSA-AES256-SHA:AES128-GCM-SHA256:AES256-GCM-SHA384:AES128-SHA:AES256-SHA
Groups = P-256:P-384:P-521
SignatureAlgorithms = RSA+SHA256:ECDSA+SHA256:RSA+SHA384:ECDSA+SHA384:RSA+SHA1:ECDSA+SHA1
";

#[test]
fn programs_of_others_take_a_persons_file() {
    // Fetched here, for nothing leads out of the network.
    let (original, interpreter) = (debian("3.4").join("etcdctl"), python_with_etcd3());
    alone(|| {
        let place = Place::new(2);
        place.new_key("key");
        place.new_key("other");
        let data = format!("--data-dir={}", text(&place.path("data")));
        let urls =
            ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://10.99.0.1:2379"];
        let _store = place.start(MACHINE, Some("key"), &["etcd", &data, urls[0], urls[1]]);
        let socket = format!("--socket={}", text(&place.path("fleet.sock")));
        let units = format!("--units-directory={}", text(&place.path("units")));
        let id = "--machine-id=0123456789abcdef0123456789abcdef";
        let words = ["fleetd", id, "--listen=0.0.0.0:49153", &socket, &units];
        let _fleet = place.start(MACHINE, Some("key"), &words);
        let ca = place.ask(MACHINE, Some("key"), &["proa-key", "ca"]);
        fs::write(place.path("ca.pem"), &ca.stdout).unwrap();
        let anna = text(&place.person("key", "anna", "operator", "1"));
        let far = format!("--endpoint=https://{HOST}:49153");
        let list = ["fleetctl", &far, "--identity", &anna, "list-machines", "--no-legend"];
        wait_for("a machine that is listed", || {
            (!place.ask(ELSEWHERE, None, &list).stdout.is_empty()).then_some(())
        });

        etcdctl(&original, &place, &anna);
        fleetctl(&place, &anna);
        python(&interpreter, &place, &anna, &text(&place.person("other", "eve", "operator", "1")));
    });
}

fn etcdctl(original: &Path, place: &Place, person: &str) {
    let mut command = place.network.command(ELSEWHERE, original);
    command.arg(format!("--endpoints=https://{HOST}:2379"));
    command.arg(format!("--cacert={}", text(&place.path("ca.pem"))));
    command.arg(format!("--cert={person}")).arg(format!("--key={person}")).args(["put", "a", "1"]);
    assert_eq!(said(&command.output().unwrap()), "OK\n");
}

/// What fleetctl 1.0 sends for `list-machines`, `submit`, `cat`, `list-units` and `destroy`, with its
/// `--ca-file`, `--cert-file` and `--key-file`: curl stands in for it, held to the TLS of its time.
fn fleetctl(place: &Place, person: &str) {
    let limits = place.path("openssl.cnf");
    fs::write(&limits, TLS_OF_2017).unwrap();
    let ask = |method: &str, path: &str, body: Option<&str>| {
        let mut curl = place.network.command(ELSEWHERE, "curl".as_ref());
        curl.env("OPENSSL_CONF", &limits).args(["-sS", "--tls-max", "1.2", "--http1.1", "--no-alpn"]);
        curl.args(["--cacert", &text(&place.path("ca.pem")), "--cert", person, "--key", person]);
        curl.args(["-w", "\n%{http_code}", "-X", method]);
        if let Some(body) = body {
            curl.args(["-H", "Content-Type: application/json", "-d", body]);
        }
        said(&curl.arg(format!("https://{HOST}:49153/fleet/v1/{path}?alt=json")).output().unwrap())
    };
    let options = r#"[{"section":"Service","name":"ExecStart","value":"/bin/true"}]"#;
    let unit = format!(r#"{{"name":"a.service","desiredState":"inactive","options":{options}}}"#);
    for (method, path, body, want) in [
        ("GET", "machines", None, "\n200"),
        ("GET", "units/a.service", None, "\n404"),
        ("PUT", "units/a.service", Some(unit.as_str()), "\n201"),
        ("GET", "units/a.service", None, "\n200"),
        ("GET", "state", None, "\n200"),
        ("DELETE", "units/a.service", None, "\n204"),
    ] {
        let answer = ask(method, path, body);
        assert!(answer.ends_with(want), "{method} {path}: {answer}");
    }
}

fn python_with_etcd3() -> PathBuf {
    let script = proa_test_support::paths::in_repository("tests/clients/python.sh");
    let found = Command::new(script).output().unwrap();
    assert!(found.status.success(), "{}", said(&found));
    PathBuf::from(String::from_utf8(found.stdout).unwrap().trim())
}

fn python(interpreter: &Path, place: &Place, person: &str, stranger: &str) {
    let mut command = place.network.command(ELSEWHERE, interpreter);
    command.args(["-c", include_str!("person.py"), HOST, &text(&place.path("ca.pem")), person, stranger]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
}
