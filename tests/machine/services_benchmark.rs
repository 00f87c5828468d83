//! `make bench-services`: the time to start replicas and to roll them, on one machine that has the image.
//!
//! Every contender starts all containers at once and replaces them one at a time, without configured
//! waits. `PROA_REPLICAS` and `PROA_ROUNDS` set the size. `PROA_NOMAD` adds that binary, with its Docker driver.

use std::time::Instant;
use std::{env, fs};

use proa_test_support::userland::{Cluster, Machine};

#[path = "../bench/median.rs"]
mod median;

const IMAGE: &str = "localhost/bench:1";

/// Shell scripts, which get `$VERSION`: 1 for the start and 2 for the rolling update.
struct Contender {
    name: &'static str,
    start: String,
    roll: String,
    remove: &'static str,
}

fn podman(name: &'static str, replicas: usize, options: &str) -> Contender {
    let run = format!(
        "podman run -d --rm --init {options} --name v$VERSION-$n --label version=$VERSION {IMAGE} httpd -f"
    );
    Contender {
        name,
        start: format!("for n in $(seq {replicas}); do {run} & done; wait"),
        roll: format!("for n in $(seq {replicas}); do {run}; podman stop v1-$n; done"),
        remove: "podman stop --all",
    }
}

fn proa(machine: &Machine, replicas: usize) -> Contender {
    let file = format!(
        "services:
  web:
    image: {IMAGE}
    command: httpd -f
    init: true
    labels: [version=$VERSION]
    deploy:
      replicas: {replicas}
      update_config: {{parallelism: 1, order: start-first, monitor: 0s}}
"
    );
    machine.write("/tmp/bench/compose.yaml", file);
    let up = "fleetctl up /tmp/bench/compose.yaml";
    Contender { name: "Proa", start: up.into(), roll: up.into(), remove: "fleetctl down bench" }
}

/// The fingerprinters that query cloud metadata services are disabled, as is every other outside request.
const NOMAD_AGENT: &str = r#"
disable_update_check = true
consul { auto_advertise = false, server_auto_join = false, client_auto_join = false }
client {
  cpu_total_compute = 100000
  options {
    "driver.allowlist" = "docker"
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce"
  }
}
plugin "docker" { config { gc { image = false } } }
"#;

/// Nomad stops each old container before it starts the new one.
fn nomad(machine: &Machine, replicas: usize, binary: &str) -> Contender {
    let job = format!(
        r#"variable "version" {{ type = string }}
job "bench" {{
  group "web" {{
    count = {replicas}
    update {{
      max_parallel = 1
      health_check = "task_states"
      min_healthy_time = "0s"
    }}
    task "web" {{
      driver = "docker"
      config {{
        image = "{IMAGE}"
        args = ["httpd", "-f"]
        init = true
        labels {{ version = var.version }}
      }}
      resources {{ memory = 32 }}
    }}
  }}
}}"#
    );
    // The binary is linked against this empty part of glibc, which the image omits.
    machine.write("/opt/nomad/libpthread.so.0", fs::read("/lib/x86_64-linux-gnu/libpthread.so.0").unwrap());
    machine.write("/opt/bin/nomad", "#!/bin/sh\nLD_LIBRARY_PATH=/opt/nomad exec /opt/nomad/nomad \"$@\"");
    machine.write("/opt/nomad/nomad", fs::read(binary).expect("PROA_NOMAD is the path of a binary"));
    machine.write("/tmp/agent.hcl", NOMAD_AGENT);
    machine.write("/tmp/job.hcl", job);
    machine.ask("chmod +x /opt/*/nomad; systemd-run -u nomad /opt/bin/nomad agent -dev -log-level=warn -config=/tmp/agent.hcl");
    machine.wait_for("nomad node status -self | grep 'Driver Status.*docker'");
    let run = "nomad job run -var version=$VERSION /tmp/job.hcl";
    Contender { name: "Nomad", start: run.into(), roll: run.into(), remove: "nomad job stop -purge bench" }
}

/// The seconds to start and to roll. Each step must leave exactly the replicas of its version running.
fn measure(machine: &Machine, contender: &Contender, replicas: usize) -> [f64; 2] {
    let seconds = [(1, &contender.start), (2, &contender.roll)].map(|(version, script)| {
        let started = Instant::now();
        machine.ask(&format!("set -e; export VERSION={version}; {script}"));
        let seconds = started.elapsed().as_secs_f64();
        let running = machine.ask("podman ps --format '{{.Labels.version}}'");
        assert_eq!(running, format!("{version}\n").repeat(replicas), "{}", contender.name);
        seconds
    });
    machine.ask(contender.remove);
    machine.wait_for("[ -z \"$(podman ps --all --quiet)\" ]");
    seconds
}

#[test]
#[ignore = "a benchmark"]
fn start_and_roll() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    let machine = &cluster.machines[0];
    let number = |name, default| env::var(name).map_or(default, |text| text.parse::<usize>().expect(name));
    let (replicas, rounds) = (number("PROA_REPLICAS", 3), number("PROA_ROUNDS", 3));
    machine.import_busybox(IMAGE);
    let contenders = [
        podman("podman", replicas, ""),
        podman("podman, no network", replicas, "--network=none"),
        proa(machine, replicas),
    ];
    let samples: Vec<_> =
        (0..rounds).map(|_| contenders.each_ref().map(|one| measure(machine, one, replicas))).collect();
    let medians =
        |samples: Vec<[f64; 2]>| [0, 1].map(|step| median::median(samples.iter().map(|one| one[step])));
    let result = |index: usize| medians(samples.iter().map(|round| round[index]).collect());
    let print = |name: &str, [start, roll]: [f64; 2]| {
        let [start_ratio, roll_ratio] = [start / result(0)[0], roll / result(0)[1]];
        println!("{name:20} start {start:6.2} s ({start_ratio:.2}x)   roll {roll:6.2} s ({roll_ratio:.2}x)");
    };
    println!("\n{replicas} replicas, median of {rounds} rounds");
    contenders.iter().enumerate().for_each(|(index, contender)| print(contender.name, result(index)));
    // Last, so that its agent does not slow the others down.
    if let Some(binary) = env::var("PROA_NOMAD").ok().filter(|path| !path.is_empty()) {
        let nomad = nomad(machine, replicas, &binary);
        print(nomad.name, medians((0..rounds).map(|_| measure(machine, &nomad, replicas)).collect()));
    }
}
