//! The settings of a Compose file, the kinds of restores, and the bounds of a freeze.

use super::{BASE, Site};

const STATE: &str = "fleetctl exec shop-db sh -c 'echo $(cat /data/rows /wal/rows) $(ls /data/tmp /cache)'";

fn compose(backup: &str) -> String {
    format!(
        "name: shop
services:
  db:
    <<: {{{BASE}}}
    deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: ['node.id != 00000001']}}}}
    command: sleep 9999
    volumes: ['data:/data', './wal:/wal', 'cache:/cache']
    x-proa: {{backup: {backup}}}
volumes: {{data: , cache: }}"
    )
}

#[test]
fn a_service_is_restored_as_of_a_time_as_a_copy_and_after_the_loss_of_its_machine() {
    let Some(mut site) = Site::start(3) else { return };
    let operator = &site.operator;
    operator.write("compose.yaml", &compose("{exclude: [cache, /data/tmp]}"));
    operator.expect("fleetctl up", "the volumes of shop-db have only one copy");
    operator.wait_for("proactl doctor", &["[no-backup-target]", "shop_data"]);
    operator.expect_error("proactl backup run", "no backup target");
    operator.expect_error("proactl backup target set nowhere:/srv/backups", "unknown machine");
    operator.expect(
        "proactl backup target set $M1:/srv/backups --keep-last 3 --keep-hourly 0",
        "Checking the target",
    );
    assert!(!operator.run("fleetctl up; proactl doctor || :").contains("only one copy"));

    let write = |row: &str| {
        operator.run(&format!(
            "fleetctl exec shop-db sh -c 'mkdir -p /data/tmp; touch /data/tmp/junk /cache/{row}
             echo {row} | tee /data/rows /wal/rows; chown 70:71 /data /data/rows; chmod 750 /data /data/rows'"
        ))
    };
    write("first");
    let unit = operator.run("fleetctl list-units --no-legend");
    operator.expect("proactl backup run shop", "Saved shop_data");
    let first = site.newest("shop_data");
    write("second");
    operator.write("compose.yaml", &compose("{every: 1m, exclude: [cache, /data/tmp]}"));
    operator.expect("fleetctl up", "shop-db: change the backup settings");
    // Nobody asks for this one.
    operator.wait_for("echo count=$(proactl backup history shop_data | grep -c ^shop_data)", &["count=2"]);
    assert_eq!(operator.run("fleetctl list-units --no-legend"), unit, "the service has restarted");
    operator.write("compose.yaml", &compose("{exclude: [cache, /data/tmp]}"));
    operator.run("fleetctl up; proactl backup run shop-db");
    write("third");

    operator.expect_error("proactl backup restore -y shop-db --time 2020-01-01", "the oldest backup of");
    operator.expect(&format!("proactl backup restore -y shop --into test --time '{first}'"), " old)");
    operator.expect(
        "fleetctl up -p test; fleetctl exec test-db sh -c 'echo $(cat /data/rows /wal/rows; stat -c %u:%g:%a /data /data/rows)'",
        "first first 70:71:750 70:71:750",
    );
    operator.expect(STATE, "third third /cache: first second third /data/tmp: junk");
    operator.run("fleetctl down --volumes test; proactl backup restore -y shop-db");
    assert_eq!(operator.run(STATE), "second second /cache: first second third /data/tmp:");
    operator.expect("proactl trash list", "replaced");

    let index = if unit.contains("00000002") { 1 } else { 2 };
    let restore = format!("proactl backup restore -y --lost $M{}", index + 1);
    operator.expect_error(&restore, "is running");
    site.machines[index].power_cut();
    let operator = &site.operator;
    // The machine still has its lease.
    let plan = operator.run(&format!("{restore} --dry-run"));
    let (successor, lost) = (4 - index, index + 1);
    let line = format!("shop_data on proa-0000000{successor}. If machine 0000000{lost} returns");
    assert!(plan.contains(&line), "{plan}");
    operator.wait_for("fleetctl list-volumes", &["machine-down"]);
    operator.expect("proactl backup status", "machine-down");
    operator.wait_for("fleetctl list-services", &[&format!("restore --lost 0000000{lost}")]);
    operator.expect_error("fleetctl exec shop-db true", "which is down");
    operator.expect_error("fleetctl logs shop-db", &format!("journal of machine 0000000{lost}: it is down"));
    operator.expect_error("proactl backup restore -y shop-db", "choose another with --to");
    operator.expect(&restore, "The backup is from");
    assert_eq!(operator.wait_for(STATE, &["second second"]), "second second /cache: /data/tmp:");
}

