//! A cluster of the last release runs the PostgreSQL example through an update to this build, a reboot, and a
//! power cut that loses unsynced writes.

use std::process::Command;

use proa_test_support::{debian_image::Image, prerequisites::image_dir, publisher::Publisher, released};

use crate::databases::postgres::{Database, EXAMPLE, Machines};
use crate::operations::qemu::Site;

/// Prints a secret, and the service's address as a replica resolves it.
const STATE: &str = "fleetctl exec postgres-client sh -c \
    'cat /run/secrets/postgres-password; echo; python3 -c \"import socket; print(socket.gethostbyname(\\\"db\\\"))\"'";
/// Under emulation, the example's checks would take most of the CPU time.
const SLOWER_CHECKS: &str = "s/interval: 5s/interval: 20s/; s/interval: 1s/interval: 5s/; s/interval: 500ms/interval: 3s/; \
                             s/timeout: 5s/timeout: 30s/";

impl Machines for Site {
    fn command(&self, index: usize, line: &str) -> Command {
        let mut command = self.operator.command(&format!("proactl exec -m $M{} sh -c \"$0\"", index + 1));
        command.arg(line);
        command
    }
}

#[test]
#[ignore = "long: make prove STAGES=database-updates"]
fn a_released_cluster_keeps_every_commit_its_secrets_and_its_addresses() {
    let image = Image::of_example(EXAMPLE);
    let Some(release) = released::unpack(released::LATEST) else { return };
    let site = Site::authenticated_with(release.path());
    let publisher = Publisher::start(site.directory.path()).sign_with(&release.path().join("keys"));
    publisher.make(&image_dir(), "1000.0.1", Some("kernel-other"));
    drop(publisher);
    let database = &mut Database::deploy(site, image, SLOWER_CHECKS);
    let before = database.run(STATE);
    database.measure("OS update of all machines", |it| {
        it.machines.operator.expect("proactl update publish --yes ../1000.0.1", "[3/3]");
        it.machines.operator.expect("proactl update status", "3 of 3 machines run 1000.0.1");
        None
    });
    for machine in &database.machines.cluster.machines {
        let console = machine.serial_text();
        assert!(console.contains("starting kernel"));
        let boots = console.matches("ready after another").count();
        assert_eq!(boots, 2, "{} must reboot only for the update", machine.name());
    }
    assert_eq!(database.wait_for(0, STATE), before);
    // The earlier release has shut the machines down so far.
    database.measure("a reboot of the primary's machine", |it| {
        let (_, index) = it.primary();
        it.machines.operator.run(&format!("proactl reboot -m $M{}", index + 1));
        None
    });
    database.measure("the primary's machine loses power", |it| {
        let (_, index) = it.primary();
        it.machines.cluster.machines[index].power_off();
        it.wait_for_commits_on(usize::from(index == 0));
        it.machines.cluster.machines[index].power_on().unwrap();
        it.wait_for_commits_on(index);
        None
    });
}
