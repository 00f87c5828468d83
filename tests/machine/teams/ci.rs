//! The guide to CI, and an operator's departure during one of its jobs.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use proa_compose::Node;
use proa_test_support::{etcd::proa, namespaces::run, page::script, place::said};

use super::write_project;
use crate::site::Site;

const PAGE: &str = "docs/ci.md";
const NOBODY: u32 = 65534;
/// The step waits until the test has a file for it.
const DOCKERFILE: &str = "FROM demo.proa.test/busybox
COPY index.html /www/
RUN until wget -qO- 10.99.0.254:8000/go; do sleep 1; done
CMD [\"httpd\", \"-f\", \"-p\", \"8000\", \"-h\", \"/www\"]
STOPSIGNAL SIGKILL
";

/// The guide's block with these words, as it stands there.
fn block(words: &str) -> String {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let found = page.split("```").skip(1).step_by(2).find(|it| it.contains(words));
    found.expect(words).split_once('\n').unwrap().1.to_owned()
}

/// The value of a key at any depth of a workflow.
fn find(node: &Node, key: &str) -> Option<String> {
    let own = node.entries().find(|it| it.0 == key).and_then(|it| it.1.as_text()).map(str::to_owned);
    own.or_else(|| node.entries().map(|it| it.1).chain(node.items()).find_map(|it| find(it, key)))
}

/// Starts a workflow's commands as a runner would: in a checkout, with an empty home and one secret.
fn start_job(
    site: &Site,
    (marker, key, variable): (&str, &str, &str),
    branch: &str,
    credential: &str,
) -> Child {
    let workflow = proa_compose::parse_untyped(&Default::default(), &block(marker)).unwrap().0.remove(0);
    let commands =
        find(&workflow, key).unwrap().replace("https://updates.example.com/proa", "http://10.99.0.254:8000");
    let runner = format!("/dev/shm/runner-{}", std::process::id());
    site.operator.run(&format!(
        "rm -rf {runner}; mkdir -p {runner}/home; git clone -q app {runner}/app; chown -R {NOBODY} {runner}"
    ));
    let mut command = Command::new("bash");
    command.args(["--norc", "-ec", &commands]).current_dir(format!("{runner}/app")).uid(NOBODY).gid(NOBODY);
    command
        .env_clear()
        .env("HOME", format!("{runner}/home"))
        .env("PATH", "/usr/bin:/bin")
        .env(variable, branch);
    command
        .env("PROA_CREDENTIAL", std::fs::read_to_string(site.operator.home.join(credential)).unwrap().trim());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[track_caller]
fn finish(job: Child, is_success: bool, want: &str) {
    let output = job.wait_with_output().unwrap();
    assert!(output.status.success() == is_success && said(&output).contains(want), "{}", said(&output));
}

#[test]
fn the_guides_jobs_deploy_while_an_operator_leaves() {
    let Some(site) = Site::start_with_registry(3, "") else { return };
    let operator = &site.operator;
    let (github, gitlab) =
        (("runs-on", "run", "GITHUB_REF_NAME"), ("resource_group", "script", "CI_COMMIT_BRANCH"));
    run("mount -t tmpfs tmpfs /dev/shm");
    write_project(operator, "app", &block("services:"));
    for (name, text) in [
        ("staging.env", block("=shop-staging")),
        ("production.env", block("=shop\n")),
        ("Dockerfile", DOCKERFILE.into()),
    ] {
        operator.write(&format!("app/{name}"), &text);
    }
    let commit = |text: &str| {
        operator.run(&format!("cd app; echo {text} >index.html; git init -q; git add -A; git -c user.name=test -c user.email=test@example.com commit -qm edit"))
    };
    commit("one");
    operator.run(&format!(
        "mkdir feed; touch feed/go; cp '{}' feed/latest-x86_64-proa",
        proa().canonicalize().unwrap().display()
    ));
    let _feed = site
        .place
        .spawn(&mut operator.command("exec python3 -m http.server -b 10.99.0.254 -d feed 8000"), "feed");
    operator.wait_for("curl -sI 10.99.0.254:8000/go", &["200 OK"]);

    // The operator who leaves has issued CI's credentials, and has kept the cluster key.
    site.add_user("olga", "--role operator");
    operator.run(&format!("export PROA_CONTEXT=olga; {}", script(PAGE, "ci-staging", &[])));
    site.add_user("prometheus", "--role viewer");
    operator.run("proactl --context olga cp $M1:/var/lib/proa/key kept.txt; PROA_KEY_FILE=kept.txt proa-key issue --name prometheus --role viewer >forged.key");
    let get = |file: &str| {
        format!(
            "curl -fsS --cacert {file} -E {file} --connect-to ::10.99.0.2: https://machine.proa.internal:2387/metrics/cluster | grep -m1 -o proa_"
        )
    };
    operator.expect(&get("prometheus.key"), "proa_");

    finish(start_job(&site, github, "staging", "staging.txt"), true, "Release 1 of shop-staging is deployed");
    finish(start_job(&site, github, "production", "staging.txt"), false, "permission denied");
    operator.write("empty.txt", "");
    finish(start_job(&site, github, "staging", "empty.txt"), false, "PROA_CREDENTIAL is empty");
    commit("two");
    operator.run("rm feed/go");
    let job = start_job(&site, gitlab, "production", "production.txt");
    proa_test_support::etcd::wait_for("the build's step", || {
        std::fs::read_to_string(site.place.path("feed.log"))
            .unwrap()
            .contains("GET /go HTTP/1.1\" 404")
            .then_some(())
    });
    let output = operator.run(&script("docs/teams.md", "identity offboard", &[("olga", "--yes olga")]));
    assert!(output.contains("ci-production (deployer of shop, issued by olga"), "{output}");
    operator.run("touch feed/go");
    finish(job, true, "Release 1 of shop is deployed");
    operator.expect("fleetctl exec shop-web cat /www/index.html", "two");

    operator.run("PROA_KEY_FILE=kept.txt proa-key issue --name late --role operator >late.key");
    for file in ["olga.key", "forged.key", "late.key"] {
        operator.expect_error(&get(file), "curl: ");
        operator.expect_error(&format!("proactl --identity {file} status"), "ask an operator for a new one");
        operator.expect_error(&format!("etcdctl --identity {file} get a"), "");
    }
    operator.expect_error(
        "proactl context add old --endpoints 10.99.0.1 --key-file kept.txt; proactl --context old status",
        "",
    );
    operator.expect(&format!("proactl context use test; {}", get("prometheus.key")), "proa_");
    operator.expect(
        "etcdctl --identity prometheus.key member list; proactl --context prometheus status",
        "healthy",
    );
    finish(start_job(&site, github, "staging", "staging.txt"), true, "Release 2 of shop-staging is deployed");

    operator.expect("proa-key list | grep ^prometheus", "valid");

    // This rotation promises to end all identities, also where it completes one that was to keep them.
    site.add_user("quinn", "--role operator");
    operator.kill_at("proactl identity offboard --yes quinn --key-file third.txt", "1/3");
    operator.expect("proactl key rotate --yes --key-file third.txt", "All existing identities stop working");
    operator.wait_for("proactl --context prometheus status", &["ask an operator for a new one"]);
    operator.expect("proa-key list | grep ^prometheus", "old-key");
}
