//! Operating a cluster from outside. `tasks`, `recovery` and `doctor` use only the operator's commands, so the same
//! code runs against machines in namespaces and in QEMU.

mod dashboard;
mod doctor;
mod history;
mod namespaces;
pub mod outages;
pub mod qemu;
mod recovery;
mod tasks;

use proa_test_support::operator::Operator;

const SECRET: &str = "secret-in-the-store";
/// Prints the secret, the environment and the volume of the service `shop-db`.
const READ_DATA: &str = "fleetctl exec shop-db sh -c 'cat /run/secrets/token /data/rows; echo $PASSWORD; stat -c %u:%a /data/rows'";
const DATA: [&str; 4] = [SECRET, "first-row", "secret-in-the-environment", "70:640"];

fn deploy(operator: &Operator) {
    operator.write("compose.yaml", include_str!("compose.yaml"));
    operator.run(&format!("printf {SECRET} | fleetctl secret set token; fleetctl up"));
    operator.run("fleetctl exec shop-db sh -c 'echo first-row >/data/rows; chown 70 /data/rows; chmod 640 /data/rows; sync'");
}
