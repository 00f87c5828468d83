//! A machine that updates itself because somebody at its console says so.

use super::{console::Machine, publisher::Publisher};

/// Where a machine's own settings of updates are.
pub const CONF: &str = "/var/lib/proa/update.conf";

/// A version above that of any image.
pub const NEXT: &str = "999.0.0";

/// Has the machine install the next release and start it. `more` are further lines of its
/// settings, with `\n` behind each.
pub fn update(machine: &mut Machine, publisher: &Publisher, more: &str) {
    update_to(machine, publisher, NEXT, more);
}

/// Like [`update`], for another version.
pub fn update_to(machine: &mut Machine, publisher: &Publisher, version: &str, more: &str) {
    // A value that is wrong keeps no update away.
    let conf = format!(
        "SERVER={}\\nREBOOT_STRATEGY=off\\nGOOD_AFTER=5s\\nPOLL_INTERVAL=0\\n{more}",
        publisher.url()
    );
    machine.run(&format!("printf '{conf}' > {CONF}; systemctl restart update-engine locksmithd"));
    let (printed, status) =
        machine.run("until update_engine_client -status; do sleep 1; done; update_engine_client -update");
    assert_eq!(status, 0, "{printed}");
    machine.restart("systemctl reboot");
    let (slots, _) = machine.run("until slotctl show | grep '^[AB] .* yes .*running'; do sleep 1; done");
    assert!(slots.contains(version), "{slots}");
}
