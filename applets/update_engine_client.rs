//! `update_engine_client`: asks this machine's updater, and tells it what to do.

use std::{
    io::{IsTerminal as _, Write as _},
    path::Path,
    process::ExitCode,
};

use proa_base::{
    text::{printable, printable_lines},
    usage::{Flag, Usage},
    utc::utc,
};
use proa_update_engine::{bus::Wire, client::Updater, settings::settle};

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet =
    Applet { name: "update_engine_client", link: "/usr/bin/update_engine_client", main, usage };

const FLAGS: [Flag; 9] = [
    Flag::switch("check_for_update", "check for an update now"),
    Flag::switch("update", "check for an update now, install it and show the progress"),
    Flag::value(
        "update_to",
        "version",
        "install this version, even if it is older than the running one; later checks follow the \
         channel again",
    ),
    Flag::switch("status", "print the updater's status"),
    Flag::switch("watch_for_updates", "print each status change until interrupted"),
    Flag::switch(
        "reset_status",
        "cancel a pending update or rollback, and clear this machine's record of failed releases",
    ),
    Flag::switch("rollback", "boot the other slot next, if it has booted successfully before"),
    Flag::switch(
        "last_failure",
        "print why a release failed on this machine, with the end of its kernel log; prints JSON \
         if the output is not a terminal",
    ),
    Flag::HELP,
];

fn usage() -> Usage {
    Usage {
        flags: FLAGS.to_vec(),
        notes: vec!["Specify exactly one flag. Flags may start with one dash or two.".to_owned()],
        ..Usage::new(APPLET.name, "Query and control this machine's updater.")
    }
    .with_examples(&["update_engine_client -status", "update_engine_client -update_to=0.2.0"])
}

/// Cells of the progress bar.
const BAR: usize = 40;

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let flag = match &args[..] {
        [flag] => flag.clone(),
        [flag, version] if flag.trim_start_matches('-') == "update_to" => format!("{flag}={version}"),
        _ => {
            eprintln!(
                "update_engine_client: specify exactly one flag; run 'update_engine_client --help' \
                 for usage"
            );
            return ExitCode::FAILURE;
        }
    };
    let name = flag.strip_prefix("--").or_else(|| flag.strip_prefix('-')).unwrap_or_default();
    let name = name.strip_suffix("=true").unwrap_or(name);
    if name == "help" || name == "h" {
        print!("{}", usage().help(&[]));
        return ExitCode::SUCCESS;
    }
    let version = name.strip_prefix("update_to=");
    if version.is_none() && !FLAGS.iter().any(|flag| flag.name == name && flag.takes.is_none()) {
        let hint = usage().hint(&[], &flag, "run 'update_engine_client --help' for usage");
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
    let bus = Path::new(settings.get("bus"));
    let updater = match name {
        "rollback" => Updater::connect_for_rollback(bus).await?,
        _ => Updater::connect(bus).await?,
    };
    match name {
        "check_for_update" => updater.tell("AttemptUpdate").await?,
        "reset_status" => updater.tell("ResetStatus").await?,
        "rollback" => {
            updater.tell("Rollback").await?;
            println!("the other slot will be used at the next boot");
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
    let mut told = format!("version {} failed at {when} UTC: {}", text("version"), text("reason"));
    let log = printable_lines(failure["kernel_log"].as_str().unwrap_or_default().trim_end());
    if !log.is_empty() {
        told = format!("{told}\n\nEnd of its kernel log:\n{log}");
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
