//! Which command of docker a line is, and the same line for the engine.

use crate::{
    options::{self, Opt, Table},
    response::{DOCKER_NETWORK, Output, PODMAN_NETWORK},
    tables, template,
};

/// What is to be done with a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// `run` or `create`, with the words after it.
    Run {
        /// Which of the two.
        verb: &'static str,
        /// The words after it.
        words: Vec<String>,
    },
    /// The engine brings images to this machine: they must be safe on the disk afterwards.
    Bring(Vec<String>),
    /// `start`, `stop`, `restart` or `logs`.
    Containers {
        /// The command.
        verb: String,
        /// Its options.
        options: Vec<Opt>,
        /// The containers.
        names: Vec<String>,
    },
    /// podman does it, and its output is translated.
    Translated(Output, Vec<String>),
    /// The engine does it.
    Engine(Vec<String>),
}

/// Options before the command.
const GLOBAL: Table = Table {
    switches: &["debug", "help", "tls", "tlsverify", "version"],
    valued: &["config", "context", "host", "log-level", "tlscacert", "tlscert", "tlskey"],
    letters: &[
        ('D', "debug"),
        ('H', "host"),
        ('c', "context"),
        ('h', "help"),
        ('l', "log-level"),
        ('v', "version"),
    ],
};

/// Long options that docker took with one dash, of the commands other than `run`.
const OLD: &[&str] = &[
    "all", "force", "link", "no-cache", "no-trunc", "notrunc", "quiet", "rm", "size", "tail", "tag", "time",
];

/// The commands that are translated, by their newer, longer form (`docker image pull`).
#[rustfmt::skip]
const GROUPED: &[(&str, &[&str])] = &[
    ("container", &["attach", "commit", "cp", "create", "exec", "export", "logs", "restart", "run", "start", "stop"]),
    ("image",     &["build", "import", "load", "pull", "save"]),
    ("builder",   &["build"]),
    ("buildx",    &["build"]),
    ("system",    &["info"]),
];

/// Splits a command line into the global options and the command in its short form.
///
/// # Errors
/// An unknown global option.
pub fn split(words: &[String]) -> Result<(Vec<Opt>, Vec<String>), String> {
    let (options, rest) = GLOBAL.parse(words)?;
    let is_grouped = |first: &str, second: &str| {
        GROUPED.iter().any(|(group, commands)| first == *group && commands.contains(&second))
    };
    let command = match rest {
        [] => options.iter().filter(|one| one.is_on("help") || one.is_on("version")).map(Opt::word).collect(),
        [first, second, ..] if is_grouped(first, second) => rest[1..].to_vec(),
        [first, second, rest @ ..] if first == "container" && ["ls", "list", "ps"].contains(&&**second) => {
            options::join("ps", &[], rest)
        }
        _ => rest.to_vec(),
    };
    Ok((options, command))
}

/// Reads a command from [`split`]. `config` is the directory of Docker's `config.json`.
///
/// # Errors
/// An unknown option.
pub fn read(words: &[String], config: &str) -> Result<Line, String> {
    let Some((command, rest)) = words.split_first() else { return Ok(Line::Engine(Vec::new())) };
    let line = |words: Vec<String>| options::join(command, &[], &words);
    let mapped =
        |translate: fn(&str) -> String| line(modern(rest).iter().map(|word| translate(word)).collect());
    let containers = |table: &Table| {
        let (options, names) = table.parse_interspersed(rest)?;
        Ok::<_, String>(Line::Containers { verb: command.clone(), options, names })
    };
    // podman's own file of logins does not survive a reboot. It also reads Docker's.
    let logins = [Opt::new("compat-auth-file", format!("{config}/config.json"))];
    Ok(match (command.as_str(), rest.first().map_or("", String::as_str)) {
        ("run", _) => Line::Run { verb: "run", words: rest.to_vec() },
        ("create", _) => Line::Run { verb: "create", words: rest.to_vec() },
        ("exec", _) => {
            let (options, rest) = tables::EXEC.parse(rest)?;
            Line::Engine(options::join(command, &options, rest))
        }
        ("start", _) => containers(&tables::START)?,
        ("stop" | "restart", _) => containers(&tables::STOP)?,
        ("logs", _) => containers(&tables::LOGS)?,
        ("inspect", _) | ("container", "inspect") => {
            Line::Translated(Output::Containers, mapped(template::modern))
        }
        ("info", _) => Line::Engine(mapped(template::info)),
        ("network", "inspect" | "ls" | "list") => Line::Translated(Output::Networks, mapped(network)),
        ("network", "connect" | "disconnect" | "exists") => Line::Engine(mapped(network)),
        ("volume", "create") => {
            Line::Engine([&words[..2], &["--ignore".to_owned()], &volume(&rest[1..])].concat())
        }
        // The proxy variables are for the pull. Docker passes them to a build only as `--build-arg`.
        ("build", _) => {
            Line::Bring(options::join(command, &[Opt::new("http-proxy", "false")], &modern(rest)))
        }
        ("commit" | "import" | "load" | "pull", _) => Line::Bring(line(modern(rest))),
        ("login", _) => Line::Engine(options::join(command, &logins, &login(&modern(rest)))),
        ("logout", _) => Line::Engine(options::join(command, &logins, &modern(rest))),
        // Units have `docker ps -a | grep web` where there is no shell, and Docker ignored the arguments.
        ("ps", _) => {
            let words = line(tables::PS.parse(rest)?.0.iter().map(|option| filter(&option.word())).collect());
            let shows_networks = words.iter().any(|word| word.contains(".Networks"));
            if shows_networks { Line::Translated(Output::Networks, words) } else { Line::Engine(words) }
        }
        _ => Line::Engine(line(modern(rest))),
    })
}

