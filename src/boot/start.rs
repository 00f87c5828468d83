//! Process 1 of a machine, from the kernel to systemd.
//!
//! It comes in two stages. The first is what the boot medium brought: it chooses
//! a slot, has the kernel check it, and starts what is in it. The second is the
//! same program out of the slot, so that a release brings its own code for all
//! that is not needed to start it: what is wrong there, an update mends, or the
//! machine falls back.

use crate::{
    console,
    error::StartError,
    settings::{self, AfterFailure},
    stage1::{self, SECOND_STAGE},
    stage2, sys, watchdog,
};
use proa_base::{cmdline::Word, settings::Program};
use std::{
    fs::File,
    io::Write,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

/// Boots the machine as its first process.
///
/// `known` are the programs whose namespaces on the kernel command line are
/// ours; words in them that none knows, or that are wrong, are told.
///
/// Returns only when this is not process 1.
pub fn run(arguments: &[String], known: &[&Program]) -> ExitCode {
    if std::process::id() != 1 {
        console::say("init can only be started by the kernel, as process 1 of the initramfs");
        return ExitCode::FAILURE;
    }
    let began = Instant::now();
    let mut words = Vec::new();
    // The kernel's own arguments are words of its command line that it does not
    // know; that line is read whole.
    let is_second = arguments.first().is_some_and(|word| word == SECOND_STAGE);
    let Err(error) =
        if is_second { stage2::start(known, began, &mut words) } else { stage1::start(began, &mut words) };
    if let StartError::NoSlot { why } = &error {
        why.iter().for_each(console::say);
    }
    console::say_for_the_log(console::chain(&error));
    give_up(&words)
}

fn give_up(words: &[Word]) -> ExitCode {
    // The message stands for as long as it is asked to, which may be longer than the
    // watchdog waits.
    let watchdog =
        watchdog::wanted(words).and_then(|(device, _)| File::options().write(true).open(device).ok());
    let wait_a_second = || {
        // Where it cannot be fed, it ends the wait.
        let _ = watchdog.as_ref().map(|mut watchdog| watchdog.write_all(b"\0"));
        thread::sleep(Duration::from_secs(1));
    };
    match settings::after_failure(words) {
        AfterFailure::Restart { after_seconds } => {
            console::say(format_args!(
                "rebooting in {after_seconds} s (set by panic= on the kernel command line)"
            ));
            (0..after_seconds).for_each(|_| wait_a_second());
            console::say(format_args!("cannot reboot: {}", sys::reboot(sys::RebootCommand::Restart)));
        }
        AfterFailure::Wait => {
            console::say("not rebooting, because the kernel command line has panic=0");
            loop {
                wait_a_second();
            }
        }
    }
    loop {
        thread::park();
    }
}
