//! What every command does at its edges: pipes, and the one line of an error.

use std::{error::Error, process::ExitCode};

use argh::{EarlyExit, FromArgs};
#[cfg(target_os = "linux")]
use libc::__errno_location as errno_location;
#[cfg(target_os = "macos")]
use libc::__error as errno_location;

use crate::usage::{Request, Usage};

/// Prefix of argh's error for an unknown argument.
const UNRECOGNIZED: &str = "Unrecognized argument: ";

/// Prints help or the version if the arguments request it. Otherwise returns the arguments to run with.
pub fn intercept(usage: &Usage, words: Vec<String>) -> Option<Vec<String>> {
    let text = match usage.request(words) {
        Request::Run(words) => return Some(words),
        Request::Help(text) => text,
        Request::Version => crate::version::line(usage.name) + "\n",
    };
    end_with_reader();
    print!("{text}");
    None
}

/// Parses the arguments with argh. After help, the version or an error, returns the exit status instead.
pub fn parse<T: FromArgs>(usage: &Usage, words: Vec<String>) -> Result<T, ExitCode> {
    let words = intercept(usage, words).ok_or(ExitCode::SUCCESS)?;
    T::from_args(&[usage.name], &words.iter().map(String::as_str).collect::<Vec<_>>())
        .map_err(|exit| early_exit(usage, &words, &exit))
}

/// Reports why argh stopped parsing: help goes to standard output, an error to standard error on one line.
pub fn early_exit(usage: &Usage, words: &[String], exit: &EarlyExit) -> ExitCode {
    if exit.status.is_ok() {
        print!("{}", usage.help(words));
        return ExitCode::SUCCESS;
    }
    let (name, text) = (usage.name, on_one_line(&exit.output));
    let help = format!("run '{name} --help' for usage");
    let hint = match text.strip_prefix(UNRECOGNIZED) {
        Some(word) => usage.hint(words, word, &help),
        None => help,
    };
    eprintln!("{name}: {}; {hint}", crate::text::printable(text.trim_end_matches('.')));
    ExitCode::FAILURE
}

/// Joins a heading that ends in a colon with the list below it.
fn on_one_line(text: &str) -> String {
    let mut joined = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        joined += if joined.is_empty() || joined.ends_with(':') { " " } else { ", " };
        joined += line;
    }
    joined.trim_start().to_owned()
}

/// Lets a command whose reader has gone end quietly, as C programs do.
///
/// Rust ignores SIGPIPE, and `println!` would panic in `fleetctl list-units | head`.
/// The same signal comes from a server that closes its connection in the middle of
/// a request; then the write fails as usual, and there is an error to tell.
///
/// Only for commands that print.
pub fn end_with_reader() {
    let handler = on_sigpipe as extern "C" fn(libc::c_int);
    // SAFETY: called first in main, before other threads exist; the handler makes
    // only calls that signal-safety(7) lists.
    unsafe {
        libc::signal(libc::SIGPIPE, handler as libc::sighandler_t);
    }
}

extern "C" fn on_sigpipe(_: libc::c_int) {
    let mut output = libc::pollfd { fd: libc::STDOUT_FILENO, events: 0, revents: 0 };
    // SAFETY: one pollfd, as the count says; the thread's errno is put back for the
    // write that was interrupted.
    unsafe {
        let errno = *errno_location();
        let told = libc::poll(&raw mut output, 1, 0);
        // poll(2): of a pipe's writing end, POLLERR says that nobody has the other one.
        if told == 1 && output.revents & (libc::POLLERR | libc::POLLHUP) != 0 {
            libc::signal(libc::SIGPIPE, libc::SIG_DFL);
            libc::raise(libc::SIGPIPE);
        }
        *errno_location() = errno;
    }
}

/// Prints `program: error: cause: cause` on one line of stderr and gives the failing status.
pub fn fail(program: &str, error: &dyn Error) -> ExitCode {
    eprintln!("{program}: {}", chain(error));
    ExitCode::FAILURE
}

/// The error and its causes, joined by `: `; a cause that its parent already prints is not repeated.
pub fn chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let text = cause.to_string();
        if !line.ends_with(&text) {
            line.push_str(": ");
            line.push_str(&text);
        }
        source = cause.source();
    }
    crate::text::printable(&line.replace('\n', " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("outer")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn a_list_stands_behind_what_it_is_of() {
        let missing = "Required positional arguments not provided:\n    slot\n    rank\n\n";
        assert_eq!(on_one_line(missing), "Required positional arguments not provided: slot, rank");
        assert_eq!(on_one_line("Unrecognized argument: x\n"), "Unrecognized argument: x");
    }

    #[test]
    fn a_chain_is_one_line() {
        let error = Outer(std::io::Error::other("inner\nline\x1b"));
        assert_eq!(chain(&error), "outer: inner line\\u001b");
    }
}
