//! Logs that outlast bursts, removals and outages, and the history of metrics in Prometheus.

use std::time::Instant;

use proa_test_support::{debian_image::Image, page::script, paths::in_repository};

use crate::backups::{BASE, setting};
use crate::site::Site;

fn printer(script: &str) -> String {
    format!("{{{BASE}, command: [sh, -c, '{script}; exec sleep 9999']}}")
}

#[test]
fn logs_have_every_line_or_say_what_they_lack() {
    let Some(mut site) = Site::start_with(3, "proad.log-size=32M") else { return };
    let operator = &site.operator;
    let on = |number: u32| format!("placement: {{constraints: [node.id == 0000000{number}]}}, update_config");
    let service = |number, script: &str| printer(script).replace("update_config", &on(number));
    let (quiet, burst) = (service(1, "echo early"), service(1, "seq 30000; echo Last Words"));
    let busy = service(1, "until [ -e /tmp/go ]; do sleep 1; done; seq 150000");
    let far = service(3, "echo far");
    operator.write(
        "compose.yaml",
        &format!("name: shop\nservices: {{quiet: {quiet}, burst: {burst}, busy: {busy}, far: {far}}}"),
    );
    operator.run("fleetctl up");
    operator.wait_for("fleetctl logs -n 1 burst", &["Last Words"]);
    operator.run(
        "fleetctl logs --no-log-prefix burst >lines 2>&1; { seq 30000; echo Last Words; } | cmp - lines",
    );
    assert_eq!(operator.run("fleetctl logs -n 1 --no-log-prefix | sort | xargs"), "Last Words early far");
    assert_eq!(operator.run("fleetctl logs --no-log-prefix --grep 'last w'"), "Last Words");
    operator.expect("fleetctl status shop-burst@1", "Last Words");
    operator.run("fleetctl down shop-burst");
    assert_eq!(operator.run("fleetctl logs -n 1 --no-log-prefix burst"), "Last Words");

    let of_daemons = "journalctl --namespace= -o cat | head -n 1";
    let first = site.machines[0].ask(of_daemons);
    operator.run("fleetctl exec busy touch /tmp/go");
    operator.wait_for("fleetctl logs -n 1 busy", &["150000"]);
    operator.expect("fleetctl logs quiet", "its lines have expired");
    assert!(!operator.run("fleetctl logs -n 5 busy; fleetctl logs far").contains("WARNING"));
    assert_eq!(site.machines[0].ask(of_daemons), first);

    site.machines[1..].iter_mut().for_each(|it| it.power_cut());
    let operator = &site.operator;
    let (is_complete, output) = operator.attempt("fleetctl ps; echo complete");
    let row = |name: &str, want: &str| output.lines().any(|it| it.starts_with(name) && it.contains(want));
    assert!(
        !is_complete
            && row("shop-busy", "running")
            && row("shop-far", "unknown")
            && !output.contains("healthy"),
        "{output}"
    );
    let (is_complete, output) = operator.attempt("fleetctl logs -n 1");
    assert!(
        !is_complete && output.contains("150000") && output.contains("journal of machine 00000003"),
        "{output}"
    );
}

#[test]
fn a_follower_gets_the_first_burst_and_outlasts_its_endpoint() {
    let Some(mut site) = Site::start(3) else { return };
    let rounds = r#"for n in 1 2; do until [ -e /tmp/$$n ]; do sleep 1; done; seq 3000; done; printf "\\033[31mred\\033[0m end\\n""#;
    let web = printer(rounds)
        .replace("update_config", "placement: {constraints: [node.id == 00000002]}, update_config");
    site.operator.write("compose.yaml", &format!("name: shop\nservices: {{web: {web}}}"));
    site.operator.run("fleetctl up");
    let _follower = site
        .place
        .spawn(&mut site.operator.command("exec fleetctl logs -f --no-log-prefix >lines 2>errors"), "logs");
    site.machines[1].wait_for("pgrep -f 'journalctl.*--[f]ollow'");
    site.operator.run("fleetctl exec web touch /tmp/1");
    site.operator.wait_for("tail -n 1 lines", &["3000"]);
    site.machines[0].power_cut();
    site.machines[1].ask("docker exec $(docker ps -qf name=shop-web) touch /tmp/2");
    site.operator.wait_for("tail -n 1 lines", &["red end"]);
    site.operator.run("{ seq 3000; seq 3000; echo red end; } | cmp - lines");
    let found =
        "fleetctl logs --no-log-prefix --grep 'red end' 2>errors; fleetctl logs --grep web 2>errors; :";
    assert_eq!(site.operator.run(found), "red end");
}

