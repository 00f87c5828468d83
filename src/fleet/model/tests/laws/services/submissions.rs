//! The checks of `fleetctl up`, and unit files as services.

use proa_fleet_model::requirements::Requirements;
use proa_fleet_model::service::from_unit;
use proa_fleet_model::service::login::{self, Registry};
use proa_fleet_model::service::network::{Protocol, PublishedPort};
use proa_fleet_model::service::spec::{Condition, Definition};
use proa_fleet_model::service::submit::Options;
use proa_fleet_model::unit_file::UnitFile;

use super::simulation::{Simulation, database, named, service, web};
use crate::store::name;

fn publishing(published: u16) -> Definition {
    let port = PublishedPort { published, target: 80, protocol: Protocol::Tcp, address: None, local: false };
    service("a", 1, |spec| spec.network.ports = vec![port])
}

fn from_text(text: &str) -> Result<Definition, String> {
    Ok(from_unit::stack(&name("s"), &UnitFile::parse(text).unwrap())?.services[&named("s")].clone())
}

#[test]
fn an_unchanged_stack_writes_nothing_and_keeps_its_dynamic_ports() {
    let mut world = Simulation::new(1);
    let stack = [("s-a", publishing(0)), ("s-b", publishing(30_000)), database("db")];
    world.deploy(&stack);
    let before = world.store.revision();
    world.deploy(&stack);
    assert_eq!((world.store.revision(), world.status("s-a").ports[0].published), (before, 30_001));
}

#[test]
fn a_refused_stack_changes_nothing() {
    let mut world = Simulation::new(1);
    world.deploy(&[("t-web", publishing(80))]);
    let before = world.store.revision();
    #[rustfmt::skip]
    let cases = [
        (publishing(80),                                                "port 80 is already published by t-web"),
        (publishing(22),                                                "port 22 is used by the machines"),
        (publishing(2379),                                              "port 2379 is used by the machines"),
        (publishing(2387),                                              "port 2387 is used by the machines"),
        (web("a", 2001).1,                                              "at most 2000 are allowed"),
        (Definition { replicas: Some(2), ..database("db").1 },          "it writes to the volume s_data"),
        (service("a", 1, |it| it.secrets = [named("token")].into()),    "the secret token does not exist"),
        (service("a", 1, |it| it.depends_on = [(named("s-z"), Condition::Ready)].into()), "form a cycle"),
    ];
    for (definition, want) in cases {
        let error = world.submit(&[web("a", 1), ("s-z", definition)], Options::default()).unwrap_err();
        assert!(error.message.contains(want), "{error}");
    }
    assert_eq!(world.store.revision(), before);
}

#[test]
fn a_stack_can_exceed_one_transaction() {
    let mut world = Simulation::new(3);
    let names: Vec<String> = (0..100).map(|number| format!("s-{number}")).collect();
    world.deploy(&names.iter().map(|name| (name.as_str(), web("a", 1).1)).collect::<Vec<_>>());
    assert_eq!(world.machines.values().map(|units| units.len()).collect::<Vec<_>>(), [34, 33, 33]);
}

#[test]
fn the_data_of_a_unit_file_pins_a_service_and_a_plain_unit() {
    #[rustfmt::skip]
    let cases = [
        ("[Service]\nExecStart=/usr/bin/docker run -v data:/d -v /etc/a:/a:ro db",     "data"),
        ("[Service]\nExecStart=/bin/sh -c 'docker run --volume=\"/srv/%p:/d\" db'",    "/srv/s"),
        ("[Service]\nExecStart=podman run --mount type=volume,src=data,dst=/d db",     "data"),
        ("[Service]\nExecStart=/usr/bin/docker run -v /var/run/docker.sock:/s proxy",  ""),
        ("[Service]\nExecStart=/bin/server -v a:b\nStateDirectory=server",             "/var/lib/server"),
        ("[Container]\nImage=db\nVolume=data:/d:Z\nVolume=%t/fleet/secrets/%n:/s",     "data"),
    ];
    for (text, want) in cases {
        let sources: Vec<String> =
            from_text(text).unwrap().spec.volumes.into_iter().map(|it| it.source).collect();
        assert_eq!(sources.join(" "), want, "{text}");
        let file = |option: &str| UnitFile::parse(&format!("{text}\n[X-Fleet]\n{option}")).unwrap();
        let is_pinned = |option| Requirements::of(&name("s"), &file(option)).unwrap().pin;
        assert_eq!(["", "MachineOf=a.service"].map(is_pinned), [!want.is_empty(); 2], "{text}");
        for option in ["Pin=false", "Global=true", "MachineID=0123abcd"] {
            assert!(!is_pinned(option), "{text} {option}");
        }
    }
}

