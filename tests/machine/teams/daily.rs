//! A developer's work with a deployer's identity, next to another team's project.

use proa_test_support::page::script;

use super::{BASE, as_user, write_project};
use crate::site::Site;

const PAGE: &str = "docs/teams.md";
const PROJECT: &str = r#"
services:
  web:
    build: .
    init: true
    ports: ["8080:80"]
    secrets: [token]
    volumes: ["data:/data", "./uploads:/uploads", "./conf:/conf:ro", "./conf/a.ini:/a.ini"]
    deploy: {update_config: {monitor: 1s}}
volumes: {data: }
secrets: {token: {external: true}}
"#;
const DOCKERFILE: &str = "FROM demo.proa.test/busybox
RUN --mount=type=cache,target=/cache echo cached >/cache/note
RUN mkdir -p /www; echo one >/www/index.html
CMD [\"httpd\", \"-f\", \"-h\", \"/www\"]
";

fn dana(script: &str) -> String {
    as_user("shop", "shop-a", script)
}

#[test]
fn a_deployer_builds_deploys_and_restores_only_its_own_project() {
    let Some(site) = Site::start_with_registry(1, "") else { return };
    let operator = &site.operator;
    for words in ["identity request", "identity issue", "cat reply.txt"] {
        operator.run(&script(PAGE, words, &[]));
    }
    operator.run("proactl context use test; proactl backup target set $M1:/srv/backups");
    operator.run("! grep PRIVATE request.txt reply.txt");
    site.add_user("bob", "--role deployer --project blog");
    write_project(operator, "shop-a", PROJECT);
    operator.write("shop-a/Dockerfile", DOCKERFILE);
    operator.run(&dana("mkdir conf uploads; echo a=1 >conf/a.ini; echo seed >uploads/seed"));

    operator.expect_error(&dana("printf a | fleetctl secret set token"), "fleetctl -p PROJECT");
    operator.run("printf cluster | fleetctl secret set token");
    operator.expect_error(
        &dana("fleetctl up"),
        "\nservice shop-a-web: ports: port 8080 is not granted\nservice shop-a-web: secrets: the project has no secret token",
    );
    assert_eq!(
        operator.run("fleetctl image list --json | jq length"),
        "0",
        "the refusal came after the build"
    );
    operator.expect(&script(PAGE, "project grant", &[]), "--port 8080-8089");
    operator.expect(
        &dana("printf own | fleetctl -p shop-a secret set token; fleetctl up"),
        "Release 1 of shop-a is deployed",
    );
    operator.expect(
        &dana("fleetctl exec web sh -c 'echo $(cat /run/secrets/token /a.ini /uploads/seed)'"),
        "owna=1 seed",
    );
    operator.expect(&dana("sed -i s/one/two/ Dockerfile; fleetctl up"), "Using cache");
    operator.expect("curl -s 10.99.0.1:8080", "two");
    operator.run(&dana("fleetctl stop; fleetctl start; fleetctl scale web=0; fleetctl scale web=1"));
    operator.expect(&dana("fleetctl rollback; curl -s 10.99.0.1:8080"), "one");
    operator.expect(
        &dana("fleetctl run web echo ran; fleetctl logs web; fleetctl ps; fleetctl stats --no-stream"),
        "ran",
    );
    operator.expect(
        &dana("echo kept >row; fleetctl cp row web:/data/row; fleetctl cp web:/data/row back; cat back"),
        "kept",
    );
    operator.expect(
        &dana("fleetctl port-forward web 18080:80 & trap \"kill $!\" EXIT; curl -s --retry 20 --retry-all-errors --retry-delay 1 127.0.0.1:18080"),
        "one",
    );
    write_project(operator, "shop-c", &format!("services: {{web: {{{BASE}, scale: 20}}}}"));
    operator.expect_error(
        &as_user("shop", "shop-c", "fleetctl up"),
        "would have 21 replicas, but is limited to 20",
    );

    write_project(operator, "blog", &format!("services: {{web: {{{BASE}, ports: ['8080:80']}}}}"));
    operator.run("proactl project grant blog --port 8080");
    operator.expect_error(&as_user("bob", "blog", "fleetctl up"), "already published by another project;");

    builds_are_confined(&site);
    data_stays_inside(&site);

    let seen = operator.run(&as_user(
        "bob",
        ".",
        "fleetctl list-services; fleetctl list-units; fleetctl list-volumes; fleetctl secret list; fleetctl image list
         proactl status; proactl doctor || :; proactl audit; proactl backup status || :; proactl trash list; proactl project list",
    ));
    assert!(!seen.contains("shop") && !seen.contains("denied"), "{seen}");
    for line in [
        "fleetctl -p shop-a secret remove token",
        "fleetctl down shop-a",
        "proactl exec -m $M1 true",
        "etcdctl get a",
    ] {
        operator.expect_error(&as_user("bob", ".", line), "permission denied");
    }

    operator.expect(&dana("proactl identity renew; fleetctl ps"), "shop-a-web");
    operator.expect("proactl identity offboard -y dana", "Revoked all identities of dana");
    operator.wait_for(&dana("fleetctl ps"), &["revoked"]);
    for words in ["identity issue", "cat reply.txt"] {
        operator.run(&script(PAGE, words, &[]));
    }
    operator.expect(&dana("fleetctl ps"), "shop-a-web");
}

fn builds_are_confined(site: &Site) {
    let (operator, build) = (&site.operator, as_user("bob", "blog", "fleetctl build"));
    write_project(operator, "blog", "services: {web: {build: .}}");
    let image = operator.run("fleetctl image list --json | jq -r '.[0].id'");
    site.machines[0].ask("mkdir /var/tmp/site; echo private >/var/tmp/site/a; systemd-run busybox httpd -f -p 127.0.0.1:81 -h /var/tmp/site");
    site.machines[0].wait_for("curl -s 127.0.0.1:81/a | grep private");
    for (dockerfile, want) in [
        ("FROM bb".to_owned(), "bb"),
        (format!("FROM {image}"), ""),
        (
            "FROM containers-storage:[overlay@/var/lib/containers/storage]localhost/bb".to_owned(),
            "containers-storage",
        ),
        ("FROM demo.proa.test/busybox\nADD http://127.0.0.1:81/a /a".to_owned(), "connection refused"),
        ("FROM demo.proa.test/busybox\nRUN wget -T 5 -O- 127.0.0.1:81/a".to_owned(), "refused"),
        ("FROM demo.proa.test/busybox\nRUN wget -T 5 -O- 172.17.42.1:2379/version".to_owned(), "refused"),
        (
            "FROM demo.proa.test/busybox\nRUN --mount=type=cache,target=/cache cat /cache/note".to_owned(),
            "No such file",
        ),
    ] {
        operator.write("blog/Dockerfile", &dockerfile);
        operator.expect_error(&build, want);
    }
    site.machines[0].ask("docker save bb >/var/tmp/bb.tar");
    operator.run(
        "proactl cp $M1:/var/tmp/bb.tar .; fleetctl image load bb.tar; proactl project grant blog --image bb",
    );
    operator.write("blog/Dockerfile", "FROM bb\nRUN cat /www/index.html");
    operator.expect(&build, "hello");
}

fn data_stays_inside(site: &Site) {
    let operator = &site.operator;
    operator.run(&dana(
        "fleetctl exec web sh -c 'ln -s /var/lib/proa /data/link; ln -s /var/lib/proa /uploads/link'",
    ));
    operator.expect_error(&dana("fleetctl cp web:/data/link/key key"), "/data/link/key");
    let exported =
        operator.run(&dana("proactl backup run shop-a; proactl volume export -y shop-a-web ../export"));
    operator.run("! grep -rf key.txt export shop-a");
    assert!(exported.contains("Saved shop-a_data"), "{exported}");
    for mount in ["./uploads/link:/a", "{type: volume, source: data, target: /a, volume: {subpath: link}}"] {
        let service = "image: demo.proa.test/busybox, command: cat /a/key";
        operator
            .write("shop-a/link.yaml", &format!("services: {{thief: {{{service}, volumes: [{mount}]}}}}"));
        let output = operator.attempt(&dana("fleetctl -f compose.yaml -f link.yaml run thief"));
        assert!(
            !output.0 && ["symbolic link", "outside of the volume"].iter().any(|it| output.1.contains(it)),
            "{mount}: {output:?}"
        );
    }

    for line in [
        "proactl backup restore -y shop-a --into blog",
        "proactl volume import -y --volume blog_data --to $M1 conf",
    ] {
        operator.expect_error(&dana(line), "permission denied");
    }
    operator.expect_error(&as_user("bob", ".", "proactl backup restore -y shop-a --into blog"), "shop-a");
    operator.expect(
        &dana("fleetctl exec web rm /data/row; proactl backup restore -y shop-a --into shop-b; proactl backup restore -y shop-a
               fleetctl up; fleetctl exec web cat /data/row; proactl backup verify shop-a; fleetctl list-volumes"),
        "kept",
    );
}
