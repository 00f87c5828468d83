//! Builds and images without a registry.

use proa_test_support::page::script;
use proa_test_support::registry::{ADDRESS, Registry};
use proa_test_support::traffic;

use super::{BASE_BYTES, load_base};
use crate::backups::servers::{SFTP, start_sftp};
use crate::site::Site;

const TOKEN: &str = "npm_Zx81secret";
const PROJECT: &str = r#"
name: shop
services:
  web:
    build: {context: web, target: serve, args: {GREETING: "a $$b 'c'"}, secrets: [token]}
    ports: ["8080:80"]
    init: true
    deploy: {replicas: 3, update_config: {monitor: 1s}}
  worker:
    build: {context: web, dockerfile_inline: "FROM shop-web\nRUN touch /worker"}
    init: true
    deploy: {update_config: {monitor: 1s}}
secrets: {token: {file: web/token.txt}}
"#;
const DOCKERFILE: &str = r#"
ARG TAG=1
FROM base:$TAG AS serve
ARG GREETING
RUN --mount=type=secret,id=token echo "the token is $(cat /run/secrets/token)"; echo "$GREETING" >/greeting
COPY --link . /www/
HEALTHCHECK --interval=1s CMD wget -qO /dev/null localhost && touch /tmp/checked
CMD ["httpd", "-f", "-h", "/www"]
FROM serve
RUN false
"#;

fn write_project(site: &Site) {
    site.operator.run(&format!(
        "mkdir -p web/cache/kept; cd web; echo one >index.html; echo {TOKEN} >token.txt; touch cache/a cache/kept/b 'ü b'
         printf '\\357\\273\\277cache\\r\\n!cache/kept\\r\\nDockerfile\\r\\n' >.dockerignore; ln -s ../key.txt link; ln -s .. parent"
    ));
    site.operator.write("compose.yaml", PROJECT);
    site.operator.write("web/Dockerfile", DOCKERFILE);
}

/// The bytes of layers that all machines have fetched.
fn received_bytes(site: &Site) -> u64 {
    let texts = Vec::from_iter(
        site.machines.iter().map(|it| it.ask("curl -s --unix-socket /run/proa/api.sock proa/metrics")),
    );
    let values = texts
        .iter()
        .flat_map(|it| it.lines())
        .filter_map(|it| it.strip_prefix("proad_image_received_bytes_total "));
    values.map(|it| it.parse::<u64>().unwrap()).sum()
}

fn assert_page(address: &str, want: &str) {
    (0..9).for_each(|_| assert_eq!(traffic::get(address).unwrap().trim(), want));
}

#[test]
fn an_edit_reaches_all_replicas_and_outlives_the_machine_that_built_it() {
    let Some(mut site) = Site::start_for_builds(3, "") else { return };
    load_base(&site);
    write_project(&site);
    let operator = &site.operator;
    operator.expect("fleetctl up --dry-run", "shop-web: build");
    let first = operator.run("fleetctl up");
    assert!(first.contains("the token is ***") && !first.contains(TOKEN), "{first}");
    let builder =
        first.split("shop-web | using machine proa-").nth(1).unwrap()[..8].parse::<usize>().unwrap() - 1;
    let files = operator.run("fleetctl exec worker sh -c 'cat /greeting; ls /worker /tmp/checked; cd /www; find . | sort; readlink link'");
    let want = "a $b 'c' /tmp/checked /worker . ./.dockerignore ./cache ./cache/kept ./cache/kept/b ./index.html ./link ./parent ./ü b ../key.txt";
    assert_eq!(files.replace('\n', " "), want);
    for machine in &site.machines {
        let search = format!(
            "{{ journalctl; find /var/lib/proa/images /var/lib/containers -type f -exec cat {{}} +; }} | grep -c {TOKEN}"
        );
        assert_eq!(String::from_utf8_lossy(&machine.run(&search).stdout), "0\n");
    }

    let again = operator.run("touch web/index.html; echo new >web/cache/a; fleetctl up");
    assert!(again.contains("shop-web: unchanged") && !again.contains("using machine"), "{again}");
    operator.expect_error("sed -i s/target:.serve,// compose.yaml; fleetctl up", "nothing was changed");
    operator.write("compose.yaml", PROJECT);
    operator.wait_for(
        "fleetctl image list --json | grep -o 'copies.:.' | sort -u | xargs -0 echo all",
        &["all copies\":3"],
    );

    let before = received_bytes(&site);
    traffic::without_failures(
        "edit and deploy",
        &["10.99.0.1:8080", "10.99.0.2:8080", "10.99.0.3:8080"],
        || {
            operator.expect(
                "echo two >web/index.html; fleetctl up",
                "shop-web: running, version 2, 3/3 replicas",
            );
        },
    );
    assert_page("10.99.0.1:8080", "two");
    let moved = received_bytes(&site) - before;
    println!("the edit moved {moved} bytes between machines; the first deployment moved {before}");
    assert!(before > 2 * BASE_BYTES && (1..100_000).contains(&moved));
    operator.expect(&script("docs/builds.md", "fleetctl image list", &[]), "shop-web");

    // The first endpoint responds, but cannot do the work.
    site.machines[0].ask("systemctl stop proad-worker");
    operator.run("echo unused >web/index.html; fleetctl build web");
    operator.expect_error("proactl backup history", "no backup target");
    site.machines[0].ask("systemctl start proad-worker");

    site.machines[builder].power_cut();
    let (operator, survivor) = (&site.operator, format!("10.99.0.{}:8080", (builder + 1) % 3 + 1));
    for (_, machine) in site.machines.iter().enumerate().filter(|(index, _)| *index != builder) {
        machine.ask("docker system prune --all --force");
    }
    operator.wait_for("echo count=$(fleetctl list-machines --no-legend | wc -l)", &["count=2"]);
    operator.expect("fleetctl scale web=4", "4/4 replicas");
    operator.expect("fleetctl rollback web", "4/4 replicas");
    assert_page(&survivor, "one");
    operator.expect("echo three >web/index.html; fleetctl up --no-deps web", "3/3 replicas");
    assert_page(&survivor, "three");
}

