//! Releases of a whole project, their rollbacks, and automatic updates.

use proa_test_support::namespaces::run;
use proa_test_support::page::script;
use proa_test_support::registry::{ADDRESS, PASSWORD, Registry, USER};
use proa_test_support::userland::Cluster;
use proa_test_support::{debian_image::Image, paths::in_repository, place::Place, released, traffic};

use crate::backups::BASE;
use crate::backups::servers::{SFTP, start_sftp};
use crate::services::expect;
use crate::site::Site;

const PAGE: &str = "docs/releases.md";
const EXAMPLE: &str = "docs/examples/files";
/// Debian's PostgreSQL in place of the official image.
const OVERRIDE: &str = r#"
services:
  db:
    image: packages
    user: postgres
    environment: {PATH: "/pg:/usr/bin", PGDATA: /var/lib/postgresql/data}
    volumes: !override ["data:/var/lib/postgresql"]
    command:
      - sh
      - -ec
      - initdb -A scram-sha-256 --pwfile $$POSTGRES_PASSWORD_FILE; echo 'host all all all scram-sha-256' >>$$PGDATA/pg_hba.conf;
        exec postgres -h '*' -k /tmp
  web: {deploy: {update_config: {monitor: 1s}}}
"#;
const COMMIT: &str = "git add -A; git -c user.name=test -c user.email=test@example.com commit -qm edit";

#[test]
fn the_example_is_deployed_broken_and_rolled_back_without_a_failed_request() {
    let containerfile = std::fs::read_to_string(format!("{EXAMPLE}/Containerfile")).unwrap();
    let image = Image::of(&format!("{} postgresql-17", containerfile.split('"').nth(1).unwrap()));
    let Some(site) = Site::start_for_builds(1, "") else { return };
    image.import(&site.machines[0], "packages");
    let (operator, web) = (&site.operator, "10.99.0.1:8000");
    operator.run(&format!(
        "cp -r '{}' files; cd files; sed -i '/apt-get/d; s/^FROM .*/FROM packages/' Containerfile; echo .git >.dockerignore
         git init -q; git remote add origin https://ci:t0ken@example.com/team/files.git",
        in_repository(EXAMPLE).display()
    ));
    operator.write("files/compose.override.yaml", OVERRIDE);
    let inside = |text: &str| format!("cd files; {text}");
    let first = operator.run(&inside(&format!("{COMMIT}; {}", script(PAGE, "head -c 24", &[]))));
    assert!(
        first.contains("Project files on cluster test") && first.contains("Release 1 of files is deployed"),
        "{first}"
    );
    operator.run(&format!("printf abc | curl -fsT - {web}/a.txt; fleetctl start files-expire"));
    operator.wait_for(&format!("curl -fs {web}"), &["Files\na.txt ba7816bf"]);

    let titles = "for it in web worker; do fleetctl exec $it grep ^TITLE app.py; done; fleetctl run expire grep ^TITLE app.py";
    let assert_title = |want: &str| {
        assert_eq!(operator.run(&inside(titles)).matches(&format!("= \"{want}\"")).count(), 3);
        assert!(traffic::get(web).unwrap().starts_with(&format!("{want}\na.txt")));
    };
    let edit = |expression: &str| inside(&format!("sed -i '{expression}' app.py; {COMMIT}; fleetctl up -d"));
    traffic::without_failures("a release and a broken one", &[web], || {
        operator.expect(&edit("s/\"Files\"/\"Second\"/"), "Release 2 of files is deployed");
        let (is_deployed, output) =
            operator.attempt(&edit("s/\"Second\"/\"Third\"/; s/time.sleep(1)/os._exit(1)/"));
        let wanted = [
            "the job files-migrate has already run",
            "in files-worker, and all services are back at release 2",
        ];
        assert!(!is_deployed && wanted.iter().all(|it| output.contains(it)), "{output}");
    });
    assert_title("Second");
    operator.expect_error(&inside("fleetctl rollback"), "release 2 is back already");
    traffic::without_failures("a rollback", &[web], || {
        operator.expect("fleetctl rollback --to 1 files", "Release 4 of files is deployed");
    });
    assert_eq!(traffic::get(&format!("{web}/a.txt")).unwrap(), "abc");
    assert!(traffic::get(web).unwrap().starts_with("Files\n"));
    let (output, revision) = (
        operator.run(&inside(&script(PAGE, "fleetctl history", &[]))),
        operator.run(&inside("git rev-parse HEAD~")),
    );
    for want in [
        "rolled-back",
        "rollback to 1",
        "example.com/team/files\n",
        revision.trim(),
        "Release 5 of files is deployed",
    ] {
        assert!(output.contains(want) && !output.contains("t0ken"), "no {want} in {output}");
    }
    assert_title("Second");
    operator.wait_for("proactl audit | grep 'files 3'", &["begin release", "end release", "rolled-back"]);

    // A shallow clone is the same project. Another repository and another environment are not.
    let clone = "git clone -q --depth 1 file://$PWD/files ci; cd ci; git remote set-url origin git@example.com:team/files";
    assert!(!operator.run(&format!("{clone}; fleetctl up --no-deps db")).contains("Continue"));
    operator.expect_error(
        "cd ci; touch staging.env; fleetctl up --env-file staging.env",
        "now has the files for staging",
    );
    operator.expect_error(
        "cd ci; git remote set-url origin git@example.com:other/files; fleetctl up",
        "pass --yes",
    );
    operator.expect_error("cd ci; fleetctl run expire true", "pass --yes");
    operator.expect_error("cd ci; fleetctl down", "pass --yes");
    operator.expect_error("cd ci; fleetctl --context production up", "unknown context");
}