/// An argument of `docker network`.
fn network(word: &str) -> String {
    match word.strip_suffix(DOCKER_NETWORK) {
        Some(start) if start.is_empty() || start.ends_with("name=") => format!("{start}{PODMAN_NETWORK}"),
        _ => word.replace(".IPAM.Config", ".Subnets"),
    }
}

/// Docker also accepts the name of a new volume as `--name`.
fn volume(words: &[String]) -> Vec<String> {
    let words = words.iter().filter(|word| *word != "--name");
    words.map(|word| word.strip_prefix("--name=").unwrap_or(word).to_owned()).collect()
}

/// The words with two dashes before each long option.
fn modern(words: &[String]) -> Vec<String> {
    let fix = |word: &String| {
        let body = word.strip_prefix('-').filter(|body| !body.starts_with('-'))?;
        let name = body.split('=').next().unwrap_or_default();
        let value = &body[name.len()..];
        OLD.contains(&name).then(|| format!("--{name}{value}"))
    };
    words.iter().map(|word| fix(word).unwrap_or_else(|| word.clone())).collect()
}

/// Docker's names begin with a slash where a filter sees them.
fn filter(word: &str) -> String {
    if word.strip_prefix("--filter=network=") == Some(DOCKER_NETWORK) {
        return format!("--filter=network={PODMAN_NETWORK}");
    }
    word.replace("name=^/", "name=^").replace("name=/", "name=^").replace("--notrunc", "--no-trunc")
}

/// Docker asked for a mail address until 2016.
fn login(words: &[String]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "-e" | "-email" | "--email" => drop(words.next()),
            word if ["-e=", "-email=", "--email="].iter().any(|start| word.starts_with(start)) => {}
            word => kept.push(word.to_owned()),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, want: &str) {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (kind, words) = match read(&split(&words).expect(line).1, "/root/.docker").expect(line) {
            Line::Containers { verb, options, names } => {
                ("containers:", options::join(&verb, &options, &names))
            }
            Line::Translated(_, words) => ("translated:", words),
            Line::Run { verb, words } => ("run:", [vec![verb.to_owned()], words].concat()),
            Line::Bring(words) => ("bring:", words),
            Line::Engine(words) => ("engine:", words),
        };
        assert_eq!(format!("{kind} {}", words.join(" ")), want, "{line}");
    }

    #[test]
    fn lines_of_ten_years_are_the_engines() {
        #[rustfmt::skip]
        let cases = [
            ("run -rm redis",                         "run: run -rm redis"),
            ("-H unix:///var/run/docker.sock ps -q",  "engine: ps --quiet"),
            ("ps -q --filter=name=^/web_",            "engine: ps --quiet --filter=name=^web_"),
            ("ps -q -f name=web | xargs --no-run-if-empty", "engine: ps --quiet --filter=name=web"),
            ("ps -a -notrunc",                        "engine: ps --all --no-trunc"),
            ("pull redis:latest",                     "bring: pull redis:latest"),
            ("image pull redis",                      "bring: pull redis"),
            ("image prune -f",                        "engine: image prune -f"),
            ("container run redis",                   "run: run redis"),
            ("container ls -a",                       "engine: ps --all"),
            ("login -u a -p b -e a@example.org quay.io", "engine: login --compat-auth-file=/root/.docker/config.json -u a -p b quay.io"),
            ("stop -t 3 web",                         "containers: stop --time=3 web"),
            ("container logs web -n all",             "containers: logs --tail=all web"),
            ("volume create --name data",             "engine: volume create --ignore data"),
            ("network inspect bridge my-bridge",      "translated: network inspect podman my-bridge"),
            ("network create -d bridge mine",         "engine: network create -d bridge mine"),
            ("ps --sort names -f network=bridge",     "engine: ps --sort=names --filter=network=podman"),
            ("system info -f {{.ServerVersion}}",     "engine: info -f {{.Version.Version}}"),
            ("rm -f web",                             "engine: rm -f web"),
            ("exec -it web ls -all",                  "engine: exec --interactive --tty web ls -all"),
            ("build -rm -t web .",                    "bring: build --http-proxy=false --rm -t web ."),
            ("inspect -f {{.Id}} web",                "translated: inspect -f {{.Id}} web"),
            ("container inspect -f={{(x).HostIp}} web", "translated: container inspect -f={{(x).HostIP}} web"),
            ("--version",                             "engine: --version"),
            ("-v",                                    "engine: --version"),
        ];
        for (line, want) in cases {
            check(line, want);
        }
    }
}