#[test]
fn both_kinds_of_backup_bring_images_to_a_new_cluster() {
    let Some(mut site) = Site::start_on_lossy_disks(1) else { return };
    let _server = start_sftp(&site);
    site.operator.run("proactl exec -m $M1 docker save --format oci-archive bb >app.tar");
    site.operator.expect_error("head -c 100000 app.tar | fleetctl image load", "expected a complete archive");
    site.operator.run(&script(
        "docs/builds.md",
        "fleetctl image load",
        &[("docker save app:1.0 -o app.tar", ""), ("load app.tar", "load -t app:1.0 app.tar")],
    ));
    let service = "command: httpd -f -h /www, init: true, deploy: {update_config: {monitor: 0s}}";
    let file = format!(
        "name: shop\nservices:\n  web: {{build: {{dockerfile_inline: \"FROM app:1.0\\nRUN echo built >/www/index.html\", context: empty}}, {service}}}
  loaded: {{image: 'app:1.0', {service}}}"
    );
    site.operator.write("compose.yaml", &file);
    site.operator.run(&format!("mkdir empty; fleetctl up; proactl backup save saved; proactl backup target set {SFTP} --ssh-key backup-key; proactl backup run"));
    let from_target =
        format!("proactl backup restore --cluster --from {SFTP} --ssh-key backup-key --no-backups");
    for (number, restore) in [(2, "proactl restore saved"), (3, from_target.as_str())] {
        site.replace_machines(number..=number, &format!("key{number}.txt"));
        site.machines[0].ask("docker rmi bb");
        site.operator.run(&format!("{restore} --yes --key-file key.txt"));
        site.operator.wait_for(
            "for name in web loaded; do fleetctl exec $name cat /www/index.html; done | xargs",
            &["built hello"],
        );
    }
    site.operator.expect("fleetctl image remove app:1.0; fleetctl restart loaded", "1/1 replicas");
}

#[test]
fn machines_serve_pulled_images_while_the_registry_is_down() {
    let Some(site) = Site::start_with(2, &format!("docker.insecure-registry={ADDRESS}")) else { return };
    let (registry, operator) = (Registry::start(), &site.operator);
    let file = format!(
        "name: shop\nservices:\n  web: {{image: '{ADDRESS}/web:$TAG', command: sleep 9999, init: true,
    deploy: {{update_config: {{monitor: 0s}}}}}}"
    );
    operator.write("compose.yaml", &file);
    for tag in ["1", "2"] {
        let name = format!("{ADDRESS}/web:{tag}");
        site.machines[0].ask(&format!("mkdir -p /tmp/e; echo {tag} >/tmp/e/tag; printf 'FROM bb\\nCOPY tag /' | docker build -qt {name} -f - /tmp/e; docker push {name}; docker rmi {name}"));
    }
    site.machines[1].ask("docker rmi bb");
    operator.run(
        "export TAG=1; fleetctl cordon 00000002; fleetctl up; TAG=2 fleetctl up; fleetctl uncordon 00000002",
    );
    drop(registry);
    operator.expect("fleetctl drain 00000001; fleetctl exec shop-web cat /tag", "2");
    operator.expect(
        "fleetctl rollback shop-web >/dev/null; echo tag=$(fleetctl exec shop-web cat /tag)",
        "tag=1",
    );
    operator.expect("fleetctl ps shop", "00000002");
}
