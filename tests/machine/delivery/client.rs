//! The demo's deployment from an operator's computer. `tests/package/client.sh` runs it with client-only builds.

use proa_test_support::{demo, etcd::proa};

use crate::site::Site;

#[test]
fn the_client_deploys_the_demo() {
    let Some(site) = Site::start_after(1, demo::serve_images) else { return };
    let client = std::env::var("PROA_CLIENT").unwrap_or_else(|_| proa().display().to_string());
    let demo = std::fs::canonicalize("buildroot/demo").unwrap();
    let run =
        |words: &str, want| site.operator.expect(&format!("cd {}; {client} {words}", demo.display()), want);
    run("proactl context add own --endpoints 10.99.0.1 --key-file ~/key.txt", "own");
    run("fleetctl up", "demo-web: running, version 1, 2/2 replicas");
    site.operator.expect("curl -sS 10.99.0.1:8080", "Visits: 1<");
    run("fleetctl exec db valkey-cli ping", "PONG");
    run("proactl status", "proa-00000001");
    run("etcdctl put greeting hello", "OK");
}
