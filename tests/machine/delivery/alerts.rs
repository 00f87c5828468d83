//! Alerts for real faults, and the metrics that Prometheus's rules use.

use std::collections::BTreeSet;
use std::time::Duration;

use proa_test_support::etcd::wait_for;
use proa_test_support::page::script;
use proa_test_support::webhook::{BUSY_URL, HEARTBEAT, PAUSE, URL, Webhook};

use crate::backups::servers::{SFTP, start_sftp};
use crate::{backups::BASE, site::Site};

pub(super) fn subscribe(site: &Site) -> Webhook {
    let webhook = Webhook::start();
    let urls = [("https://ntfy.example.com/proa", URL), ("https://ping.example.com/4f1d7c02", HEARTBEAT)];
    webhook.expect(&["firing test"], || {
        drop(site.operator.run(&script("docs/alerts.md", "proactl alert set", &urls)))
    });
    site.operator.wait_for("proactl alert status", &["Sender: "]);
    webhook
}

fn deploy(site: &Site) {
    let file = format!(
        "name: shop
services:
  web: {{{BASE}, command: httpd -f -h /www, scale: 2, environment: {{A: '${{A:-}}'}}, x-proa: {{routes: [{{url: 'http://shop.test', port: 80}}]}}}}
  db: {{{BASE}, command: [sh, -c, 'trap exit TERM; touch /data/a; sleep 9999 & wait'], volumes: ['data:/data']}}
volumes: {{data: }}"
    );
    site.operator.write("compose.yaml", &file.replace("trap exit", "trap \"exit 0\""));
    site.operator.run("fleetctl up; A=1 fleetctl up");
}

#[test]
fn a_stopped_database_and_a_failed_backup_are_reported_once() {
    let Some(site) = Site::start(1) else { return };
    let (server, webhook, operator) = (start_sftp(&site), subscribe(&site), &site.operator);
    deploy(&site);
    operator.run(&format!("proactl backup target set {SFTP} --ssh-key backup-key; proactl backup run"));
    webhook.0.lock().unwrap().refusals = 1;
    webhook.expect(&["firing stopped-service shop-db", "firing failed-backup"], || {
        site.machines[0].ask("docker stop $(docker ps -qf name=shop-db)");
        server.ask("chown root /srv/backups");
        operator.expect_error("proactl backup run", "denied");
    });
    metrics_match_the_rules(&site);
    site.machines[0].ask("systemctl restart proad");
    webhook.expect(&["resolved stopped-service shop-db", "resolved failed-backup"], || {
        server.ask("chown core /srv/backups");
        operator.run("fleetctl start db; proactl backup run");
    });
    assert_eq!(webhook.problems().len(), 5, "{:?}", webhook.alerts());
    assert!(webhook.0.lock().unwrap().heartbeats >= 3);
    let visible = operator.run(
        "proactl alert status --json; proactl logs -u proad; etcdctl get --prefix / | tr -cd '[:print:]'",
    );
    assert!(!visible.contains("t0ken"));
    site.machines[0].ask("test -s /var/lib/proa/alert-target && ! grep t0ken /var/lib/proa/alert*");
    operator.expect_error("fleetctl secret remove alert-target", "run proactl alert remove");
    operator.run("proactl alert remove");
    operator.wait_for("proactl alert status", &["Webhook: none"]);
}

#[test]
fn a_hung_job_reaches_each_receiver_after_its_silence() {
    let Some(site) = Site::start(1) else { return };
    let (webhook, operator) = (Webhook::start(), &site.operator);
    let job = format!("{{{BASE}, command: sleep 9999, x-proa: {{schedule: '* * * * *'}}}}");
    operator.write("compose.yaml", &format!("name: shop\nservices: {{dump: {job}}}"));
    operator.run(&format!("fleetctl up; proactl alert set {URL} {BUSY_URL}"));
    operator.wait_for("proactl alert status", &["Sender: "]);
    operator.run("proactl alert test; proactl alert silence 'shop-*' --for 1h --reason migration");
    operator.wait_for("fleetctl ps", &["running"]);
    operator.wait_for("proactl doctor", &["so 2 more were skipped"]);
    operator.expect("proactl alert status", "migration");
    operator.expect("proactl audit", "silence alerts");
    assert_eq!(webhook.problems(), ["firing test"]);
    webhook
        .expect(&["firing skipped-job shop-dump"], || drop(operator.run("proactl alert unsilence 'shop-*'")));
    let busy = wait_for("a retry", || Some(webhook.0.lock().unwrap().busy.clone()).filter(|it| it.len() > 2));
    assert!(busy[2].0 - busy[1].0 >= PAUSE - Duration::from_secs(1), "{busy:?}");
    wait_for("the alert", || {
        webhook.0.lock().unwrap().busy[2..].iter().any(|it| it.1.contains("shop-dump")).then_some(())
    });
    operator.expect("proactl alert history", "skipped-job");
}

fn metrics_match_the_rules(site: &Site) {
    site.operator.run("curl -sf -H Host:shop.test 10.99.0.1");
    let mut all = String::new();
    for path in ["metrics", "metrics/cluster"] {
        let text = site.machines[0].ask(&format!("curl -sf --unix-socket /run/proa/api.sock proa/{path}"));
        site.operator.write("metrics", &text);
        site.operator.run("promtool check metrics <metrics");
        all += &text;
    }
    for sample in [
        r#"proa_findings{kind="stopped-service",severity="error",subject="shop-db"} 1"#,
        r#"proa_route_replicas{url="http://shop.test/",service="shop-web",route="http://shop.test/",project="shop"} 2"#,
        r#"proa_route_responses_total{code="2xx"} 1"#,
        r#"proa_backup_failed{repository="cluster",volume=""} 1"#,
        r#"proa_container_memory_bytes{unit="shop-web@"#,
    ] {
        assert!(all.contains(sample), "no {sample} in:\n{all}");
    }
    let rules = std::fs::read_to_string("docs/examples/prometheus/alerts.yml").unwrap();
    let names = BTreeSet::from_iter(
        rules.split(|it: char| !it.is_ascii_lowercase() && it != '_').filter(|it| it.starts_with("proa_")),
    );
    // This cluster has no HTTPS, memory limits or scheduled jobs.
    let absent = Vec::from_iter(names.into_iter().filter(|name| !all.contains(&format!("# TYPE {name} "))));
    assert!(
        absent.iter().all(|it| [
            "proa_certificate_expiry_timestamp_seconds",
            "proa_container_memory_limit_bytes",
            "proa_job_failed"
        ]
        .contains(it)),
        "{absent:?}"
    );
}

#[test]
fn a_dead_machine_and_a_lost_quorum_are_reported_once() {
    let Some(mut site) = Site::start(3) else { return };
    let webhook = subscribe(&site);
    // The first machine is the one that sends.
    webhook.expect(&["firing unreachable-machine proa-00000001"], || site.machines[0].power_cut());
    // A sender that dies between a delivery and telling the others causes a second message.
    site.machines[2].wait_for("grep machine/proa-00000001 /run/proa/alerts.json");
    webhook.expect(&["firing no-quorum", "firing unreachable-machine proa-00000002"], || {
        site.machines[1].power_cut()
    });
    let ended = [
        "resolved no-quorum",
        "resolved unreachable-machine proa-00000001",
        "resolved unreachable-machine proa-00000002",
    ];
    webhook.expect(&ended, || site.machines[..2].iter_mut().for_each(|it| it.boot(&site.place.network)));
    site.operator.expect("proactl alert status", "Sender: proa-00000001");
    assert_eq!(webhook.problems().len(), 7, "{:?}", webhook.alerts());
}
