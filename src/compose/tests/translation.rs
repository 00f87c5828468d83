//! The translation to services.

use serde_json::json;

use super::{project, service};
use crate::schema::{self, Kind};

const OPTIONS: &str = "/spec/workload/container/options";
const SOURCE: &str = "/spec/workload/container/mounts/0/source";

#[test]
fn keys_become_fields_of_the_definition() {
    let pinned =
        |source: &str, read_only, owned| json!([{"source": source, "readOnly": read_only, "owned": owned}]);
    let file = |id, mode| json!({"content": "dg==", "permissions": {"uid": id, "gid": id, "mode": mode}});
    #[rustfmt::skip]
    let cases = [
        ("environment: {A: $$a}",              "/confidential/environment", json!({"A": "$a"})),
        ("healthcheck: {disable: true}",       "/confidential/healthCheck/test", json!(["NONE"])),
        ("healthcheck: {start_period: 10m}",   "/spec/update/timeoutMs", json!(840_000)),
        ("x-proa: {readiness: {test: a b}}",   "/confidential/readiness/test", json!(["CMD-SHELL", "a b"])),
        ("pre_stop: [{command: a 'b c', user: u, environment: [A=1]}]", "/confidential/preStop",
            json!([{"command": ["a", "b c"], "user": "u", "privileged": false, "workingDir": null, "environment": {"A": "1"}}])),
        ("deploy: {update_config: {delay: 1s}}", "/spec/update/onFailure", json!("rollback")),
        ("restart: on-failure:3",              "/spec/workload/container/restart/maxAttempts", json!(3)),
        ("deploy: {replicas: 2}",              "/spec/workload/container/restart/condition", json!("always")),
        ("healthcheck: {interval: 20s}\n\n  b: {image: b, depends_on: {web: {condition: service_healthy}}}", "/spec/update/monitorMs", json!(20_000)),
        ("healthcheck: {start_period: 1m}\n\n  b: {image: b, depends_on: {web: {condition: service_healthy}}}", "/spec/update/monitorMs", json!(5_000)),
        ("init: true\nulimits: {nofile: 9}",   OPTIONS, json!(["--init", "--ulimit=nofile=9:9"])),
        ("deploy: {resources: {limits: {cpus: '.5', memory: 1k}}}", OPTIONS, json!(["--cpus=0.5", "--memory=1024"])),
        ("network_mode: host\ndns: 10.0.0.1",  OPTIONS, json!(["--network=host", "--dns=10.0.0.1"])),
        ("init: true",                         "/spec/network/access", json!([])),
        ("x-proa: {access: link-local, store_prefixes: /a/}", "/spec/network/access", json!(["store", "link-local"])),
        ("x-proa: {access: store, store_quota: 2m}", "/spec/network/storeQuotaBytes", json!(2 << 20)),
        ("x-proa: {access: store, store_quota: 1k}\n\n  b: {image: b, network_mode: 'service:web', x-proa: {access: store, store_quota: 2k}}",
            "/spec/network/storeQuotaBytes", json!(2048)),
        ("network_mode: host",                 "/spec/placement/maxPerMachine", json!(1)),
        ("networks: [host]\n\nnetworks: {host: {external: true}}", OPTIONS, json!(["--network=host"])),
        ("ports: ['53:5353/udp', '[::]:53:5353/udp']", "/spec/network/ports", json!([{"published": 53, "target": 5353, "protocol": "udp"}])),
        ("hostname: WWW\n\n  b: {image: b, links: ['web:site']}", "/spec/network/networks/shop_default/names", json!(["shop_web", "site", "web", "www"])),
        ("\n\n  b: {image: b, depends_on: {web: {condition: service_completed_successfully}}}", "/spec/job", json!(true)),
        ("depends_on: {b: {condition: service_healthy}}\n\n  b: {image: b}", "/spec/dependsOn", json!({"shop-b": "ready"})),
        ("deploy: {placement: {constraints: [node.labels.Disk != hdd]}}", "/spec/placement/constraints",
            json!([{"attribute": {"metadata": "Disk"}, "values": ["hdd"], "negated": true}])),
        ("volumes: ['db:/a', 'db:/b:ro']\n\nvolumes: {db: }", "/spec/volumes", pinned("shop_db", false, true)),
        ("volumes: ['db:/a']\n\nvolumes: {db: {external: true}}", SOURCE, json!({"volume": {"name": "db", "create": null}})),
        ("volumes: ['db:/a']\n\nvolumes: {db: {name: '{{.Service.Name}}_{{ .Task.Slot }}'}}", "/spec/volumes", pinned("shop-web_{{.Task.Slot}}", false, true)),
        ("volumes: ['db:/a']\nx-proa: {stateful: false}\n\nvolumes: {db: {name: 'a{{.Task.Slot}}'}}", "/spec/volumes", pinned("a1", false, true)),
        ("volumes: ['db:/a']\nscale: 3\n\nvolumes: {db: {name: 'a{{.Task.Slot}}'}}", "/replicas", json!(3)),
        ("volumes: [/a]\nscale: 3\nx-proa: {stateful: true}", "/spec/volumes", pinned("shop_web_a", false, true)),
        ("x-proa: {stateful: true}",           "/spec/workload/container/options", json!(["--hostname=web-{{.Task.Slot}}"])),
        ("volumes: ['/usr/local/db:/a', '/usr/bin/docker:/b']", "/spec/volumes", pinned("/var/usr/local/db", false, false)),
        ("volumes: [/var/cache]",              "/spec/volumes", pinned("shop_web_var-cache", false, true)),
        ("volumes: [/cache]\nscale: 2",        OPTIONS, json!(["--volume=/cache"])),
        ("volumes: ['/srv//db/:/a']",          "/spec/volumes", pinned("/srv/db", false, false)),
        ("volumes: ['../../db:/a']",           "/spec/volumes", pinned("/var/lib/proa/stacks/shop/_parent/_parent/db", false, true)),
        ("volumes: ['/run/a:/a', '/srv:/b:ro']", "/spec/volumes", json!([])),
        ("volumes_from: ['b:ro']\n\n  b: {image: b, volumes: [/data]}", "/spec/volumes", pinned("shop_b_data", true, true)),
        ("volumes: ['./conf:/a:ro']\n\n  b: {image: b, volumes: ['./conf/sub:/a']}", "/spec/volumes", pinned("/var/lib/proa/stacks/shop/conf", true, true)),
        ("volumes: ['./conf:/a']",             SOURCE, json!({"host": {"path": "/var/lib/proa/stacks/shop/conf", "create": true, "seed": "a"}})),
        ("volumes: ['./conf:/a']",             "/confidential/files/a~1file", file(1000, 0o664)),
        ("volumes: ['./conf:/a:ro']",          "/confidential/files/a~1file", file(0, 0o644)),
        ("volumes: ['$PWD/conf/file:/a']",     SOURCE, json!({"shipped": "a"})),
        ("volumes: ['./conf/file:/a']",        "/spec/workload/container/mounts/0/options", json!(["ro"])),
        ("volumes: ['./conf/file:/a:rw']",     "/spec/volumes", pinned("/var/lib/proa/stacks/shop/_files/conf-file", false, true)),
        ("volumes: ['./conf/file:/a:rw']",     "/confidential/files/a~1file", file(1000, 0o664)),
        ("volumes: ['./conf/file:/a:ro']\n\n  b: {image: b, volumes: ['./conf/file:/b:rw']}", "/spec/volumes", pinned("/var/lib/proa/stacks/shop/_files/conf-file", true, true)),
        ("secrets: [s]\n\nsecrets: {s: {environment: SET}}", "/confidential/files/run-secrets-s", file(0, 0o444)),
        ("configs: [c]\n\nconfigs: {c: {file: conf/file}}", "/confidential/files/c", file(0, 0o444)),
        ("secrets: [s]\n\nsecrets: {s: {external: true, name: token}}", "/spec/secrets", json!(["token"])),
    ];
    for (keys, pointer, want) in cases {
        let (services, _) = service(keys).with("conf/file", "v").translate().unwrap();
        assert_eq!(services["shop-web"].pointer(pointer), Some(&want), "{keys}");
    }
}