#[test]
fn dumps_live_volumes_and_freezes_that_end_without_the_daemon() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    let file = format!(
        "name: shop
services:
  db:
    <<: {{{BASE}}}
    command: sh -c '[ -e /data/rows ] || [ ! -e /init/all ] || sed s/dumped/loaded/ /init/all >/data/rows; sleep 9999'
    volumes: ['data:/data', 'init:/init']
    x-proa: {{backup: {{dump: {{command: 'sed s/^/dumped-/ /data/rows', file: /init/all, replaces: [data]}}}}}}
  media:
    <<: {{{BASE}}}
    command: sleep 9999
    volumes: ['media:/media']
    x-proa: {{backup: {{live: true, exclude: ['/media/[tmp]']}}}}
  busy:
    <<: {{{BASE}}}
    command: sh -c 'while :; do echo >>/data/ticks; sleep 0.05; done'
    volumes: ['busy:/data']
    x-proa: {{backup: {{max_pause: 3s}}}}
volumes: {{data: , init: , media: , busy: }}"
    );
    operator.write("compose.yaml", &file);
    operator.run("proactl backup target set $M1:/srv/backups; fleetctl up");
    operator.expect_error("proactl backup run shop-db", "exit status 1; see proactl logs -u proad-worker");
    let printed = "/data/rows: No such file";
    operator.wait_for("proactl logs -m $M1 -u proad-worker", &[printed]);
    let findings = operator.wait_for("proactl doctor", &["[failed-backup]", "the dump command failed"]);
    let stored = operator.run("etcdctl get --prefix /proa/ | tr -cd '[:print:]'");
    assert!(!findings.contains(printed) && !stored.contains(printed), "{findings}");
    operator.run("fleetctl exec shop-db sh -c 'echo row >/data/rows'; proactl backup run shop-db");
    assert_eq!(operator.run("fleetctl exec shop-db ls /init"), "");
    operator.expect_error("proactl backup restore -y shop_data", "restore its service shop-db");
    operator.run("proactl backup restore -y shop-db");
    operator.wait_for("fleetctl exec shop-db cat /data/rows", &["loaded-row"]);

    operator.run("fleetctl exec shop-media sh -c 'cd /media; mkdir t [tmp]; touch t/kept [tmp]/junk'");
    assert!(!operator.run("proactl backup run shop-media").contains("paused"));
    operator.run("proactl backup restore -y shop_media --volume copy");
    assert_eq!(machine.ask("docker run --rm -v copy:/copy bb find /copy -type f"), "/copy/t/kept\n");

    // With this rsync, a pass that begins during a freeze never ends.
    let frozen = "grep -qr --include=cgroup.events 'frozen 1' /sys/fs/cgroup";
    machine
        .write("/run/rsync", format!("#!/bin/sh\n! {frozen} || exec sleep 999\nexec /run/real-rsync \"$@\""));
    machine.ask(
        "cp /usr/bin/rsync /run/real-rsync; chmod +x /run/rsync; mount --bind /run/rsync /usr/bin/rsync",
    );
    std::thread::scope(|scope| {
        scope.spawn(|| operator.expect_error("proactl backup run shop-busy", "within a pause of 3 s"));
        assert_eq!(
            machine.wait_for(frozen) + &machine.ask("fleetctl exec shop-busy echo waited"),
            "waited\n"
        );
    });
    for signal in ["STOP", "KILL"] {
        let mut client = operator.command("proactl backup run shop-busy").spawn().unwrap();
        machine
            .wait_for(&format!("{frozen} && systemctl kill --kill-whom=main --signal={signal} proad-worker"));
        machine.wait_for(&format!("! {frozen}"));
        let ticks = machine.ask("wc -l </var/lib/containers/storage/volumes/shop_busy/_data/ticks");
        machine.wait_for(&format!(
            "[ $(wc -l </var/lib/containers/storage/volumes/shop_busy/_data/ticks) -gt {} ]",
            ticks.trim()
        ));
        // systemd's watchdog would end a stopped daemon, and with it the freeze.
        assert_eq!(
            machine
                .run("grep -q stopped /proc/$(systemctl show -P MainPID proad-worker)/status")
                .status
                .success(),
            signal == "STOP"
        );
        operator.run("proactl status; proactl logs -m $M1 -n 1 -u proad-worker; proactl exec -m $M1 true");
        machine.run("systemctl kill --signal=CONT proad-worker");
        assert!(!client.wait().unwrap().success());
    }
    machine.ask("umount --lazy /usr/bin/rsync");
    operator.wait_for("proactl backup run shop-busy", &["Saved shop_busy"]);
    machine.wait_for("[ -z \"$(ls /var/lib/proa/volume-snapshots)\" ] && ! ls /var/lib/proa/volume-data/.proa-*/volume.json");

    operator.expect_error("proactl backup delete -y shop-busy", "still exists");
    operator.run("fleetctl down --volumes shop; proactl backup check shop_busy");
    operator.wait_for("proactl backup restore -y shop_media", &["Create the volume shop_media"]);
    let states = "proactl backup status | grep ^shop_media | tr -s ' ' | cut -d ' ' -f 3 | xargs";
    operator.wait_for(&format!("echo =$({states})="), &["=ok="]);
    operator.wait_for("proactl backup delete -y shop-busy", &["Deleted the backups of shop_busy"]);
    machine.ask("[ -z \"$(ls /srv/backups/volumes/shop_busy/snapshots)\" ]");
    machine.ask("for file in /srv/backups/volumes/shop_media/data/*/*; do printf damage | dd of=$file conv=notrunc; done");
    operator.expect_error("proactl backup check shop_media", "1 of 1 repositories have failed");
    operator.expect_error("proactl backup restore -y shop_media --volume copy", "restic");
    machine.ask("docker run --rm -v copy:/copy bb ls /copy/t/kept");
}

#[test]
fn a_program_outside_a_container_is_saved_at_one_instant() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    // At any instant, `a` has as many lines as `z`, or one more.
    machine.write("/srv/writer", "cd /var/lib/rows; while :; do echo >>a; echo >>z; sleep 0.001; done");
    operator.write("rows.service", "[Service]\nStateDirectory=rows\nExecStart=/bin/sh /srv/writer\n");
    operator.run("proactl backup target set $M1:/srv/backups; fleetctl start rows.service");
    machine.wait_for("[ -s /var/lib/rows/z ] && seq 999999 >/var/lib/rows/m");
    operator.expect("proactl backup run rows.service", "Saved /var/lib/rows");
    machine.wait_for("journalctl -u 'backup-freeze@*' | grep Started");
    operator.run("proactl backup restore -y rows.service --volume copy");
    let lead = machine.ask("docker run --rm -v copy:/c bb sh -c 'echo $(($(wc -l </c/a) - $(wc -l </c/z)))'");
    assert!(matches!(lead.trim(), "0" | "1"), "{lead}");
    machine.ask("grep 'frozen 0' /sys/fs/cgroup$(systemctl show -P ControlGroup rows.service)/cgroup.events");
}
