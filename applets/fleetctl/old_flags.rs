//! Flags of the original's fleetctl that scripts pass.

use argh::EarlyExit;

use super::args::stop;

/// Flags of the original that mean nothing here; scripts have them.
const PASSED_OVER: [&str; 3] = ["debug", "sudo", "experimental-api"];
/// The same, with a value.
const PASSED_OVER_WITH_VALUE: [&str; 1] = ["etcd-key-prefix"];
/// What the manual says of them.
pub fn note() -> String {
    let names = PASSED_OVER.iter().chain(&PASSED_OVER_WITH_VALUE).map(|name| format!("--{name}"));
    format!(
        "These flags of CoreOS fleetctl are accepted and ignored: {}.",
        names.collect::<Vec<_>>().join(", ")
    )
}

/// Whether `name` is one of these flags and is followed by a value.
pub fn takes_value(name: &str) -> bool {
    name == "driver" || PASSED_OVER_WITH_VALUE.contains(&name)
}

/// The words without those flags of the original that change nothing here.
///
/// # Errors
/// What to do instead, for those that would change something.
pub fn take_out(words: Vec<String>) -> Result<Vec<String>, EarlyExit> {
    let mut rest = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        match word.strip_prefix("--") {
            Some("") => {
                rest.push(word);
                rest.extend(words.by_ref());
            }
            Some(name) if PASSED_OVER.contains(&name) => {}
            Some(name) if PASSED_OVER_WITH_VALUE.contains(&name) => drop(words.next()),
            Some("driver") => {
                let driver = words.next().unwrap_or_default();
                if !driver.eq_ignore_ascii_case("api") {
                    let right = "Proa's registry format differs from CoreOS fleet's; omit the flag";
                    return Err(stop(format!("--driver={driver}: {right} to use fleetd's API")));
                }
            }
            Some(_) | None => rest.push(word),
        }
    }
    Ok(rest)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::fleetctl::args::{Command, parse};

    #[test]
    fn old_flags_pass_or_say_what_to_do() {
        let read = |line: &str| {
            let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            parse(&args, &|_| None)
        };
        let pass = [
            "--debug --driver=API --strict-host-key-checking=false --ssh-username core list-units",
            "--identity ssh list-units",
            "--known-hosts-file=/x --ssh-timeout=5 list-units --endpoint=http://a:1",
        ];
        for line in pass {
            assert!(matches!(read(line).unwrap().command, Some(Command::ListUnits(_))), "{line}");
        }
        assert!(read("--driver=etcd list-units").unwrap_err().output.contains("omit the flag"));
    }
}
