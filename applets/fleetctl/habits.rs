//! The flags and commands of Docker Compose that fleetctl lacks: each is either harmless or has a counterpart.

use argh::EarlyExit;

use super::args::stop;
use super::globals::command_word;

/// Commands, and their flags that only affect Docker's output. A trailing `=` marks one with a value.
#[rustfmt::skip]
const DROPPED: [(&str, &str); 3] = [
    ("up run",       "--quiet-pull --quiet-build"),
    ("build",        "-q --quiet"),
    ("up run build", "--progress= --ansi="),
];

/// Commands, their flags, and what to use instead.
#[rustfmt::skip]
const REFUSED: [(&str, &str, &str); 14] = [
    ("logs",              "--index",                      "name the replica as fleetctl ps does, such as fleetctl logs web@2"),
    ("exec",              "-d --detach",                  "run fleetctl exec SERVICE sh -c 'COMMAND >/dev/null 2>&1 &'"),
    ("run",               "-d --detach",                  "give a service deploy.mode: replicated-job, and run fleetctl up --no-block"),
    ("run",               "-v --volume",                  "mount it in the Compose file, or send the data to standard input"),
    ("run",               "--name",                       "fleetctl ps --all shows the name that the container gets"),
    ("run",               "-P --service-ports --publish", "run fleetctl port-forward with the name from fleetctl ps --all"),
    ("stop restart down", "-t --timeout",                 "set stop_grace_period in the Compose file"),
    ("up",                "--wait-timeout",               "use --timeout with a unit, such as 90s"),
    ("up",                "-t",                           "set stop_grace_period in the Compose file"),
    ("up",                "--no-recreate",                "name the new services, and add --no-deps"),
    ("up",                "--abort-on-container-exit --exit-code-from", "fleetctl run SERVICE exits with its status"),
    ("down",              "--rmi",                        "the cluster removes unused images by itself"),
    ("cp",                "-a --archive",                 "to keep owners, run tar through fleetctl exec"),
    ("cp",                "-",                            "for a tar stream, run fleetctl exec SERVICE tar -cf - PATH"),
];

/// Commands, and what to run instead.
#[rustfmt::skip]
const COMMANDS: [(&str, &str); 7] = [
    ("pull", "fleetctl outdated lists the tags that have moved, and fleetctl up --pull deploys them"),
    ("kill", "run fleetctl stop, or fleetctl exec SERVICE kill -SIGNAL 1"),
    ("top",  "run fleetctl stats, or fleetctl exec SERVICE ps"),
    ("rm",   "run fleetctl down PROJECT-SERVICE"),
    ("ls",   "run fleetctl list-services"),
    ("port", "fleetctl ps lists the published ports"),
    ("wait", "fleetctl up, start and run wait by themselves"),
];

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// Whether a flag of `exec` or `run`, without its dashes, has the next word as its value.
pub fn takes_value(flag: &str, next: Option<&String>) -> bool {
    has("progress ansi", flag) || (flag == "pull" && next.is_some_and(|it| has("always missing never", it)))
}

/// The command line without the flags that change nothing.
///
/// # Errors
/// The counterpart of a flag or a command.
pub fn translate(words: Vec<String>) -> Result<Vec<String>, EarlyExit> {
    let command =
        command_word(&Vec::from_iter(words.iter().map(String::as_str))).unwrap_or_default().to_owned();
    if let Some((_, advice)) = COMMANDS.iter().find(|it| it.0 == command) {
        return Err(stop(format!("there is no command {command}; {advice}")));
    }
    let (mut kept, mut words) = (Vec::new(), words.into_iter().peekable());
    while let Some(word) = words.next_if(|it| it != "--") {
        let is_own = kept.contains(&command);
        if let Some((.., advice)) =
            REFUSED.iter().find(|it| is_own && has(it.0, &command) && has(it.1, &word))
        {
            return Err(stop(format!("{command} does not support {word}; {advice}")));
        }
        let is_dropped = |flag: &str| DROPPED.iter().any(|it| has(it.0, &command) && has(it.1, flag));
        if is_dropped(&format!("{word}=")) {
            words.next();
        } else if word == "--pull" && has("up run", &command) {
            match words.next_if(|it| has("always missing never", it)).as_deref() {
                Some("missing") => {}
                Some("never") => {
                    return Err(stop("--pull never: set pull_policy: never in the Compose file".into()));
                }
                Some(_) | None => kept.push(word),
            }
        } else if !is_dropped(&word) {
            kept.push(word);
        }
    }
    kept.extend(words);
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use crate::fleetctl::{args::parse, separate_program};

    #[test]
    fn each_habit_works_or_names_its_counterpart() {
        let read =
            |line: &str| parse(&separate_program(line.split(' ').map(str::to_owned).collect()), &|_| None);
        #[rustfmt::skip]
        let same = [
            ("up -d --quiet-pull --pull always web",     "up -d --pull web"),
            ("up --pull=missing",                        "up"),
            ("--progress plain build -q web",            "build web"),
            ("run --pull always --quiet-pull web ls -v", "run --pull web ls -v"),
        ];
        for (habit, own) in same {
            let [habit, own] = [habit, own].map(|it| format!("{:?}", read(it).expect(it)));
            assert_eq!(habit, own);
        }
        #[rustfmt::skip]
        let refused = [
            ("pull web", "outdated"), ("-p shop ls", "list-services"), ("run -v a:/b web ls", "Compose file"),
            ("stop -t 5 web", "stop_grace_period"), ("cp web:/a -", "tar"), ("logs --index 2 web", "web@2"),
            ("exec -d web sleep 9", "sh -c"), ("ps --format {{.Name}}", "jq"),
        ];
        for (habit, counterpart) in refused {
            assert!(read(habit).is_err_and(|it| it.output.contains(counterpart)), "{habit}");
        }
    }
}
