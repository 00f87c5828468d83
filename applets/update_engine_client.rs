//! `update_engine_client`: asks this machine's updater, and tells it what to do.

use std::{
    io::{IsTerminal as _, Write as _},
    path::Path,
    process::ExitCode,
};

use proa_base::{
    text::{printable, printable_lines},
    usage::{Flag, Usage, rows},
    utc::utc,
};
use proa_update_engine::{bus::Wire, client::Updater, settings::settle};

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet =
    Applet { name: "update_engine_client", link: "/usr/bin/update_engine_client", main, usage };

const FLAGS: [Flag; 9] = [
    Flag::switch("check_for_update", "ask the server now"),
    Flag::switch("update", "ask the server now and show how the update goes on"),
    Flag::value(
        "update_to",
        "version",
        "the same for this version alone, which may be older than what runs; the next question is as always",
    ),
    Flag::switch("status", "print where the updater is"),
    Flag::switch("watch_for_updates", "print every change, until it is interrupted"),
    Flag::switch(
        "reset_status",
        "forget an update or a rollback that waits for the reboot, and what failed on this machine",
    ),
    Flag::switch("rollback", "boot the other system next, if it was found good once"),
    Flag::switch(
        "last_failure",
        "print why a release failed here, and the last words of its kernel; as JSON where the output is no \
         terminal",
    ),
    Flag::switch("help", "print this"),
];

fn usage() -> Usage {
    Usage {
        flags: FLAGS.to_vec(),
        notes: vec!["It takes one flag, with one dash or two.".to_owned()],
        ..Usage::new(APPLET.name, "Asks this machine's updater, and tells it what to do.")
    }
}

fn help() -> String {
    let flag = |flag: Flag| match flag.takes {
        Some(_) => (format!("-{}=VERSION", flag.name), flag.help),
        None => (format!("-{}", flag.name), flag.help),
    };
    format!("Usage: update_engine_client FLAG\n\n{}\nFlags have one dash or two.\n", rows(FLAGS.map(flag)))
}

/// Cells of the progress bar.
const BAR: usize = 40;

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let flag = match &args[..] {
        [flag] => flag.clone(),
        [flag, version] if flag.trim_start_matches('-') == "update_to" => format!("{flag}={version}"),
        _ => {
            eprintln!("update_engine_client: give one flag; -help lists what there is");
            return ExitCode::FAILURE;
        }
    };
    let name = flag.strip_prefix("--").or_else(|| flag.strip_prefix('-')).unwrap_or_default();
    let name = name.strip_suffix("=true").unwrap_or(name);
    if name == "help" || name == "h" {
        print!("{}", help());
        return ExitCode::SUCCESS;
    }
    let version = name.strip_prefix("update_to=");
    if version.is_none() && !FLAGS.iter().any(|flag| flag.name == name && flag.takes.is_none()) {
        let hint = usage().hint(&[], &flag, "-help lists what there is");
        eprintln!("update_engine_client: unknown flag {}; {hint}", printable(&flag));
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return proa_base::cli::fail("update_engine_client", &error),
    };
    match runtime.block_on(run(name, version)) {
        Ok(code) => code,
        Err(error) => proa_base::cli::fail("update_engine_client", &*error),
    }
}

async fn run(name: &str, version: Option<&str>) -> Result<ExitCode, Box<dyn std::error::Error>> {
    // As the updater itself: by UPDATE_ENGINE_BUS, update.bus= or where it always is.
    let (settings, _) = settle(&[], [])?;
    let updater = Updater::connect(Path::new(settings.get("bus"))).await?;
    match name {
        "check_for_update" => updater.tell("AttemptUpdate").await?,
        "reset_status" => updater.tell("ResetStatus").await?,
        "rollback" => {
            updater.tell("Rollback").await?;
            println!("the other system boots next");
        }
        "status" => {
            print(&updater.status().await?);
            let (_, error) = updater.last_attempt().await?;
            for (name, text) in [("BAD_SETTINGS", updater.bad_settings().await?), ("LAST_ERROR", error)] {
                if !text.is_empty() {
                    println!("{name}={}", printable(&text));
                }
            }
        }
        "last_failure" => match updater.last_failure().await?.as_str() {
            "" => println!("no release has failed on this machine"),
            failure if !is_terminal() => println!("{}", printable(failure)),
            failure => println!("{}", tell(&serde_json::from_str(failure)?)),
        },
        // It ends with an error alone, which has a line of its own.
        "watch_for_updates" => updater.watch(show).await.inspect_err(|_| end_bar())?,
        _ => return update(&updater, version).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// Shows an update from the question to its end.
async fn update(updater: &Updater, version: Option<&str>) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let mut has_shown = false;
    let show = |status: &Wire| {
        has_shown = true;
        show(status);
    };
    let ended = updater.update(version, show).await;
    if has_shown {
        end_bar();
    }
    match ended?.as_str() {
        "" => Ok(ExitCode::SUCCESS),
        error => {
            eprintln!("update_engine_client: {}", printable(error));
            Ok(ExitCode::FAILURE)
        }
    }
}

fn is_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// A bar in place of the last one where a person looks, else all of it.
fn show(status: &Wire) {
    if !is_terminal() {
        return print(status);
    }
    print!("\r{}\x1b[K", printable(&bar(status)));
    // A terminal that is gone ends this by itself.
    let _ = std::io::stdout().flush();
}

fn end_bar() {
    if is_terminal() {
        println!();
    }
}

/// What [`Updater::last_failure`] says, for people.
fn tell(failure: &serde_json::Value) -> String {
    let text = |name: &str| printable(failure[name].as_str().unwrap_or_default());
    let when = utc(failure["unix_s"].as_u64().unwrap_or_default());
    let mut told = format!("version {} failed, {when} UTC: {}", text("version"), text("reason"));
    let log = printable_lines(failure["kernel_log"].as_str().unwrap_or_default().trim_end());
    if !log.is_empty() {
        told = format!("{told}\n\nThe last words of its kernel:\n{log}");
    }
    told
}

/// Source: CoreOS update_engine, `update_engine_client.cc`.
fn print((checked, progress, operation, version, size): &Wire) {
    println!("LAST_CHECKED_TIME={checked}");
    println!("PROGRESS={progress:.6}");
    println!("CURRENT_OP={operation}");
    println!("NEW_VERSION={}", if version.is_empty() { "0.0.0".into() } else { printable(version) });
    println!("NEW_SIZE={size}");
}

fn bar((_, progress, operation, version, _): &Wire) -> String {
    let operation = operation.strip_prefix("UPDATE_STATUS_").unwrap_or(operation);
    let words = operation.to_lowercase().replace('_', " ");
    let full = (progress.clamp(0.0, 1.0) * BAR as f64) as usize;
    let bar = format!("{}{}", "#".repeat(full), ".".repeat(BAR - full));
    format!("[{bar}] {:3.0} % {words} {version}", progress * 100.0)
}
