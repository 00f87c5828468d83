//! The status of backups that have shrunk or vanished, and restores of a part.

use super::{BASE, Site};

const STATE: &str = "echo =$(proactl backup status | grep '^shop_data ' | tr -s ' ' | cut -d ' ' -f 3)=";

fn deploy(site: &Site, backup: &str) {
    let service =
        format!("{{{BASE}, command: sleep 9999, volumes: ['data:/data'], x-proa: {{backup: {backup}}}}}");
    site.operator
        .write("compose.yaml", &format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: }}"));
    site.operator.run("fleetctl up");
}

#[test]
fn a_suspicious_or_missing_backup_is_never_ok() {
    let Some(site) = Site::start(1) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    let periods = "--keep-hourly 0 --keep-daily 0 --keep-weekly 0 --keep-monthly 0";
    operator.run(&format!("proactl backup target set $M1:/srv/backups --keep-last 1 {periods}"));
    operator.expect_error("proactl retire -m $M1 --dry-run", "has all backups");
    deploy(&site, "{}");
    let inside = |script: &str| operator.run(&format!("fleetctl exec shop-db sh -ec 'cd /data; {script}'"));
    inside(
        "mkdir -p a/b; echo kept >a/b/file; chown 70:71 a; chmod 750 a; head -c 900000 /dev/urandom >large",
    );
    operator.run("proactl backup run; proactl backup history shop | tail -n 1 | grep -o '[0-9a-f]*$' >good");

    operator.run("fleetctl down --volumes shop; fleetctl up");
    operator.wait_for(STATE, &["=pending="]);
    operator.expect("proactl backup run shop", "Suspicious: shop_data was replaced");
    operator.run("proactl backup run shop; proactl backup prune shop");
    operator.expect(STATE, "=suspicious=");
    operator.wait_for("proactl doctor", &["[suspicious-backup]", "replaced by a new volume"]);
    operator.expect("proactl backup restore shop --dry-run", "WARNING");
    operator.expect("proactl backup restore shop --dry-run --snapshot $(cat good)", ", and has 88");
    operator.expect_error("proactl backup restore shop --dry-run --snapshot none", "0 backups have the ID");

    let restore = "proactl backup restore -y shop --snapshot $(cat good) --path";
    operator.run(&format!("{restore} a/b/file"));
    assert_eq!(inside("cat a/b/file; stat -c %n:%u:%g:%a *; echo new >a/b/file"), "kept\na:70:71:750");
    operator.expect(&format!("{restore} /a/"), "beside it, as a.replaced-");
    assert_eq!(inside("cat a/b/file a.replaced-*/b/file; rm -r a*; ln -s /etc a"), "kept\nnew");
    operator.expect_error(&format!("{restore} a/b/file"), "cannot restore");
    operator.expect_error(&format!("{restore} absent"), "has no");
    machine.ask("[ ! -e /etc/b ]");

    operator.run("proactl backup accept shop; proactl backup prune shop");
    assert_eq!(operator.run("proactl backup history shop | grep -c ^shop_data"), "1");
    operator.expect(STATE, "=ok=");
    machine.ask("rm /srv/backups/volumes/shop_data/snapshots/*");
    operator.expect_error("proactl backup check shop", "is no longer at the target");
    operator.expect(STATE, "=unreadable=");

    deploy(&site, "{dump: {command: 'cat /data/absent | gzip', file: /data/dump.gz}}");
    operator.expect_error("proactl backup run shop", "the dump command failed");
}
