//! Compose's everyday verbs, and scheduled jobs.

use proa_test_support::{page::script, requests};

use crate::{backups::BASE, site::Site};

fn write_project(site: &Site) {
    let file = format!(
        "name: shop
services:
  web:
    <<: {{{BASE}}}
    command: [sh, -c, 'echo started $$TEXT; exec httpd -f -p 127.0.0.1:81 -h /www']
    environment: {{TEXT: '${{TEXT:-one}}'}}
    depends_on: [db]
    scale: 2
  db: {{{BASE}, command: httpd -f -h /data, volumes: ['data:/data'], environment: {{PASSWORD: hidden}}}}
  agent: {{image: bb, pull_policy: never, init: true, command: sleep 9999, deploy: {{mode: global, update_config: {{monitor: 0s}}}}}}
  tool: {{{BASE}, profiles: [tools], command: [wget, -qO-, db/rows], depends_on: [db]}}
  report:
    <<: {{{BASE}}}
    command: [sh, -c, 'echo ran >>/data/runs; sleep 3; test ! -e /data/broken']
    volumes: ['data:/data']
    x-proa: {{schedule: '${{SCHEDULE:-0 0 29 2 *}}'}}
volumes: {{data: }}"
    );
    site.operator.write("compose.yaml", &file);
}