#[test]
fn logs_have_the_replicas_that_start_after_power_cuts() {
    let Some(mut site) = Site::start_on_lossy_disks(1) else { return };
    site.operator
        .write("compose.yaml", &format!("name: shop\nservices: {{web: {}}}", printer("echo round $N")));
    for round in 1..=3 {
        site.operator.run(&format!("N={round} fleetctl up"));
        site.operator.wait_for("fleetctl logs", &[&format!("round {round}")]);
        site.machines[0].power_cut();
        site.machines[0].boot(&site.place.network);
        site.wait_until_healthy();
    }
}

#[test]
#[ignore = "a benchmark: make bench"]
fn times_of_logs() {
    let Some(site) = Site::start_on_lossy_disks(1) else { return };
    let (operator, lines, services) =
        (&site.operator, setting("PROA_LINES", 1_000_000), setting("PROA_SERVICES", 100));
    let others = String::from_iter((1..services).map(|it| format!(", s{it}: {}", printer("seq 50"))));
    operator.write(
        "compose.yaml",
        &format!("name: shop\nservices: {{busy: {}{others}}}", printer(&format!("seq {lines}"))),
    );
    operator.run("fleetctl up");
    operator.wait_for("fleetctl logs -n 1 busy", &[&format!("| {lines}")]);
    let all = format!("fleetctl logs --no-log-prefix busy | cmp - <(seq {lines})");
    for command in [&all, "fleetctl logs -n 10 busy", "fleetctl logs -n 10 s1", "fleetctl logs -n 10"] {
        let mut times = [(); 3].map(|()| {
            let start = Instant::now();
            assert!(operator.attempt(command).0, "{command}");
            start.elapsed()
        });
        times.sort();
        println!("{command}: median {:.2?}", times[1]);
    }
}

#[test]
fn the_example_of_prometheus_finds_the_machines_and_the_routes() {
    let image = Image::of("prometheus busybox");
    let Some(site) = Site::start(2) else { return };
    let operator = &site.operator;
    image.import(&site.machines[0], "packages");
    let web = format!(
        "{{{BASE}, command: httpd -f -h /www, x-proa: {{routes: [{{url: 'http://shop.test', port: 80}}]}}}}"
    );
    operator.write("compose.yaml", &format!("name: shop\nservices: {{web: {web}}}"));
    operator.run(&format!(
        "fleetctl up; cp -r '{}' prometheus",
        in_repository("docs/examples/prometheus").display()
    ));
    operator.write(
        "prometheus/compose.override.yaml",
        "services: {server: {image: packages, pull_policy: never, entrypoint: prometheus, deploy: {placement: {constraints: [node.id == 00000001]}}}}",
    );
    operator
        .run(&format!("cd prometheus; {}", script("docs/monitoring.md", "identity issue prometheus", &[])));
    operator.run("for path in '' '' '' none; do curl -sH Host:shop.test 10.99.0.2/$path; done");
    let _forward = site
        .place
        .spawn(&mut operator.command("exec fleetctl port-forward prometheus-server 9090"), "forward");
    let route = r#"project="shop",service="shop-web",route="http://shop.test/""#;
    for (query, want) in [
        ("sum(up)".to_owned(), 3),
        (format!(r#"sum(proa_route_requests_total{{{route},code="2xx"}})"#), 3),
        (
            format!(r#"sum(proa_route_latency_seconds_bucket{{{route},machine="proa-00000002",le="+Inf"}})"#),
            4,
        ),
        (r#"count(proa_container_memory_bytes{project="shop"})"#.to_owned(), 1),
    ] {
        let value = format!(
            "curl -s 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}' | jq -c '.data.result[0].value[1:]'"
        );
        operator.wait_for(&value, &[&format!(r#"["{want}"]"#)]);
    }
    operator
        .run("fleetctl scale shop-web=0; for it in $(seq 12); do curl -sH Host:shop.test 10.99.0.1; done");
    operator.wait_for("proactl doctor", &["[failing-route]", "requests to http://shop.test/ have failed"]);
}
