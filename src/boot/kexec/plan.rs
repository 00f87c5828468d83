//! The decisions of a kernel switch: its parameters, its microcode, and the slot to boot if it fails.

use proa_base::cmdline::{self, Word};
use proa_update_model::slots::{Change, SlotFlags, order};

use crate::watchdog::Machine;

/// The parameters that are compiled into the kernel on some installed boot partitions. Nobody configured them.
const BUILT_IN: &str = "gpt watchdog.stop_on_reboot=0 init_on_alloc=0 ";

/// The `defaults` that `line` does not set.
pub fn missing_parameters(defaults: &str, line: &str) -> String {
    let given = cmdline::parse(line);
    cmdline::partition(defaults, |default: &Word| given.iter().any(|word| word.key == default.key)).0
}

/// The boot loader's command line, completed with the release's `defaults`.
pub fn with_defaults(defaults: &str, line: &str) -> String {
    let line = line.strip_prefix(BUILT_IN).unwrap_or(line);
    format!("{} {line}", missing_parameters(defaults, line)).trim().to_owned()
}

/// The name of the microcode archive for this CPU. A virtual machine gets its microcode from the host.
pub fn microcode_file(cpuinfo: &str) -> Option<String> {
    let (_, vendor) = cpuinfo.lines().find(|line| line.starts_with("vendor_id"))?.split_once(':')?;
    (Machine::of(cpuinfo) == Machine::Real).then(|| format!("{}.cpio", vendor.trim()))
}

/// The flags that make the next boot avoid the slot `failed`; `None` if no other slot can boot. It stays bootable,
/// because the other one may turn out to be damaged.
pub fn fall_back(slots: &[SlotFlags], failed: usize, refused: &[usize]) -> Option<Vec<(usize, SlotFlags)>> {
    let mut candidates = order(slots).into_iter().map(|boot| boot.index);
    let other = candidates.find(|index| *index != failed && !refused.contains(index))?;
    let rank = |index: usize, priority| {
        (index, slots[index].changed(Change { priority: Some(priority), ..Change::default() }))
    };
    Some(match slots[failed].successful() {
        true => vec![rank(failed, 1), rank(other, slots[other].priority().max(2))],
        // It runs out of tries, which is how the updater recognizes a failed release.
        false => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_never_override_the_boot_loader() {
        #[rustfmt::skip]
        let rows = [
            ("quiet\n".to_owned(),                       "gpt panic=10 a_b=1 quiet"),
            ("panic=0 a-b=2 gpt".to_owned(),             "panic=0 a-b=2 gpt"),
            ("x=\"a  b\" -- panic=1".to_owned(),         "gpt panic=10 a_b=1 x=\"a  b\" -- panic=1"),
            (format!("{BUILT_IN}quiet"),                 "gpt panic=10 a_b=1 quiet"),
            (format!("{BUILT_IN}quiet init_on_alloc=0"), "gpt panic=10 a_b=1 quiet init_on_alloc=0"),
        ];
        for (line, want) in rows {
            assert_eq!(with_defaults("gpt panic=10\na_b=1\n", &line), want);
        }
    }

    #[test]
    fn only_a_physical_machine_loads_microcode() {
        let file =
            |flags| microcode_file(&format!("processor\t: 0\nvendor_id\t: AuthenticAMD\nflags\t: {flags}\n"));
        assert_eq!(file("fpu").as_deref(), Some("AuthenticAMD.cpio"));
        assert_eq!(file("fpu hypervisor"), None);
    }

    #[test]
    fn a_proven_slot_whose_kernel_fails_boots_last() {
        for (a, b, failed) in (1..=15).flat_map(|a| (1..=15).flat_map(move |b| [(a, b, 0), (a, b, 1)])) {
            let mut slots = [a, b].map(|priority| SlotFlags::new(priority, 0, true));
            assert_eq!(fall_back(&slots, failed, &[1 - failed]), None);
            for (index, flags) in fall_back(&slots, failed, &[]).expect("the other slot boots") {
                slots[index] = flags;
            }
            assert_eq!(order(&slots).iter().map(|boot| boot.index).collect::<Vec<_>>(), [1 - failed, failed]);
        }
        let (proven, tried) = (SlotFlags::new(1, 0, true), SlotFlags::new(2, 0, false));
        assert_eq!(fall_back(&[proven, tried], 1, &[]), Some(Vec::new()));
        assert_eq!(fall_back(&[proven, tried], 0, &[]), None);
    }
}
