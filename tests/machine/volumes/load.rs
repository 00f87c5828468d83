//! Moves under writes. `/var` is on the host's disk here, because rsync compares all files of a tmpfs.

use std::time::Instant;

use proa_test_support::debian_image::Image;
use proa_test_support::namespaces::run;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::{place::Place, userland::Cluster};

use super::BASE;
use crate::services::expect;

/// Two machines with the stack `shop`, whose service `db` has these keys and runs on the first.
fn start(keys: &str, prepare: impl Fn(&Cluster)) -> Option<Cluster> {
    let place = (has_image() && as_root_in_namespaces()).then(|| Place::new(3))?;
    (1..=2).for_each(|number| std::fs::create_dir_all(place.path(&format!("machine{number}/var"))).unwrap());
    let cluster = Cluster::start_in(place, 2, "");
    cluster.machines.iter().for_each(|it| it.import_busybox("bb"));
    prepare(&cluster);
    let file = format!(
        "services: {{db: {{<<: {{{BASE}}}, {keys}, volumes: ['data:/data', '/var/log:/log']}}}}\nvolumes: {{data: }}"
    );
    cluster.machines[0].write("/shop/compose.yaml", file);
    expect(&cluster.machines[0], "fleetctl up /shop", 0, &["on 00000001"]);
    Some(cluster)
}

fn move_to(cluster: &Cluster, number: usize) {
    expect(
        &cluster.machines[0],
        &format!("proactl volume move -y shop-db --to 0000000{number}"),
        0,
        &["Moved"],
    );
}

#[test]
fn a_move_keeps_writes_that_change_neither_size_nor_time() {
    move_a_mapped_file(4096);
}

#[test]
fn a_move_compares_a_large_file_by_blocks() {
    let Some(cluster) = move_a_mapped_file(64 << 20) else { return };
    cluster.machines[0].wait_for("proactl audit | grep fleet-container");
    // rsync would make up for a failure.
    cluster.machines[1].ask("! journalctl -u proad-worker | grep 'using rsync'");
}

fn move_a_mapped_file(size_bytes: u32) -> Option<Cluster> {
    let compile = |cluster: &Cluster| {
        for path in cluster.machines.iter().map(|it| it.host_path("/var/log/mapped")) {
            run(&format!(
                "cc -static -Wall -Wextra -Werror -DSIZE_BYTES={size_bytes} tests/machine/volumes/mapped.c -o {}",
                path.display()
            ));
        }
    };
    let cluster = start("command: sh -c 'exec /log/mapped >/log/values'", compile)?;
    move_to(&cluster, 2);
    let value = |index: usize, name| {
        cluster.machines[index].wait_for(&format!("sed -n 's/{name} //p' /var/log/values | grep ."))
    };
    assert_eq!(value(0, "last"), value(1, "first"));
    Some(cluster)
}

#[test]
#[ignore = "downloads PostgreSQL: make prove STAGES=backups"]
fn postgresql_keeps_every_committed_row_through_moves_under_load() {
    let image = Image::of("postgresql");
    let import = |cluster: &Cluster| cluster.machines.iter().for_each(|it| image.import(it, "pg"));
    let keys = "image: pg, user: '70', stop_signal: SIGINT, ports: ['5432:5432'], environment: {PGDATA: /data/pg}, \
        healthcheck: {test: /pg/pg_isready -h 127.0.0.1, interval: 1s, start_period: 120s}, command: [sh, -c, \
        '[ -d /data/pg ] || /pg/initdb -k -A trust; echo host all all all trust >/data/pg/pg_hba.conf; exec /pg/postgres -i -k /tmp']";
    let Some(cluster) = start(keys, import) else { return };
    let machine = &cluster.machines[0];
    let client = "docker run --network host -e PGHOST=10.99.0.1 -e PGUSER=postgres -e PGCONNECT_TIMEOUT=2 -v /var/log:/log";
    machine.wait_for(&format!(
        "{client} pg sh -c '/pg/pgbench -iq -s 5 && /pg/psql -c \"create table t (id serial primary key)\"'"
    ));
    machine.write("/var/log/inserts", "insert into t default values returning id;\n".repeat(500));
    for command in ["/pg/pgbench -n -c 2 -R 100 -T 5", "/pg/psql -qAt -f /log/inserts >>/log/committed"] {
        machine.ask(&format!("{client} -d pg sh -c 'until [ -e /log/stop ]; do {command}; done'"));
    }
    for number in [2, 1, 2, 0] {
        let count = machine.wait_for("grep -c . /var/log/committed");
        machine.wait_for(&format!("[ $(grep -c . /var/log/committed) -gt $(({count} + 500)) ]"));
        if number > 0 {
            move_to(&cluster, number);
        }
    }
    machine.ask("touch /var/log/stop; docker wait $(docker ps -q)");
    let (committed, stored) =
        (machine.ask("cat /var/log/committed"), machine.ask(&format!("{client} pg /pg/psql -Atc 'table t'")));
    let mut stored = std::collections::BTreeSet::from_iter(stored.lines());
    assert_eq!(committed.lines().find(|id| !stored.remove(id)), None);
    machine.ask(&format!("{client} pg /pg/pg_amcheck --install-missing --heapallindexed"));
    println!("all {} committed rows survived three moves", committed.lines().count());
}

#[test]
#[ignore = "benchmark: make bench-volumes"]
fn benchmark_with_small_files() {
    time_a_move_of_two_gibibytes(128);
}

#[test]
#[ignore = "benchmark: make bench-volumes"]
fn benchmark_with_large_files() {
    time_a_move_of_two_gibibytes(2);
}

/// Prints the downtime beside that of a move that copies everything while the service is stopped.
fn time_a_move_of_two_gibibytes(files: u32) {
    // It rewrites 10 MiB of one of two files every second, and logs the host's uptime in between.
    let size = 2048 / files;
    let keys = format!(
        "command: [sh, -c, 'while sleep 1; do [ ! -e /data/ready ] || dd if=/dev/urandom of=/data/$$((RANDOM % 2)) bs=1M count=10 \
             seek=$$((RANDOM % ({size} - 10))) conv=notrunc status=none; done & while cat /proc/uptime; do sleep 0.05; done >>/log/alive']"
    );
    let Some(cluster) = start(&keys, |_| {}) else { return };
    let (first, second) = (&cluster.machines[0], &cluster.machines[1]);
    first.ask(&format!(
            "cd /var/lib/containers/storage/volumes/shop_data/_data
             for n in $(seq 0 $(({files} - 1))); do dd if=/dev/urandom of=$n bs=1M count={size}; done; sync; touch ready"
        ));
    move_to(&cluster, 2);
    let time = |line: String| line.split(' ').next().unwrap().parse::<f64>().unwrap();
    let downtime =
        time(second.wait_for("grep -m1 . /var/log/alive")) - time(first.ask("tail -n 1 /var/log/alive"));
    print!("{}", second.ask("journalctl -o cat -u proad-worker | grep 'a pass took'"));
    first.ask("fleetctl scale shop-db=0; proactl trash purge -y --all; sync");
    let started = Instant::now();
    move_to(&cluster, 1);
    let full = started.elapsed().as_secs_f64();
    println!(
        "{files} files: stopped for {downtime:.1} s; a full copy takes {full:.1} s; ratio {:.2}",
        downtime / full
    );
}