#[test]
fn a_unit_requires_the_disks_that_its_containers_mount() {
    #[rustfmt::skip]
    let cases = [
        ("-v /srv/db:/db --mount type=bind,src=/mnt/%i,dst=/a,ro", "/mnt/%i /srv/db /var/srv/db"),
        ("-v data:/db -v /var/run/docker.sock:/s -v /srv/$NAME:/a", ""),
    ];
    for (flags, want) in cases {
        let text = format!("[Unit]\nDescription=db\n[Service]\nExecStart=/usr/bin/docker run {flags} db");
        let file = UnitFile::parse(&text).unwrap();
        let installed = proa_fleet_model::service::unit_usage::render_with_disks(&file);
        let parsed = UnitFile::parse(&installed).unwrap();
        assert_eq!(Vec::from_iter(parsed.values("Unit", "RequiresMountsFor")).join(" "), want);
        // Otherwise the agent would replace it for ever.
        assert_eq!(proa_fleet_model::quadlet::origin(&installed), Some(file.hash()), "{flags}");
    }
}

#[test]
fn a_unit_file_that_cannot_be_a_service_is_refused() {
    for (line, want) in [
        ("[X-Fleet]\nReplicas=many", "Replicas=many: expected a whole number"),
        ("[X-Fleet]\nReserveMemory=1X", "ReserveMemory=1X: expected a size"),
        ("[X-Fleet]\nPin=ture", "Pin=ture: expected true or false"),
        ("[X-Fleet]\nSecret=../key", "Secret: invalid name"),
        ("[X-Fleet]\nMachineOf=db@%i.service", "MachineOf=db@%i.service is not supported"),
        ("Volume=data-%i:/d", "the volume data-%i would be empty after every update"),
    ] {
        let error = from_text(&format!("[Container]\nImage=a\n{line}")).unwrap_err();
        assert!(error.starts_with(want), "{error}");
    }
}

#[test]
fn a_plain_unit_with_conflicts_rolls_with_one_replica_per_machine() {
    let text = |version| {
        format!("[Service]\nExecStart=/bin/v{version}\n[X-Fleet]\nReplicas=2\nConflicts=s@*.service")
    };
    let mut world = Simulation::new(2);
    world.deploy(&[("s", from_text(&text(1)).unwrap())]);
    world.up(&[("s", from_text(&text(2)).unwrap())]);
    world.settle_checking(|it| {
        assert!(["1:unit", "2:unit", "1:unit 2:unit"].contains(&it.healthy().as_str()))
    });
    assert_eq!(world.store.places(), "s@3@1 s@4@2");
}

#[test]
fn a_registry_is_named_as_for_docker_login() {
    assert_eq!("https://index.docker.io/v1/".parse(), Ok(Registry::default()));
    assert!(["", "a//b", "a/../b", "a b"].iter().all(|text| text.parse::<Registry>().is_err()));
    let registry: Registry = "Example.com:5000".parse().unwrap();
    assert_eq!(
        registry.credentials(None, "a", b"b\r\n").unwrap(),
        br#"{"example.com:5000":{"auth":"YTpi"}}"#
    );
}

#[test]
fn a_projects_login_precedes_a_paths_and_that_a_hosts() {
    let logins = [("r", None), ("r/a", None), ("q/b", None), ("r", Some(named("shop")))];
    let registries = logins.map(|(address, project)| (address.parse::<Registry>().unwrap(), project));
    let secrets = registries.each_ref().map(|(it, project)| it.secret(project.as_ref()).unwrap());
    assert_eq!(secrets.each_ref().map(login::is_scoped), [false, true, true, true]);
    assert_eq!(secrets.each_ref().map(|it| login::is_of(it, &named("shop"))), [false, false, false, true]);
    let values =
        registries.map(|(it, project)| it.credentials(project.as_ref(), "user", b"password").unwrap());
    let files = login::Files::of(values.iter().map(Vec::as_slice));
    let addresses = |auths: &login::Auths| Vec::from_iter(auths.keys().cloned()).join(" ");
    assert_eq!(
        [&files.hosts, &files.scoped[login::CLUSTER], &files.scoped["shop"]].map(addresses),
        ["r", "q/b r/a", "q/b r"]
    );
}