#[test]
fn interpolated_passwords_stay_out_of_the_public_part_and_the_warnings() {
    let keys = "environment: [A=$SECRET, B=a$hunter2, 'C:$SECRET']\ncommand: $SECRET; a\nlabels: [a=$SECRET]\nhealthcheck: {test: $SECRET}\n\
        pre_stop: [{command: $SECRET}]\nx-proa: {readiness: {test: $SECRET}}";
    let (services, warnings) = service(keys).translate().unwrap();
    assert!(!services["shop-web"]["spec"].to_string().contains(super::SECRET));
    assert_eq!(warnings.lines().count(), 3, "{warnings}");
}

#[test]
fn a_stateful_service_is_replicated_and_updated_one_at_a_time() {
    let stateful = |deploy: &str| service(&format!("x-proa: {{stateful: true}}\ndeploy: {deploy}"));
    stateful("{mode: global}")
        .assert_refused("4: services.web.x-proa.stateful: a global service or a job cannot");
    let (_, warnings) = stateful("{update_config: {parallelism: 2}}").translate().unwrap();
    assert!(
        warnings.contains("5: services.web.deploy.update_config: parallelism has no effect"),
        "{warnings}"
    );
}

#[test]
fn a_sidecar_follows_its_owner_which_serves_its_routes() {
    let with = |owner: &str, sidecar: &str| service(&format!("{owner}\n\n  side: {{image: b, {sidecar}}}"));
    let follows = json!([{"attribute": "unit", "values": ["shop-web@*.service"], "negated": false}]);
    let shares = "network_mode: 'service:web'";
    let routed = format!("{shares}, expose: [81], x-proa: {{routes: [{{url: 'http://a.test'}}]}}");
    #[rustfmt::skip]
    let cases = [
        ("init: true",              shares, "/shop-side/spec/placement/constraints", follows.clone()),
        ("init: true",              shares, "/shop-side/spec/workload/container/options", json!(["--network=service:shop-web"])),
        ("init: true",              shares, "/shop-web/spec/update/stopFirst", json!(true)),
        ("init: true",              &routed, "/shop-web/spec/network/routes/0/port", json!(81)),
        ("init: true",              &routed, "/shop-side/spec/network", json!({"networks": {}})),
        ("init: true",              "network_mode: 'service:web', x-proa: {access: [cluster]}", "/shop-web/spec/network/access", json!(["cluster"])),
        ("scale: 3",                shares, "/shop-side/replicas", json!(3)),
        ("x-proa: {stateful: true}\nvolumes: [/a]", shares, "/shop-side/spec/placement/constraints", follows),
        ("deploy: {mode: global}",  shares, "/shop-side/spec/global", json!(true)),
        ("container_name: vpn",     "network_mode: 'container:vpn'", "/shop-side/spec/dependsOn", json!({"shop-web": "started"})),
        ("init: true",              "network_mode: 'service:web', volumes: [/a]", "/shop-web/spec/volumes/0/source", json!("shop_side_a")),
    ];
    for (owner, sidecar, pointer, want) in cases {
        let (services, _) = with(owner, sidecar).translate().unwrap();
        assert_eq!(services.pointer(pointer), Some(&want), "{owner} {sidecar}");
    }
    #[rustfmt::skip]
    let refusals = [
        ("init: true", "ports: [80]",    "side.ports: the network belongs to web; set it there"),
        ("init: true", "scale: 2",       "side.network_mode: web has fewer replicas"),
        ("scale: 2",   "volumes: [/a]",  "side.network_mode: web is replicated or stateful"),
        ("init: true", "x-proa: {routes: [{url: 'http://a.test'}]}", "http://a.test/ needs a port"),
    ];
    for (owner, sidecar, want) in refusals {
        with(owner, &format!("{shares}, {sidecar}")).assert_refused(want);
    }
}

