//! Findings about disk encryption.

use proa_machine_api::status::{Report, reachable};

use super::{Findings, list};
use crate::encryption::Binding;

fn how_to_bind(binding: Binding, name: &str) -> Option<String> {
    match binding {
        Binding::Bound | Binding::Waived => None,
        Binding::Pending => Some("wait until its release has passed the health check, and then reboot it".into()),
        Binding::AfterReboot => Some(format!("run proactl reboot -m {name}, or wait for its next OS update")),
        Binding::OtherMedium => Some("boot it from its own disk".into()),
        Binding::Impossible => Some(
            "boot it with UEFI, or set proa.encrypt=tang and proa.tang=URL; proa.unbound-tpm=true accepts the risk".into(),
        ),
    }
}

pub(super) fn check(reports: &[Report], findings: &mut Findings) {
    for (name, locked) in reports.iter().filter_map(|it| Some((&it.machine.name, it.locked.as_ref()?))) {
        let remedy = format!("remove the cause, or run proactl disk unlock {name}");
        findings.about([name], |it| it.error("locked-machine", locked.describe(name), remedy));
    }
    for (machine, status) in reachable(reports) {
        let (name, state) = (&machine.name, &status.encryption);
        if state.is_unconfirmed {
            let problem = format!(
                "{name} will be locked after its next boot: no operator has confirmed its cmdline.txt"
            );
            let remedy = format!(
                "check /boot/cmdline.txt, and run proactl exec -m {name} proa-provision confirm-parameters"
            );
            findings.about([name], |it| it.error("unconfirmed-parameters", problem, remedy));
        }
        if let Some(remedy) = state.binding.and_then(|binding| how_to_bind(binding, name)) {
            let problem =
                format!("the TPM of {name} releases the disk's key to any system, so a thief can unlock it");
            findings.about([name], |it| it.warning("unbound-tpm", problem, remedy));
        }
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
