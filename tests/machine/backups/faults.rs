//! Each call of restic fails in turn, in `PROA_FAULTS_PER_CALL` random ways.

use fastrand::Rng;

use super::{BASE, Site, setting};

/// Takes the place of restic, and spoils the call whose number is in `/run/fault`.
const WRAPPER: &str = r#"#!/bin/bash
call=$(flock /run/calls sh -c 'echo >>/run/calls; wc -l </run/calls'); read -r wanted fault </run/fault
[ "$call" = "$wanted" ] || exec /run/restic "$@"
echo "$fault: $*" >/run/spoiled
case $fault in
fail) echo 'Fatal: injected' >&2; exit 1 ;;
interrupt) timeout -s KILL "0.$((RANDOM % 5 + 5))" /run/restic "$@"; kill -KILL $$ ;;
garble) /run/restic "$@" | sed 's/[{]/}/; s/$/?/' ;;
warn) echo 'could not load snapshots: injected' >&2; echo '[]' ;;
esac
"#;
const FAULTS: [&str; 4] = ["fail", "interrupt", "garble", "warn"];
const COMMANDS: [&str; 4] = ["run shop", "prune shop", "check shop", "restore -y shop"];
const KEPT: usize = 2;
/// The number of cases without `PROA_FAULTS_PER_CALL`.
const SAMPLE: usize = 3;
const READ: &str = "fleetctl exec shop-db sh -c 'echo $(cat /data/rows /more/rows)'";

#[test]
fn no_fault_of_restic_costs_a_backup_or_leaves_a_false_status() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine, seed) = (&site.operator, &site.machines[0], setting("PROA_SEED", 1));
    println!("PROA_SEED={seed}");
    let mut random = Rng::with_seed(seed as u64);
    let service = format!("{{{BASE}, command: sleep 9999, volumes: ['data:/data', 'more:/more']}}");
    operator.write(
        "compose.yaml",
        &format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: , more: }}"),
    );
    let periods = "--keep-hourly 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
    operator.run(&format!(
        "proactl backup target set $M1:/srv/backups --keep-last {KEPT} {periods}; fleetctl up"
    ));
    let write = |row: usize| {
        drop(operator.run(&format!("fleetctl exec shop-db sh -c 'echo {row} | tee /data/rows /more/rows'")))
    };
    write(0);
    // The prune below has one of these to delete.
    operator.run("proactl backup run; proactl backup prune; proactl backup check; proactl backup run shop");
    machine.write("/run/wrapper", WRAPPER);
    machine.ask("cp /usr/bin/restic /run; chmod +x /run/wrapper; echo 0 >/run/fault; mount --bind /run/wrapper /usr/bin/restic");

    let (mut cases, per_call) = (Vec::new(), setting("PROA_FAULTS_PER_CALL", 0));
    for command in COMMANDS {
        machine.ask(": >/run/calls");
        operator.run(&format!("proactl backup {command}"));
        for call in 1..=machine.ask("wc -l </run/calls").trim().parse::<usize>().unwrap() {
            let faults = random.choose_multiple(FAULTS, per_call.max(1));
            cases.extend(faults.into_iter().map(|fault| (command, call, fault)));
        }
    }
    random.shuffle(&mut cases);
    cases.truncate(if per_call == 0 { SAMPLE } else { usize::MAX });
    println!("{} cases", cases.len());
    // Each line has a volume, a time and an ID.
    let history = || operator.run("proactl backup history shop | grep ^shop_");
    let newest = |history: &str, count: usize| {
        let ids = |volume| {
            let lines = history.lines().rev().filter(move |line| line.starts_with(volume));
            lines.take(count).map(|line| line.rsplit(' ').next().unwrap().to_owned())
        };
        Vec::from_iter(ids("shop_data").chain(ids("shop_more")))
    };
    let (mut saved, mut good) = (0, history());
    for (row, (command, call, fault)) in (1..).zip(cases) {
        while command.starts_with("prune") && good.lines().count() <= 2 * KEPT {
            write(saved);
            operator.run("proactl backup run shop");
            good = history();
        }
        write(row);
        machine.ask(&format!(": >/run/calls >/run/spoiled; echo {call} {fault} >/run/fault"));
        let (succeeded, output) = operator.attempt(&format!("proactl backup {command}"));
        println!("{command}, {}{output}", machine.ask("echo 0 >/run/fault; cat /run/spoiled"));
        let data = operator.wait_for(READ, &[" "]);
        let restores = command.starts_with("restore");
        assert_eq!(data, format!("{0} {0}", if restores && succeeded { saved } else { row }));
        let now = history();
        let kept = newest(&good, if command.starts_with("prune") { KEPT } else { usize::MAX });
        assert!(kept.iter().all(|id| now.contains(id)), "a backup is gone:\n{good}\n--\n{now}");
        // A run may fail after its last upload, and is then a good backup all the same.
        let has_saved = newest(&now, 1) != newest(&good, 1);
        assert!(has_saved || !succeeded || !command.starts_with("run"), "the run has saved nothing");
        (saved, good) = (if has_saved { row } else { saved }, now);
        if operator.run("proactl backup status | grep ^shop_").contains(" ok ") {
            operator.wait_for("proactl backup restore -y shop", &["Restored shop_more"]);
            operator.wait_for(&format!("echo =$({READ})="), &[&format!("={saved} {saved}=")]);
        }
        // Otherwise the scheduler would repeat it during a later case.
        if command.starts_with("run") && !succeeded {
            write(row);
            operator.run("proactl backup run shop");
            (saved, good) = (row, history());
        }
    }
}

#[test]
fn a_backup_survives_a_power_cut_of_the_machine_that_is_its_target() {
    let Some(mut site) = Site::start_on_lossy_disks(1) else { return };
    let service = format!("{BASE}, command: sleep 9999, volumes: ['data:/data']");
    site.operator
        .write("compose.yaml", &format!("name: shop\nservices: {{db: {{{service}}}}}\nvolumes: {{data: }}"));
    site.operator.run(
        "fleetctl up; proactl backup target set $M1:/srv/backups; fleetctl cp compose.yaml db:/data/row",
    );
    site.operator.expect("proactl backup run shop", "Saved shop_data");
    site.machines[0].power_cut();
    site.machines[0].boot(&site.place.network);
    site.wait_until_healthy();
    site.operator.wait_for("proactl backup restore -y shop --into test", &["Restored test_data"]);
    site.machines[0].ask("grep 'name: shop' $(docker volume inspect -f '{{.Mountpoint}}' test_data)/row");
}