#[test]
fn a_cluster_key_is_shipped_only_if_it_is_named() {
    let key = proa_key::ClusterKey::from_random([7; 16]).reveal();
    let shipped = |mount: &str| {
        let project = service(&format!("volumes: ['{mount}']")).with("prod/key.txt", &key);
        let (services, warnings) = project.translate().unwrap();
        let files = services["shop-web"]["confidential"]["files"].as_object().unwrap().clone();
        (files.values().any(|it| !it["content"].is_null()), warnings.contains("key.txt is not shipped"))
    };
    assert_eq!(
        ["./prod:/a", "./prod:/a:ro", "./prod/key.txt:/a:ro"].map(shipped),
        [(false, true), (false, true), (true, false)]
    );
}

#[test]
fn a_published_port_bypasses_a_guarded_route_only_with_an_address() {
    let with = |port: &str, options: &str| {
        service(&format!("ports: ['{port}']\nx-proa: {{routes: [{{url: a.test, port: 80{options}}}]}}"))
    };
    let guard = ", allow: 10.0.0.0/8";
    with("8080:80", guard)
        .assert_refused("4: services.web.ports: the port would bypass the access control of https://a.test");
    with("80", guard).assert_refused("'0.0.0.0::80'");
    for (port, options) in
        [("0.0.0.0:8080:80", guard), ("8080:80/udp", guard), ("2222:22", guard), ("8080:80", "")]
    {
        assert!(with(port, options).translate().is_ok(), "{port}{options}");
    }
}

