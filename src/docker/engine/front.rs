//! Runs a `docker` command with podman, as root in the machine's own namespaces.

use std::{
    convert::Infallible,
    env,
    io::{self, Write},
    path::Path,
    process::{self, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use proa_docker_model::line::{self, Line};
use proa_docker_model::options::{self, Opt};
use proa_docker_model::{log::Query, run::Run, tables};
use proa_podman_executor::podman::{self, PODMAN, become_podman, records};
use proa_podman_executor::{Error, bring, reserve};
use proa_podman_model::store;

use crate::unit::{Caller, Start};
use crate::{create, logs, network, sys};

/// podman's exit status for its own errors. Docker has it only for `run` and for bad flags.
const PODMAN_ERROR: i32 = 125;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a command for `caller`, whose working directory is `cwd`, and exits with its status.
pub fn run(words: &[String], caller: &Caller, cwd: &str) -> Result<Infallible, Error> {
    if let Some(name) = missing(words) {
        eprintln!("Error: No such container: {name}");
        process::exit(1);
    }
    reserve::admit(words);
    let config = env::var("DOCKER_CONFIG").ok().filter(|path| !path.is_empty());
    let status =
        match line::read(words, config.as_deref().unwrap_or("/root/.docker")).map_err(Error::Usage)? {
            Line::Run { verb, words } => {
                return create::run(verb, Run::read(&words, cwd).map_err(Error::Usage)?, caller);
            }
            Line::Bring(words) => bring::bring(&words, false)?,
            Line::Engine(words) => engine(&words)?,
            Line::Translated(kind, words) => {
                let output = podman::podman().args(words).stderr(Stdio::inherit()).output();
                let output = output.map_err(|source| Error::Start { program: PODMAN, source })?;
                let text = kind.translate(&String::from_utf8_lossy(&output.stdout));
                printed(io::stdout().write_all(text.as_bytes()))?;
                output.status
            }
            Line::Containers { verb, options, names } => match verb.as_str() {
                "start" => start(options, &names, caller)?,
                "logs" => print_log(options, &names)?,
                _ => stop(&verb, options, &names, caller)?,
            },
        };
    process::exit(status.code().filter(|code| *code != PODMAN_ERROR).unwrap_or(1))
}

/// A reader that has gone, such as `head`, is not an error.
fn printed(result: io::Result<()>) -> Result<(), Error> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.map_err(Error::file("write to", "standard output")),
    }
}

fn wait_for_podman(words: &[String]) -> Result<ExitStatus, Error> {
    sys::end_with_parent(podman::podman().args(words))
        .status()
        .map_err(|source| Error::Start { program: PODMAN, source })
}

fn engine(words: &[String]) -> Result<ExitStatus, Error> {
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // These forward signals, and exit with the status of another program.
        ["attach" | "compose" | "exec", ..] => Err(become_podman(words)),
        ["network", "reload", ..] => {
            network::set_up().and_then(|()| wait_for_podman(words)).inspect(|_| network::allow_store_access())
        }
        ["network", "connect", ..] => wait_for_podman(words).inspect(|_| network::allow_store_access()),
        _ => wait_for_podman(words),
    }
}

/// The container that a line is about, if it is about one and there is no such.
fn missing(words: &[String]) -> Option<&str> {
    let is_missing =
        |name: &&String| !store::has_container(&records("overlay-containers", "containers.json"), name);
    if let [command, rest @ ..] = words
        && ["attach", "exec"].contains(&command.as_str())
    {
        let (options, rest) = tables::EXEC.split(rest);
        return rest
            .first()
            .filter(|_| !options::is_on(&options, "latest"))
            .filter(is_missing)
            .map(String::as_str);
    }
    let [command, options @ .., name] = words else { return None };
    let is_plain = matches!(command.as_str(), "kill" | "rm" | "stop")
        && !name.starts_with('-')
        && options.iter().all(|option| option == "-f" || option == "--force");
    // `docker rm -f` is content if there is nothing to remove.
    if !is_plain || (command == "rm" && !options.is_empty()) {
        return None;
    }
    is_missing(&name).then_some(name)
}

