//! What `/init` tells: short lines on the console.

use std::{fmt::Display, fs, io::Write, os::unix::fs::OpenOptionsExt};

/// Writes one line that starts with `init: ` to every console and to the journal.
///
/// A console that cannot be written to is no reason not to boot.
pub fn say(line: impl Display) {
    let line = format!("init: {line}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
    if std::process::id() != 1 {
        return;
    }
    // Standard error is the last console.
    active().iter().rev().skip(1).for_each(|console| write(console, &line));
    // At this priority, the kernel does not print it again.
    write("kmsg", &format!("<7>{line}"));
}

/// The device names of the kernel's consoles.
pub fn active() -> Vec<String> {
    let names = fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
    names.split_whitespace().map(str::to_owned).collect()
}

/// Writes to a device in `/dev` without blocking, and ignores errors.
pub fn write(device: &str, text: &str) {
    let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
    let device = fs::File::options().write(true).custom_flags(flags).open(format!("/dev/{device}"));
    let _ = device.and_then(|mut device| device.write_all(text.as_bytes()));
}

/// An error and its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text.push_str(&format!(": {cause}"));
        next = cause.source();
    }
    text
}

/// Says what went wrong, and has the kernel remember it: its log is what outlives
/// a restart. The console then shows it twice, which is no harm for what matters.
pub fn say_for_the_log(text: impl Display) {
    say(&text);
    // Without a log there is still the console.
    let _ = std::fs::write("/dev/kmsg", format!("<3>init: {text}"));
}