#[test]
fn replicas_share_a_writable_volume_only_on_request_and_never_that_of_a_database() {
    #[rustfmt::skip]
    let rows = [
        ("scale: 1",                                         "/srv",                     Some(1), false, false),
        ("scale: 2",                                         "/srv",                     Some(2), true,  false),
        ("deploy: {update_config: {order: start-first}}",    "/srv",                     None,    true,  false),
        ("scale: 2",                                         "/var/lib/postgresql/data", Some(1), false, true),
        ("deploy: {update_config: {order: start-first}}",    "/var/lib/mysql",           None,    false, true),
    ];
    for (keys, target, replicas, is_shared, warns) in rows {
        let (services, warnings) =
            service(&format!("{keys}\nvolumes: ['/srv:{target}']")).translate().unwrap();
        let web = &services["shop-web"];
        let got =
            (web["replicas"].as_u64(), web["spec"]["sharesVolumes"] == true, warnings.contains("no effect"));
        assert_eq!(got, (replicas, is_shared, warns), "{keys} {target}: {warnings}");
    }
}

#[test]
fn a_zone_applies_to_both_schedules_and_a_time_limit_only_to_jobs() {
    let keys = "x-proa: {schedule: '@daily', auto_update: '0 4 * * *', timezone: Asia/Tokyo, timeout: 90s}";
    let web = &service(keys).translate().unwrap().0["shop-web"];
    assert_eq!(web["autoUpdate"], "CRON_TZ=Asia/Tokyo 0 4 * * *");
    assert!(
        ["CRON_TZ=Asia/Tokyo @daily", "90000"].iter().all(|it| web["spec"].to_string().contains(it)),
        "{web}"
    );
    for (keys, want) in [
        ("x-proa: {timeout: 1m}", "only a job has a time limit"),
        ("x-proa: {auto_update: often}", "invalid schedule"),
        ("pull_policy: never\nx-proa: {auto_update: '@daily'}", "pulled from a registry"),
    ] {
        assert!(service(keys).translate().is_err_and(|it| it.contains(want)), "{keys}");
    }
}

#[test]
fn an_nfs_volume_pins_nothing_and_is_named_after_its_export() {
    let project = |keys: &str, export: &str| {
        service(&format!(
            "{keys}volumes: ['db:/db']\n\nvolumes: {{db: {{driver_opts: {{type: nfs, {export}}}}}}}"
        ))
    };
    let (shared, warnings) = project("scale: 3\n", "device: ':/a', o: addr=nas").translate().unwrap();
    let (single, _) = project("", "device: 'nas:/b'").translate().unwrap();
    let (shared, single) = (&shared["shop-web"], &single["shop-web"]);
    assert_eq!(
        (&shared["replicas"], &shared["spec"]["volumes"], warnings.as_str()),
        (&json!(3), &json!([]), "")
    );
    assert_eq!([shared, single].map(|it| it["spec"]["update"]["stopFirst"] == true), [false, true]);
    let [first, second] = [shared, single].map(|it| &it.pointer(SOURCE).unwrap()["volume"]);
    assert_ne!(first["name"], second["name"]);
    project("", "device: ':/a'").assert_refused("volume db: expected the NFS export");
}

#[test]
fn the_only_writer_of_an_nfs_volume_never_runs_twice() {
    #[rustfmt::skip]
    let cases = [
        ("volumes: ['db:/db']",                                                 true),
        ("volumes: ['slot:/db']\nscale: 3",                                     true),
        ("volumes: ['db:/db']\nscale: 3",                                       false),
        ("volumes: ['db:/db:ro']",                                              false),
        ("volumes: ['db:/db', /pinned]",                                        false),
        ("volumes: ['db:/db']\ndeploy: {mode: global}",                         false),
        ("volumes: ['db:/db']\ndeploy: {update_config: {order: start-first}}",  false),
        ("volumes: ['db:/db']\nx-proa: {at_most_once: false}",                  false),
    ];
    let volumes = "volumes: {db: {driver_opts: {type: nfs, device: 'nas:/a'}}, \
                   slot: {name: 'db-{{.Task.Slot}}', driver_opts: {type: nfs, device: 'nas:/{{.Task.Slot}}'}}}";
    for (keys, want) in cases {
        let (services, _) = service(&format!("{keys}\n\n{volumes}")).translate().unwrap();
        assert_eq!(services["shop-web"]["spec"]["atMostOnce"] == true, want, "{keys}");
    }
}

#[test]
fn a_remote_volume_is_never_created_empty() {
    for volume in ["driver: glusterfs", "driver_opts: {type: cifs, o: password=$SECRET}"] {
        let keys = format!("volumes: ['db:/db']\n\nvolumes: {{db: {{{volume}}}}}");
        let (services, warnings) = service(&keys).translate().unwrap();
        assert_eq!(
            services["shop-web"].pointer(SOURCE),
            Some(&json!({"volume": {"name": "shop_db", "create": null}}))
        );
        assert!(warnings.contains("create the local volume shop_db"), "{warnings}");
    }
}