fn start(mut options: Vec<Opt>, names: &[String], caller: &Caller) -> Result<ExitStatus, Error> {
    // A unit's main process must last as long as its container, and can attach to only one.
    let is_main = caller.stands_for_unit();
    if (is_main && names.len() == 1) || options::is_on(&options, "interactive") {
        options.push(Opt::new("attach", "true"));
    }
    let words = options::join("start", &options, names);
    if options::is_on(&options, "attach") {
        names.iter().try_for_each(|name| caller.claim(name, Start::Attached))?;
        return Err(become_podman(&words));
    }
    let start = if is_main { Start::ForOwner } else { Start::Detached };
    names.iter().try_for_each(|name| caller.claim(name, start))?;
    wait_for_podman(&words)
}

/// `stop` and `restart`. podman lacks their `--signal`.
fn stop(verb: &str, mut options: Vec<Opt>, names: &[String], caller: &Caller) -> Result<ExitStatus, Error> {
    if verb == "restart" {
        names.iter().try_for_each(|name| caller.claim(name, Start::ForOwner))?;
    }
    let Some(signal) = options::value(&options, "signal").filter(|_| !names.is_empty()) else {
        return wait_for_podman(&options::join(verb, &options, names));
    };
    let timeout_s = options::value(&options, "time").or(options::value(&options, "timeout")).map(|text| {
        text.parse::<i64>().map_err(|_| Error::Usage(format!("invalid timeout {text:?}: expected seconds")))
    });
    let (timeout_s, started, mut running) = (timeout_s.transpose()?, Instant::now(), Vec::new());
    for name in names {
        let container = podman::inspect(name)?;
        if container.is_null() {
            return Err(Error::Invalid(format!("no such container: {name}")));
        }
        if verb == "restart" && container["HostConfig"]["AutoRemove"] == true {
            return Err(Error::Invalid(format!("cannot restart {name} with --signal, because it has --rm")));
        }
        running.extend(Some(container).filter(|container| container["State"]["Running"] == true));
    }
    for container in &running {
        podman::output(&["kill", "--signal", signal, podman::id(container)])?;
    }
    for container in &running {
        let timeout_s = timeout_s.or(container["Config"]["StopTimeout"].as_i64()).unwrap_or_default();
        // A negative timeout is infinite.
        let timeout = timeout_s.try_into().map_or(Duration::MAX, Duration::from_secs);
        while Path::new(&format!("/proc/{}", container["State"]["Pid"])).exists()
            && started.elapsed() < timeout
        {
            thread::sleep(POLL_INTERVAL);
        }
    }
    options.retain(|option| !["signal", "time", "timeout"].contains(&option.name.as_str()));
    options.push(Opt::new("time", "0"));
    // A container with `--rm` may be gone by now.
    options.extend((verb == "stop").then(|| Opt::new("ignore", "true")));
    wait_for_podman(&options::join(verb, &options, names))
}

fn print_log(mut options: Vec<Opt>, names: &[String]) -> Result<ExitStatus, Error> {
    // podman records no details, and has no `all`.
    options.retain(|option| option.name != "details" && *option != Opt::new("tail", "all"));
    let is_plain = |option: &Opt| match option.name.as_str() {
        "tail" => option.value.as_deref().is_some_and(|count| count.parse::<i64>().is_ok()),
        name => ["follow", "since", "timestamps", "until"].contains(&name),
    };
    let query = Query::new(
        |name| options::is_on(&options, name),
        |name| options::value(&options, name),
        logs::parse_time,
    );
    if let ([name], Some(query)) = (names, query)
        && options.iter().all(is_plain)
        && let Some(segments) = logs::segments(&podman::inspect(name)?)
    {
        return printed(logs::copy(&segments, &query, &mut logs::Console::default()))
            .map(|()| ExitStatus::default());
    }
    wait_for_podman(&options::join("logs", &options, names))
}
