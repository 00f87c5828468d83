//! `bootcmd`, `runcmd` and `power_state`, as shell scripts.

use crate::reader::{Field, boolean};
use crate::scripts::{Stage, quote};
use crate::{Result, builder::Builder};

pub fn translate(builder: &mut Builder, root: &Field) -> Result {
    for (key, stage) in [("bootcmd", Stage::EveryBoot), ("runcmd", Stage::Once)] {
        let items = root.get(key).items();
        let lines = items.iter().map(command).collect::<Result<Vec<_>>>()?;
        let script = lines.concat();
        for (field, line) in items.iter().zip(&lines) {
            for review in builder.review_script(line, &script) {
                field.warn(&review.map_err(|message| field.error(&message))?);
            }
        }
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
