//! Deploys a collection of Compose projects, one after another, on a machine with systemd and podman.
//!
//! No real image runs. An override file gives each service a stand-in image, with an entrypoint and a
//! health check command that exist in it, and no `monitor` period. A service that has only `build` is built, from a
//! stand-in for its missing Dockerfile. All other keys stay as written.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Output;
use std::time::Instant;

use proa_test_support::compose::{json, projects, run_in};
use proa_test_support::etcd::proa;
use proa_test_support::place::{Place, said};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::registry::{ADDRESS, Registry};
use proa_test_support::userland::{Cluster, Machine};
use serde_json::{Value, json};

const TIMEOUT_S: u32 = 300;
/// Listens on the ports in its first argument until it receives any common stop signal.
const SERVE: &str = "#!/stand-in/busybox sh
trap 'exit 0' TERM INT QUIT HUP USR1 WINCH
for port in $1; do /stand-in/busybox nc -ll -p $port -e /stand-in/busybox true & done
/stand-in/busybox sleep 86400 &
wait
";

fn values(collection: &Value) -> impl Iterator<Item = &Value> {
    let fields = collection.as_object().into_iter().flat_map(|object| object.values());
    fields.chain(collection.as_array().into_iter().flatten())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// A machine that has the valid projects in `/var/stacks`, its registry, and their names.
fn start() -> Option<(Cluster, Registry, Vec<String>)> {
    if !(has_image() && as_root_in_namespaces()) {
        return None;
    }
    let place = Place::new(2);
    let copies = place.path("machine1/files/var/stacks");
    std::fs::create_dir_all(&copies).unwrap();
    let (mut names, mut services) = (Vec::new(), Vec::new());
    for project in projects() {
        let name = project.file_name().unwrap().to_str().unwrap().to_owned();
        match json(&run_in(&project, &proa(), "fleetctl config --json")) {
            Ok(model) => {
                assert!(
                    std::process::Command::new("cp")
                        .arg("-r")
                        .args([&project, &copies])
                        .status()
                        .unwrap()
                        .success()
                );
                services.extend(values(&model["services"]).cloned());
                names.push(name);
            }

            Err(cause) => print!("{name}: not counted: {cause}"),
        }
    }
    let cluster = Cluster::start_in(place, 1, &format!("fleet.metadata={}", metadata(&services)));
    let (machine, registry) = (&cluster.machines[0], Registry::start());
    push_stand_in(machine, &services);
    // Real machines have this device, but namespace machines must not reach the host's kernel log.
    machine.ask("touch /dev/kmsg && mount --bind /dev/null /dev/kmsg");
    Some((cluster, registry, names))
}

#[test]
#[ignore = "takes up to a minute per project; run by make stacks"]
fn compose_projects_come_up_and_go_down() {
    let Some((cluster, _registry, names)) = start() else { return };
    let (machine, mut failed) = (&cluster.machines[0], Vec::new());
    for name in &names {
        let start = Instant::now();
        match deploy(machine, name) {
            Ok(()) => println!("{name}: ok ({:.0?})", start.elapsed()),
            Err(cause) => {
                println!("{name}: FAILED\n    {}", cause.replace('\n', "\n    "));
                failed.push(name.as_str());
            }
        }
    }
    println!("{} of {} projects came up", names.len() - failed.len(), names.len());
    assert!(!names.is_empty() && failed.len() * 10 <= names.len(), "failed: {}", failed.join(","));
}

/// Compares the cluster's verdicts in dry runs. The deployer gets the grants that its refusal names.
#[test]
#[ignore = "run by make stacks"]
fn a_deployer_is_refused_only_for_keys_that_are_named() {
    let Some((cluster, _registry, names)) = start() else { return };
    let (machine, mut counts) = (&cluster.machines[0], BTreeMap::<String, usize>::new());
    let credential = machine.wait_for("proactl identity issue ci --role deployer --project '*' --ci");
    for name in &names {
        let up = |variable: &str| {
            let output = machine.run(&format!(
                "cd /var/stacks/{name} && {variable} fleetctl up --dry-run . /tmp/stand-ins.yaml"
            ));
            if output.status.success() { Ok(()) } else { Err(said(&output)) }
        };
        if prepare(machine, name).is_err() || up("").is_err() {
            println!("{name}: not counted: an operator cannot deploy it");
            continue;
        }
        let as_deployer = || up(&format!("PROA_CREDENTIAL={}", credential.trim()));
        let granted = as_deployer().map(|()| "deployed without grants").or_else(|refusal| {
            let command = refusal.lines().find_map(|it| it.strip_prefix("an operator can grant that with: "));
            machine.ask(command.ok_or(refusal.clone())?);
            as_deployer().map(|()| "deployed with grants")
        });
        let outcomes = granted.map(|it| BTreeSet::from([it.to_owned()])).unwrap_or_else(|refusal| {
            let lines = Vec::from_iter(refusal.lines().filter(|it| it.starts_with("service ")));
            assert!(!lines.is_empty() && refusal.contains("no grant allows"), "{name}: {refusal}");
            println!("{name}: refused\n    {}", lines.join("\n    "));
            let keys = lines.iter().map(|it| format!("refused for {}", it.split(": ").nth(1).unwrap()));
            keys.chain(["refused".to_owned()]).collect()
        });
        outcomes.into_iter().for_each(|it| *counts.entry(it).or_default() += 1);
    }
    println!("{counts:#?}");
    assert!(counts.keys().any(|it| it.starts_with("deployed")));
}

/// The fleet metadata that satisfies the services' label constraints.
fn metadata(services: &[Value]) -> String {
    let constraints =
        services.iter().flat_map(|service| values(&service["deploy"]["placement"]["constraints"]));
    let labels = constraints.filter_map(|it| text(it).strip_prefix("node.labels.")?.split_once("=="));
    let labels: BTreeSet<_> = labels.map(|(key, value)| format!("{}={}", key.trim(), value.trim())).collect();
    Vec::from_iter(labels).join(",")
}

/// Pushes an image that has every user and group that the services name, and the usual commands for their hooks.
fn push_stand_in(machine: &Machine, services: &[Value]) {
    let accounts =
        services.iter().flat_map(|it| text(&it["user"]).split(':').chain(values(&it["group_add"]).map(text)));
    let accounts: BTreeSet<_> =
        accounts.filter(|name| name.starts_with(char::is_alphabetic) && *name != "root").collect();
    let entries = || [("root", 0)].into_iter().chain(accounts.iter().copied().zip(1000..));
    machine.write(
        "/tmp/image/etc/passwd",
        entries().map(|(name, id)| format!("{name}:x:{id}:{id}::/:\n")).collect::<String>(),
    );
    machine.write(
        "/tmp/image/etc/group",
        entries().map(|(name, id)| format!("{name}:x:{id}:\n")).collect::<String>(),
    );
    // Debian's images have these files, and a directory cannot be mounted on a file.
    machine.write("/tmp/image/etc/timezone", "Etc/UTC\n");
    machine.write("/tmp/image/etc/localtime", "");
    machine.write("/tmp/image/stand-in/serve", SERVE);
    machine.ask(&format!(
        "set -e; cd /tmp/image; cp /usr/bin/busybox stand-in; mkdir bin; for name in $(busybox --list); do ln -s /stand-in/busybox bin/$name; done
         chmod -R 755 .
         tar -c . | docker import --change 'EXPOSE 80' - {ADDRESS}/stand-in; docker push {ADDRESS}/stand-in"
    ));
}

fn is_job(model: &Value, name: &str) -> bool {
    text(&model["services"][name]["deploy"]["mode"]).ends_with("-job")
        || values(&model["services"])
            .any(|it| it["depends_on"][name]["condition"] == "service_completed_successfully")
}

fn override_file(model: &Value) -> Value {
    let succeed = json!(["/stand-in/busybox", "true"]);
    let services = model["services"].as_object().unwrap().iter().map(|(name, service)| {
        let published = values(&service["ports"]).map(|port| port["target"].to_string());
        let exposed = values(&service["expose"]).map(|port| text(port).replace("/tcp", ""));
        let labels = [&service["labels"], &service["deploy"]["labels"]].into_iter().flat_map(Value::as_object).flatten();
        let routed = labels.filter(|(key, _)| key.starts_with("traefik.http."));
        let routed: BTreeSet<_> = routed.map(|(key, port)| if key.ends_with(".port") { text(port) } else { "80" }.to_owned()).collect();
        let ports = Vec::from_iter(routed.into_iter().chain(published).chain(exposed).take(20).collect::<BTreeSet<_>>()).join(" ");
        let mut keys = json!({
            "image": format!("{ADDRESS}/stand-in"),
            "entrypoint": if is_job(model, name) { succeed.clone() } else { json!(["/stand-in/serve", ports]) },
            "deploy": {"update_config": {"monitor": "0s"}},
        });
        if service["image"].is_null() {
            keys.as_object_mut().unwrap().remove("image");
            if !text(&service["build"]["context"]).starts_with('/') {
                keys["build"] = json!({"context": GIT_STAND_IN});
            }
        }
        if text(&service["healthcheck"]["test"][0]).starts_with("CMD") {
            keys["healthcheck"] = json!({"test": ["CMD", succeed[0], succeed[1]]});
        }
        (name, keys)
    });
    let local = json!({"driver_opts": {"type": "none", "o": "bind", "device": NFS_STAND_IN}});
    let volumes = model["volumes"].as_object().into_iter().flatten().filter(|(_, volume)| is_nfs(volume));
    let volumes: Value = volumes.map(|(key, _)| (key.clone(), local.clone())).collect();
    json!({"services": services.collect::<Value>(), "volumes": volumes})
}

/// The directory that replaces the exports of the authors' NFS servers.
const NFS_STAND_IN: &str = "/srv/nfs";

/// The directory that replaces the authors' Git repositories.
const GIT_STAND_IN: &str = "/srv/git";

fn is_nfs(volume: &Value) -> bool {
    text(&volume["driver_opts"]["type"]).starts_with("nfs")
}

/// Creates the files, external secrets and external volumes that the project expects to exist.
fn create_prerequisites(machine: &Machine, model: &Value) {
    let create_file = |path: &str| {
        format!(r#"p={}; [ -e "$p" ] || {{ mkdir -p "${{p%/*}}"; echo stand-in >"$p"; }}"#, quote(path))
    };
    let mut script = Vec::new();
    for resource in values(&model["secrets"]).chain(values(&model["configs"])) {
        script.extend(resource["file"].as_str().map(create_file));
        if resource["external"] == true {
            script.push(format!("echo stand-in | fleetctl secret set {}", quote(text(&resource["name"]))));
        }
    }
    for build in values(&model["services"]).map(|it| &it["build"]).filter(|it| it.is_object()) {
        let context = Some(text(&build["context"])).filter(|it| it.starts_with('/')).unwrap_or(GIT_STAND_IN);
        let (file, stage) =
            (Path::new(context).join(text(&build["dockerfile"])), build["target"].as_str().unwrap_or("last"));
        script.push(format!(
            r#"p={}; mkdir -p {} "${{p%/*}}"; printf 'FROM {ADDRESS}/stand-in AS %s\nCOPY . /source\n' {} >>"$p""#,
            quote(file.to_str().unwrap()),
            quote(context),
            quote(stage)
        ));
    }
    for device in values(&model["services"]).flat_map(|it| values(&it["devices"])) {
        // Hardware is missing here like any other file.
        script.push(format!(
            r#"p={}; [ -e "$p" ] || {{ mkdir -p "${{p%/*}}"; mknod "$p" c 1 3; }}"#,
            quote(text(&device["source"]))
        ));
    }
    for volume in values(&model["volumes"]) {
        if volume["external"] == true {
            script.push(format!("docker volume create {}", quote(text(&volume["name"]))));
        } else if text(&volume["driver_opts"]["o"]).contains("bind") {
            script.push(format!("mkdir -p {}", quote(text(&volume["driver_opts"]["device"]))));
        }
    }
    for mount in
        values(&model["services"]).flat_map(|it| values(&it["volumes"])).filter(|it| it["type"] == "bind")
    {
        let source = text(&mount["source"]);
        if Path::new(source).extension().is_some_and(|it| it != "d") || source.ends_with("file") {
            script.push(create_file(source));
        } else if mount["bind"].is_null() || mount["bind"]["create_host_path"] == false {
            script.push(format!("mkdir -p {}", quote(source)));
        }
    }
    // A prerequisite that cannot be created makes the deployment fail.
    machine.run(&script.join("\n"));
}

/// Creates the local volumes that the warnings ask for, and the subpaths that services mount.
fn prepare_volumes(machine: &Machine, model: &Value, warnings: &str) {
    let mut script = vec![format!("mkdir -p {NFS_STAND_IN}")];
    for name in warnings.split("create the local volume ").skip(1).filter_map(|it| it.split(' ').next()) {
        println!("{name}: a local volume stands in for a remote one");
        script.push(format!("docker volume create {name}"));
    }
    for mount in values(&model["services"]).flat_map(|it| values(&it["volumes"])) {
        if let Some(subpath) = mount["volume"]["subpath"].as_str() {
            script.push(format!("mkdir -p {NFS_STAND_IN}/{}", quote(subpath)));
            let volume = quote(text(&model["volumes"][text(&mount["source"])]["name"]));
            let inspect = "docker volume inspect -f '{{.Mountpoint}}'";
            script.push(format!("root=$({inspect} {volume}) && mkdir -p $root/{}", quote(subpath)));
        }
    }
    machine.run(&script.join("\n"));
}

fn fleetctl(machine: &Machine, name: &str, arguments: &str) -> Output {
    machine.run(&format!(
        "cd {} && timeout {TIMEOUT_S} fleetctl {arguments}",
        quote(&format!("/var/stacks/{name}"))
    ))
}

fn check(machine: &Machine, name: &str, arguments: &str) -> Result<String, String> {
    let output = fleetctl(machine, name, arguments);
    let printed = said(&output);
    let lines: Vec<_> = printed.lines().filter(|line| !line.starts_with("WARNING")).collect();
    let last = lines[lines.len().saturating_sub(12)..].join("\n");
    output
        .status
        .success()
        .then_some(printed)
        .ok_or(format!("fleetctl {arguments}: {}\n{last}", output.status))
}

/// Creates what a project needs, and `/tmp/stand-ins.yaml`. Returns its model and its warnings.
fn prepare(machine: &Machine, name: &str) -> Result<(Value, String), String> {
    let model = json(&fleetctl(machine, name, "config --json"))?;
    create_prerequisites(machine, &model);
    // Without the override file, so that it cannot hide a refusal.
    let warnings = check(machine, name, "verify")?;
    prepare_volumes(machine, &model, &warnings);
    machine.write("/tmp/stand-ins.yaml", override_file(&model).to_string());
    Ok((model, warnings))
}

fn deploy(machine: &Machine, name: &str) -> Result<(), String> {
    let (model, warnings) = prepare(machine, name)?;
    let up = check(machine, name, "up --timeout 120s . /tmp/stand-ins.yaml")
        .and_then(|_| check_containers(machine, &model, &warnings));
    up.and(check(machine, name, "down --volumes").map(drop))
}

/// Checks with podman that each service other than a job has its replicas.
fn check_containers(machine: &Machine, model: &Value, warnings: &str) -> Result<(), String> {
    let running = machine.ask("docker ps --format '{{.Names}}'");
    for (name, service) in
        model["services"].as_object().unwrap().iter().filter(|(name, _)| !is_job(model, name))
    {
        let replicas = service["deploy"]["replicas"].as_u64().or(service["scale"].as_u64());
        let is_reduced = warnings
            .lines()
            .any(|it| it.contains(&format!("services.{name}.")) && it.contains("one replica runs"));
        if is_reduced {
            println!("{}: {name} runs only one of its replicas", text(&model["name"]));
        }
        let want = replicas.filter(|_| !is_reduced && service["deploy"]["mode"] != "global").unwrap_or(1);
        let prefix = format!("{}-{name}.", text(&model["name"]));
        let count = running.lines().filter(|container| container.starts_with(&prefix)).count();
        if count as u64 != want {
            return Err(format!("{name} has {count} running containers instead of {want}"));
        }
    }
    Ok(())
}
