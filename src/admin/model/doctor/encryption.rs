//! Findings about disk encryption.

use proa_machine_api::status::{Report, reachable};

use super::{Findings, list};

pub(super) fn check(reports: &[Report], findings: &mut Findings) {
    for (name, locked) in reports.iter().filter_map(|it| Some((&it.machine.name, it.locked.as_ref()?))) {
        let remedy = format!("remove the cause, or run proactl disk unlock {name}");
        findings.about([name], |it| it.error("locked-machine", locked.describe(name), remedy));
    }
    for (machine, status) in reachable(reports) {
        let (name, state) = (&machine.name, &status.encryption);
        let Some(problems) = list(&state.problems) else { continue };
        let consequence = if state.is_encrypted && state.unlockers.is_empty() {
            " will be locked after its next boot"
        } else {
            ""
        };
        let remedy = "remove the cause; proactl disk encryption shows the state, which is checked again within a minute";
        findings.about([name], |it| {
            it.warning("disk-encryption", format!("{name}{consequence}: {problems}"), remedy)
        });
    }
    let (encrypted, plain): (Vec<_>, Vec<_>) =
        reachable(reports).partition(|(_, it)| it.encryption.is_encrypted);
    if let Some(names) =
        list(plain.iter().map(|(machine, _)| &machine.name)).filter(|_| !encrypted.is_empty())
    {
        findings.warning(
            "unencrypted-machine",
            format!("the unencrypted disk of {names} has the cluster key, which unlocks all other disks"),
            "retire each one and install it with encryption, and then run proactl key rotate",
        );
    }
}
