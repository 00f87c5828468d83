//! What commands have in common before and around what they do.

use crate::Applet;
use argh::EarlyExit;
use std::{error::Error, future::Future, io, process::ExitCode};
use tokio::runtime::Runtime;

/// Ends a command whose line is a question about it, or is wrong: help goes to
/// standard output, what is wrong to standard error on one line.
pub fn early(applet: &Applet, args: &[String], exit: &EarlyExit) -> ExitCode {
    if exit.status.is_ok() {
        println!("{}", exit.output.trim_end());
        return ExitCode::SUCCESS;
    }
    let (name, text) = (applet.name, on_one_line(&exit.output));
    let help = format!("run '{name} --help' for usage");
    let hint = match text.strip_prefix(UNKNOWN) {
        Some(word) => (applet.usage)().hint(args, word, &help),
        None => help,
    };
    eprintln!("{name}: {}; {hint}", proa_base::text::printable(&text));
    ExitCode::FAILURE
}

/// What argh says of a word that it does not know, in front of it.
const UNKNOWN: &str = "Unrecognized argument: ";

/// Puts what stands below a line that ends with a colon behind it, parted by commas.
fn on_one_line(text: &str) -> String {
    let mut joined = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let parted = if joined.is_empty() || joined.ends_with(':') { " " } else { ", " };
        joined += parted;
        joined += line;
    }
    joined.trim_start().to_owned()
}

/// Answers a daemon's `help` and `version`; `None` when it is to run.
pub fn about(name: &str, args: &[String], help: impl FnOnce() -> String) -> Option<ExitCode> {
    match args.first().map(|word| word.trim_start_matches('-')) {
        Some("help" | "h") => print!("{}", help()),
        Some("version") => println!("{name} version {}", env!("CARGO_PKG_VERSION")),
        Some(_) | None => return None,
    }
    Some(ExitCode::SUCCESS)
}

/// Runs a daemon until it ends.
pub fn daemon<E: Error>(
    name: &str,
    runtime: io::Result<Runtime>,
    work: impl Future<Output = Result<(), E>>,
) -> ExitCode {
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => return proa_base::cli::fail(name, &error),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => proa_base::cli::fail(name, &error),
    }
}

#[cfg(test)]
mod tests {
    use super::on_one_line;

    #[test]
    fn a_list_stands_behind_what_it_is_of() {
        let missing = "Required positional arguments not provided:\n    slot\n    rank\n\n";
        assert_eq!(on_one_line(missing), "Required positional arguments not provided: slot, rank");
        assert_eq!(on_one_line("Unrecognized argument: x\n"), "Unrecognized argument: x");
    }
}
