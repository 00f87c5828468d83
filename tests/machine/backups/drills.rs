//! The isolation of restore drills, and the damage that they find.

use super::{BASE, Site};

const LIVE: &str = "/var/lib/containers/storage/volumes/shop_data/_data";
const LEFTOVERS: &str = "ls /var/lib/proa/volume-snapshots /run/netns | grep -e drill -e '^[0-9a-f]'; docker ps -a | grep drill; :";

#[test]
fn a_drill_stays_inside_its_copy_and_finds_damage() {
    let Some(mut site) = Site::start_on_lossy_disks(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    operator.write(
        "compose.yaml",
        &format!(
            "name: shop
services:
  db:
    <<: {{{BASE}}}
    command: sh -c '[ ! -e /data/broken ] && exec httpd -f -p 80 -h /data'
    healthcheck: {{test: 'wget -qO- localhost/rows', interval: 1s}}
    volumes: ['data:/data']
  web:
    <<: {{{BASE}}}
    command: sleep 9999
    depends_on: [db]
    volumes: ['files:/files']
    x-proa:
      backup:
        verify: wget -qO- db/rows | grep -x saved; echo drill >/files/mark; ! ping -c 1 -W 1 10.99.0.254; [ ! -e /files/hang ] || sleep 999
volumes: {{data: , files: }}"
        ),
    );
    operator.run("proactl backup target set $M1:/srv/backups; fleetctl up --no-block");
    operator.wait_for("fleetctl exec shop-db sh -c 'echo saved | tee /data/rows'", &["saved"]);
    operator.run("fleetctl up");
    operator.expect_error("proactl backup verify", "has no backup yet");
    operator.run("proactl backup run; fleetctl exec shop-db sh -c 'echo live >/data/rows'");
    let pings = "nft list counter inet probe pings | grep -o 'packets [0-9]*'";
    machine.ask("nft 'add table inet probe; add counter inet probe pings; add chain inet probe in { type filter hook prerouting priority -500; }; add rule inet probe in ip daddr 10.99.0.254 icmp type echo-request counter name pings'");
    operator.expect("proactl backup verify shop-web", "shop_files, and its service works with it");
    assert_eq!(machine.ask(pings), "packets 0\n");
    assert_eq!(
        operator.run("fleetctl exec shop-web ls /files; fleetctl exec shop-db cat /data/rows"),
        "live"
    );
    assert_eq!(machine.ask(LEFTOVERS), "");
    operator.expect("proactl backup status | grep -c 'ago  *volumes/shop_files'", "1");

    operator.run("proactl backup run shop-db");
    operator.expect_error("proactl backup verify shop-web", "-u proa-drill-1-verify");
    machine.ask(&format!("echo saved >{LIVE}/rows; touch {LIVE}/broken"));
    operator.run("proactl backup run shop-db");
    operator.expect_error("proactl backup verify shop-db", "the copy of shop-db did not become healthy");
    operator.wait_for("proactl doctor", &["[failed-backup-drill]"]);
    machine.ask(&format!("rm {LIVE}/broken"));

    operator.run("fleetctl exec shop-web touch /files/hang; proactl backup run");
    let mut client = operator.command("exec proactl backup verify shop-web").spawn().unwrap();
    machine.wait_for("pgrep -fx 'sleep 999' && sync -f /var");
    site.machines[0].power_cut();
    client.kill().and_then(|()| client.wait()).unwrap();
    site.machines[0].boot(&site.place.network);
    let (operator, machine) = (&site.operator, &site.machines[0]);
    machine.wait_for(&format!("[ -z \"$({LEFTOVERS})\" ] && ! ls /var/lib/proa/volume-data/.proa-*/data"));
    operator.wait_for("proactl backup verify shop-db", &["its service works with it"]);

    machine.ask("cd /srv/backups/volumes/shop_data/data; mkdir /srv/lost; mv */* /srv/lost");
    operator.expect_error("proactl backup verify shop-db", "restic");
}
