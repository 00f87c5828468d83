//! `bootcmd`, `runcmd` and `power_state`, as shell scripts.

use crate::reader::{Field, boolean};
use crate::scripts::{Stage, quote};
use crate::{Result, builder::Builder};

const MISSING_PROGRAMS: [&str; 10] =
    ["apt", "apt-get", "dpkg", "dnf", "yum", "zypper", "apk", "snap", "ufw", "cloud-init-per"];

pub fn translate(builder: &mut Builder, root: &Field) -> Result {
    for (key, stage) in [("bootcmd", Stage::EveryBoot), ("runcmd", Stage::Once)] {
        let script = root.get(key).items().iter().map(command).collect::<Result<String>>()?;
        if !script.is_empty() {
            builder.add_script(stage, &script);
        }
    }
    let section = root.get("power_state");
    if section.is_set() { power_state(builder, &section) } else { Ok(()) }
}

/// A line of a script, from shell text or a list of arguments.
fn command(field: &Field) -> Result<String> {
    let line = match field.is_list() {
        true => field.tuple()?.into_iter().map(quote).collect::<Vec<_>>().join(" "),
        false => field.text()?.unwrap_or_default().to_owned(),
    };
    let program =
        line.split_whitespace().map(|it| it.trim_matches('\'')).find(|it| *it != "sudo" && !it.contains('='));
    if let Some(program) = program.filter(|it| MISSING_PROGRAMS.contains(it)) {
        field.warn(&format!("the command will fail, because Proa has no {program}"));
    }
    Ok(line + "\n")
}

fn power_state(builder: &mut Builder, section: &Field) -> Result {
    let mode = section.get("mode").required()?;
    if !matches!(mode, "reboot" | "poweroff" | "halt") {
        return Err(section.get("mode").error("expected reboot, poweroff or halt"));
    }
    let minutes = section.get("delay").convert("now or a number of minutes", |it| {
        if it == "now" { Some(0) } else { it.parse::<u32>().ok() }
    })?;
    section.get("timeout").ignore("the machine always waits for the other scripts");
    let message = quote(section.get("message").text()?.unwrap_or(mode));
    let condition = section.get("condition");
    let test = match condition.peek().and_then(boolean).is_some() || !condition.is_set() {
        true => format!("{}\n", !condition.is_off()?),
        false => command(&condition)?,
    };
    let seconds = u64::from(minutes.unwrap_or(0)) * 60;
    builder.add_script(
        Stage::Last,
        &format!("(\n{test}) || exit 0\necho {message}\nsleep {seconds}\nsystemctl --no-block {mode}\n"),
    );
    Ok(())
}