#[test]
fn a_good_push_is_deployed_unattended_and_a_bad_one_raises_one_alert() {
    let Some(site) = Site::start(1) else { return };
    let (_registry, _server) = (Registry::start_with_password(), start_sftp(&site));
    let (webhook, operator, machine) = (super::alerts::subscribe(&site), &site.operator, &site.machines[0]);
    machine.write(
        "/etc/containers/registries.conf.d/test.conf",
        format!("[[registry]]\nlocation = '{ADDRESS}'\ninsecure = true\n"),
    );
    let (image, web) = (format!("{ADDRESS}/team/web:1"), "10.99.0.1:8080");
    let push = |page: &str, command: &str| {
        machine.write("/push/Dockerfile", format!("FROM bb\nCOPY index.html /www/\nCMD {command}\n"));
        machine.write("/push/index.html", format!("{page}\n"));
        machine.ask(&format!("podman build -qt pushed /push && podman push -q --creds {USER}:{PASSWORD} pushed {image} && podman rmi pushed"));
    };
    push("one", "exec httpd -f -h /www");
    let login = |password: &str, project: &str| {
        format!("echo {password} | fleetctl {project} login -u {USER} --password-stdin {ADDRESS}/team")
    };
    operator.expect_error(&login("wrong", ""), "has rejected this user name and password");
    assert!(!operator.run(&login(PASSWORD, "-p shop")).contains("WARNING"));
    operator.write(
        "compose.yaml",
        &format!(
            "name: shop
services:
  web:
    image: {image}
    init: true
    ports: ['8080:80']
    volumes: ['data:/data']
    deploy: {{update_config: {{order: start-first, monitor: 2s}}}}
    x-proa: {{auto_update: '${{WHEN:-@yearly}}', timezone: Asia/Tokyo}}
volumes: {{data: }}"
        ),
    );
    operator.expect_error(
        "sed s/8080/8081/ compose.yaml | fleetctl -p other up - || { fleetctl down -y other; false; }",
        "could not pull its image",
    );
    operator.run(&format!(
        "fleetctl up; proactl backup target set {SFTP} --ssh-key backup-key; proactl backup run"
    ));
    assert_eq!(operator.run("fleetctl outdated --no-legend"), "");
    // The machine has the image now, but this project still has no login.
    let other = |flags: &str| {
        format!("echo 'services: {{web: {{image: {image}, init: true}}}}' | fleetctl -p other up {flags} -")
    };
    operator.expect_error(&other("--pull"), "could not pull its image");
    operator.expect(
        &format!("fleetctl down other; {}; fleetctl down other", other("")),
        "runs the copy that a machine had",
    );
    push("two", "exec httpd -f -h /www");
    operator.expect("fleetctl outdated", "automatic");

    traffic::without_failures("automatic updates", &[web], || {
        operator.run("fleetctl exec web sh -c 'echo new >/data/row'; WHEN='* * * * *' fleetctl up");
        operator.wait_for("fleetctl history | grep 'automatic update'", &["current"]);
        assert_eq!(traffic::get(web).unwrap(), "two\n");
        operator.expect(
            "proactl logs -u proad-worker | grep -B99 'begin release' | grep -c 'Saved shop_data'",
            "1",
        );
        webhook.expect(&["firing failed-release shop"], || push("three", "exit 1"));
    });
    assert_eq!(traffic::get(web).unwrap(), "two\n");
    operator.expect("fleetctl outdated", "rejected");
    // The alert was held for a minute, so another check has passed.
    assert_eq!(operator.run("fleetctl history | grep -c 'automatic update'").trim(), "2");
    assert_eq!(webhook.problems(), ["firing test", "firing failed-release shop"]);
}

#[test]
fn a_project_of_the_last_release_keeps_its_replicas_and_can_be_rolled_back() {
    let Some(image) = released::in_namespaces(released::LATEST) else { return };
    let place = Place::new(2);
    let binary = place.path("machine1/proa");
    run(&format!(
        "mkdir -p '{}'; ln -s '{}/init' '{}'",
        place.path("machine1").display(),
        image.path().display(),
        binary.display()
    ));
    let mut cluster = Cluster::start_in(place, 1, "");
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    let service = format!("{{{BASE}, command: sleep 9999, environment: {{N: '${{N}}'}}, secrets: [token]}}");
    machine.write(
        "/shop/compose.yaml",
        format!("services: {{web: {service}, worker: {service}}}\nsecrets: {{token: {{file: token}}}}"),
    );
    let deploy = "proa --version; echo old >/shop/token; N=1 fleetctl up /shop && echo new >/shop/token && N=2 fleetctl up /shop";
    expect(machine, deploy, 0, &[released::LATEST_VERSION]);
    let replicas = "fleetctl list-units --no-legend --fields unit,hash,sub | grep running | sort | xargs | grep 'web.*worker'";
    let before = machine.ask(replicas);

    cluster.machines[0].power_cut();
    std::fs::remove_file(binary).unwrap();
    cluster.machines[0].boot(&cluster.place.network);
    cluster.wait_until_ready();
    let machine = &cluster.machines[0];
    assert_eq!(machine.wait_for(replicas), before);
    expect(machine, "fleetctl history shop", 0, &["found running"]);
    expect(machine, "fleetctl rollback shop", 0, &["Release 3 of shop is deployed"]);
    let values =
        "for it in web worker; do fleetctl exec shop-$it sh -c 'echo $N $(cat /run/secrets/token)'; done";
    assert_eq!(machine.ask(values), "1 new\n1 new\n");
}
