//! An edit's way to three replicas, beside `podman build` and a rolling update whose image is present.

use std::time::Instant;

use super::load_base;
use crate::site::Site;

const ROUNDS: usize = 5;
const MAX_RATIO: f64 = 1.5;
const SERVICE: &str =
    "init: true, command: httpd -f -h /www, deploy: {replicas: 3, update_config: {monitor: 0s}}";

pub fn seconds(work: impl FnOnce()) -> f64 {
    let start = Instant::now();
    work();
    start.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a benchmark: make bench-builds"]
fn an_edit_takes_little_longer_than_podman_build_and_a_rolling_update() {
    let Some(site) = Site::start(3) else { return };
    load_base(&site);
    let (operator, dockerfile) =
        (&site.operator, "FROM base:1\nRUN touch /installed\nCOPY index.html /www/\n");
    operator.run("mkdir web");
    operator.write("web/Dockerfile", dockerfile);
    operator.write(
        "built.yaml",
        &format!("name: built\nservices: {{web: {{build: web, ports: ['8080:80'], {SERVICE}}}}}"),
    );
    operator.write("peer.yaml", &format!("name: peer\nservices: {{web: {{image: 'peer:$TAG', pull_policy: never, ports: ['8081:80'], {SERVICE}}}}}"));
    operator.run("proactl exec -m $M2 docker load <base.tgz; proactl exec -m $M3 docker load <base.tgz; proactl exec -m $M1 docker load <base.tgz");
    site.machines.iter().for_each(|it| it.write("/root/web/Dockerfile", dockerfile));
    let round = |number: usize| {
        // podman's default limits can be higher than the host allows.
        let limits = "--ulimit nofile=1024:1024 --ulimit nproc=4096:4096";
        let build =
            format!("cd /root/web; echo {number} >index.html; podman build {limits} -qt peer:{number} .");
        site.machines[1..].iter().for_each(|it| drop(it.ask(&build)));
        let peer = seconds(|| {
            site.machines[0].ask(&build);
            operator.run(&format!("TAG={number} fleetctl up peer.yaml >/dev/null"));
        });
        let own = seconds(|| {
            drop(
                operator
                    .run(&format!("echo {number} >web/index.html; fleetctl up built.yaml >/dev/null 2>&1")),
            )
        });
        println!("round {number}: fleetctl up {own:.2} s, podman build and a rolling update {peer:.2} s");
        own / peer
    };
    // The first round fills the caches.
    let mut ratios = Vec::from_iter((0..=ROUNDS).map(round)).split_off(1);
    ratios.sort_by(f64::total_cmp);
    println!("ratios: {ratios:.2?}");
    assert!(ratios[ROUNDS / 2] <= MAX_RATIO);
}