#[test]
fn the_everyday_verbs_work_with_short_names() {
    let Some(site) = Site::start_for_builds(2, "fleet.listen=0.0.0.0:49153") else { return };
    write_project(&site);
    let operator = &site.operator;
    operator.expect_error("fleetctl up wbe", "expected one of agent, db, report, web");
    assert_eq!(
        operator.run("mkdir web; fleetctl up web >/dev/null 2>&1; fleetctl ps --services | xargs"),
        "db web"
    );
    operator.expect("fleetctl up", "shop-report: scheduled for");
    operator.expect(
        "cd /; fleetctl -f ~/compose.yaml exec -e 'A=b c' -w /www web sh -c 'echo $A $PWD'",
        "b c /www",
    );

    operator.expect("TEXT=two fleetctl up; fleetctl restart web; fleetctl history web", "restart");
    assert_eq!(
        operator.run("fleetctl logs --no-log-prefix --since 1h web | xargs"),
        ["started one"; 2].join(" ") + &" started two".repeat(4)
    );
    assert_eq!(
        operator.run("fleetctl logs -n 1 --no-log-prefix web; fleetctl logs --since 0s"),
        "started two"
    );
    assert_eq!(
        operator.run("fleetctl logs --no-log-prefix $(fleetctl ps -q web | head -n 1)"),
        "started two"
    );
    operator.run("fleetctl logs -f -n 0 web >followed & fleetctl events >events & trap 'kill $(jobs -p)' EXIT
                  until fleetctl restart agent && grep -q shop-agent: events; do :; done; fleetctl rollback web
                  until [ $(wc -l <followed) -ge 2 ] && grep -q 'shop-web@.*Started' events; do sleep 0.2; done");
    assert_eq!(operator.run("cut -d '|' -f 2 followed | xargs"), "started one started one");
    operator.expect("fleetctl events --since 1h --until 0s --json web", "Stopped shop-web@1.service");
    operator.expect("fleetctl stats --no-stream web", "MiB");

    operator.run("mkdir -p 'in/a b'; echo row >'in/a b/rows'; ln -s /etc/passwd in/link; head -c 3000000 /dev/urandom >in/large
                  fleetctl cp in web:/tmp; fleetctl cp --index 2 web:/tmp/in out; diff -r --no-dereference in out
                  fleetctl cp 'in/a b/.' db:/data; fleetctl cp db:/data/rows .; fleetctl cp db:/data/. out; cmp rows out/rows");
    operator.expect_error("fleetctl cp db:/missing .", "no such file");
    operator.run("fleetctl cp in/large web:/www/large; fleetctl port-forward web 18081:81 >forwarding & trap 'kill $!' EXIT
                  until grep -q Forwarding forwarding; do sleep 0.1; done; for _ in 1 2; do curl -sf localhost:18081/large | cmp - in/large; done");

    // A slow start reports its progress.
    let output = |script| {
        Vec::from_iter(operator.run(script).lines().filter(|it| !it.starts_with("waiting: "))).join("\n")
    };
    assert_eq!(output("fleetctl run --rm tool"), "row");
    operator.expect("fleetctl run --rm tool; fleetctl logs -n1", "started one");
    assert_eq!(
        output(
            "echo in | fleetctl run --rm -e A=b db sh -c 'cat; echo $A $PASSWORD; cat /data/rows; exit 7' || echo $?"
        ),
        "in\nb hidden\nrow\n7"
    );
    operator.expect("printf 'tty; exit\\n' | fleetctl run -t --no-deps web sh", "/dev/pts/");
    let keys = "echo 'echo A$((1+1)); sleep 999'; until grep -q A2 typed; do sleep 0.1; done; printf '\\003'; sleep 1; echo 'exit 5'";
    operator.expect(
        &format!("touch typed; {{ {keys}; }} | fleetctl run -t --no-deps web sh >typed || echo status=$?"),
        "status=5",
    );
    operator
        .expect("fleetctl run -t --no-deps web sh -c 'echo last >/dev/tty; exit 3' || echo $?", "last\r\n3");
    operator.expect(
"fleetctl run db sh -c 'trap \"exit 0\" TERM; echo asleep; sleep 999 & wait' >ran & until grep -qs asleep ran; do sleep 0.1; done
         job=$(fleetctl ps -aq | grep -o 'shop-db-run-[^@]*'); fleetctl down $job >/dev/null; wait $! || echo status=$?", "status=143");
    operator.kill_at("fleetctl run db sh -c 'echo asleep; sleep 9999'", "asleep");

    let stopped = operator.run("fleetctl stop; echo left: $(fleetctl ps -q)");
    assert!(
        stopped.ends_with("left:") && stopped.find("shop-web: stopped") < stopped.find("shop-db: stop"),
        "{stopped}"
    );
    operator.expect_error("proactl doctor", "service shop-db was stopped");
    operator.expect(
        "fleetctl start >/dev/null; echo count=$(fleetctl ps -q | wc -l) $(fleetctl exec db ls /data)",
        "count=5 rows",
    );
    operator.run(&script(
        "docs/everyday.md",
        "fleetctl ps",
        &[("logs -f", "logs"), ("./manage.py migrate", "true"), ("/app/report.pdf", "/www/index.html")],
    ));

    // A unit keeps the name that it shares with a service.
    operator.write("db.service", "[Service]\nExecStart=/bin/sleep 9999\n");
    operator.expect("fleetctl start db; rm db.service; fleetctl stop db; fleetctl ps db", "healthy");
    viewers_only_read(&site);
    operator.wait_for("echo one-off=$(fleetctl ps -a | grep -c -- -run-)", &["one-off=0"]);
}

fn viewers_only_read(site: &Site) {
    let operator = &site.operator;
    operator.run("PROA_KEY_FILE=key.txt proa-key issue --name vera --role viewer >vera.key");
    operator.write("build.yaml", "services: {app: {build: {context: web, dockerfile_inline: FROM bb}}}");
    for command in [
        "-f build.yaml build",
        "image load rows",
        "run db true",
        "exec web true",
        "cp web:/www .",
        "port-forward web 0:81",
        "stop web",
        "restart web",
    ] {
        operator.expect_error(&format!("fleetctl --identity vera.key {command}"), "permission denied");
    }
    operator.expect(
        "for verb in ps logs 'stats --no-stream' 'image list'; do fleetctl --identity vera.key $verb; done",
        "started",
    );
    let viewer = requests::certificate(&operator.home.join("vera.key"));
    let id = operator
        .run("fleetctl -f build.yaml build >/dev/null 2>&1; fleetctl image list --json | cut -d '\"' -f 4");
    for (path, status) in [
        (format!("v1/images/blobs/{id}"), "403"),
        ("fleet/v1/machines/000000010123456789abcdef01234567/journal?services=fleet-exec".into(), "410"),
    ] {
        for port in [2387, 49153] {
            let response = requests::ask(
                &site.place,
                3,
                &viewer,
                "GET",
                &format!("https://10.99.0.1:{port}/{path}"),
                None,
            );
            assert!(response.starts_with(status), "{port} {path}: {response}");
        }
    }
}

#[test]
fn a_scheduled_job_runs_at_its_time_and_reports_a_failure() {
    let Some(site) = Site::start(1) else { return };
    write_project(&site);
    let operator = &site.operator;
    operator.expect_error("SCHEDULE='0 0 30 2 *' fleetctl verify", "x-proa.schedule: invalid schedule");
    assert_eq!(
        operator.run(
            "fleetctl up db report &>/dev/null; fleetctl restart &>/dev/null; fleetctl exec db ls /data"
        ),
        ""
    );
    operator
        .expect("fleetctl start --no-block report; fleetctl stop report; fleetctl start report", "failed at");
    operator.expect("fleetctl start report", "succeeded at");
    operator.expect_error(
        "fleetctl exec db sh -c 'rm /data/runs; touch /data/broken'; fleetctl start report",
        "the run has failed",
    );
    operator.wait_for("proactl doctor", &["the last run of shop-report has failed"]);
    operator.run("fleetctl exec db rm /data/broken; SCHEDULE=\"$(date -ud '75 seconds' '+%M %H') * * *\" fleetctl up report");
    operator.wait_for("fleetctl list-services shop-report", &["succeeded at"]);
    assert_eq!(
        operator.run("fleetctl exec db cat /data/runs; proactl doctor | grep -c shop-report || true"),
        "ran\nran\n0"
    );
}