#[test]
fn unsupported_keys_are_refused_with_line_and_reason() {
    project("services:\n  web:\n    build: {ssh: [default]}")
        .assert_refused(":3: services.web.build.ssh: the SSH agent is not forwarded");
    project("services: {web: {image: 'a:$EMPTY'}}").assert_refused("invalid image reference");
    #[rustfmt::skip]
    let cases = [
        ("pid: container:a",                  "4: services.web.pid: sharing another container's namespace"),
        ("network_mode: container:a",         "4: services.web.network_mode: expected a service of this project"),
        ("x-proa: {access: store, store_quota: 0}", "4: services.web.x-proa.store_quota: expected a positive size"),
        ("x-proa: {store_prefixes: [/a]}",    "4: services.web.x-proa.store_prefixes: invalid prefix \"/a\""),
        ("x-proa: {store_prefixes: /a/}\nnetwork_mode: host", "4: services.web.x-proa.store_prefixes: the store recognizes"),
        ("x-proa: {routes: [{url: 'http://a', allow: 10.0.0.5/8}]}", "4: services.web.x-proa.routes: 10.0.0.5/8 has host bits"),
        ("x-proa.access: [store]", "4: services.web.x-proa.access: expected the key access below x-proa"),
        ("deploy: {x-proa: {stateful: true}}", "4: services.web.deploy.x-proa: expected directly in a service"),
        ("x-proa: {routes: [{url: a.test/b, redirect: 'https://a.test'}]}", "4: services.web.x-proa.routes: https://a.test/b redirects to itself"),
        (r"volumes: ['C:\data:/data']",       "4: services.web.volumes: the source is a Windows path"),
        ("x-proa: {readiness: {test: [a]}}",  "4: services.web.x-proa.readiness: expected test: a command line"),
        ("post_start: [{user: root}]",        "4: services.web.post_start: expected a command"),
        ("pre_stop: [{command: a, working_dir: b}]", "4: services.web.pre_stop.working_dir: expected an absolute path"),
        ("ports: [1/sctp]",                   "4: services.web.ports: expected the protocol tcp or udp"),
        ("secrets: [s]\n\nsecrets: {s: {file: no}}", "4: services.web.secrets: cannot read /src/shop/no"),
        ("secrets: [s]\n\nsecrets: {s: {environment: $SECRET}}", "4: services.web.secrets: secrets.s.environment does not"),
        ("\n\nnetworks: {default: {driver: macvlan}}", "5: networks.default.driver: expected bridge or overlay"),
    ];
    for (keys, want) in cases {
        service(keys).assert_refused(&format!("compose.yaml:{want}"));
    }
}

/// For each leaf of the schema, a value that sets only that leaf and the keys that are required next to it.
fn samples(kind: &Kind) -> Vec<String> {
    match kind.base() {
        Kind::Object(_) => {
            let required = kind.fields().filter(|(_, kind)| matches!(kind, Kind::Required(_)));
            let required: Vec<_> =
                required.map(|(key, kind)| format!("{key}: {}", samples(kind)[0])).collect();
            let required = &required.join(", ");
            let entries = |(key, kind)| {
                samples(kind).into_iter().map(move |it| format!("{{<<: {{{required}}}, {key}: {it}}}"))
            };
            kind.fields().flat_map(entries).collect()
        }
        Kind::List(_) | Kind::Keyed(..) | Kind::Command => {
            samples(kind.element()).iter().map(|it| format!("[{it}]")).collect()
        }
        Kind::Named(element) => samples(element).iter().map(|it| format!("{{default: {it}}}")).collect(),
        Kind::OneOf(choices) => vec![choices[choices.len() - 1].to_owned()],
        Kind::Bool => vec!["true".to_owned()],
        Kind::Duration => vec!["7s".to_owned()],
        _ => vec!["'7'".to_owned()],
    }
}

#[test]
fn no_service_key_is_silently_ignored() {
    let plain = service("").translate();
    for (key, kind) in schema::SERVICE.fields() {
        for value in samples(kind) {
            let outcome = service(&format!("{key}: {value}")).translate();
            assert_ne!(outcome, plain, "{key}: {value}");
            assert!(!outcome.is_err_and(|error| error.contains("invalid YAML")), "{key}: {value}");
        }
    }
}

#[test]
fn every_service_key_is_in_the_manual() {
    let manual = include_str!("../../../docs/compose.md");
    for (key, _) in schema::SERVICE.fields() {
        assert!(manual.contains(&format!("`{key}`")), "{key}");
    }
}
