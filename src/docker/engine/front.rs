//! The command `docker`.

use crate::{
    bring,
    error::Error,
    place,
    podman::{ask, become_podman, persistent_containers, records},
    reserve,
};
use proa_docker_model::{
    image_name,
    line::{self, Line},
    link::Link,
    owner,
    run::{Place, Run},
    store,
};
use std::{
    convert::Infallible,
    fs,
    os::unix::process::CommandExt,
    path::Path,
    process::{self, Command},
    thread::sleep,
    time::{Duration, Instant},
};

/// Containers that vanish when they end, each with the cgroup that it was in.
const PASSING: &str = "/run/proa/containers";

/// How long `--link` waits for the other container, and between two looks.
const LINK_PATIENCE: Duration = Duration::from_secs(10);
const LINK_PAUSE: Duration = Duration::from_millis(500);

/// What `docker` answers when a container is not there.
const NO_CONTAINER: i32 = 1;

/// Does what the words after `docker` say. Mostly this process becomes the engine.
///
/// # Errors
/// [`Error`], before anything was changed.
pub fn run(words: &[String]) -> Result<Infallible, Error> {
    // SAFETY: it has no arguments and cannot fail.
    if unsafe { libc::geteuid() } != 0 {
        // Who may use docker is root on the machine; `core` may become that.
        let source = Command::new("sudo").args(["--non-interactive", "docker"]).args(words).exec();
        return Err(Error::Start { program: "sudo", source });
    }
    let line = line::read(words);
    if let Line::Engine(words) = &line
        && let Some(name) = missing(words)
    {
        eprintln!("Error: No such container: {name}");
        process::exit(NO_CONTAINER);
    }
    match line {
        Line::Engine(words) => {
            reserve::admit(&words);
            Err(become_podman(&words))
        }
        Line::Bring(words) => end(bring::bring(&words, false)?),
        Line::Run { verb, words } => start(verb, &Run::read(&words)),
    }
}

/// Ends as the engine has.
fn end(status: process::ExitStatus) -> ! {
    process::exit(status.code().unwrap_or(1))
}

/// The container that a line is about, if it is about one and there is no such.
fn missing(words: &[String]) -> Option<&str> {
    let [command, options @ .., name] = words else { return None };
    let is_plain = matches!(command.as_str(), "kill" | "rm" | "stop")
        && !name.starts_with('-')
        && options.iter().all(|option| option == "-f" || option == "--force");
    // `docker rm -f` is content if there is nothing to remove.
    if !is_plain || (command == "rm" && !options.is_empty()) {
        return None;
    }
    let containers = records("overlay-containers", "containers.json");
    (!store::has_container(&containers, name)).then_some(name)
}

fn start(verb: &str, run: &Run) -> Result<Infallible, Error> {
    reserve::restore_ballast();
    for note in &run.notes {
        eprintln!("docker: {note}");
    }
    if let Some(image) = run.image()
        && run.pull() != "never"
        && (run.pull() == "always" || !is_here(image)?)
    {
        let status = bring::bring(&["pull".into(), "--".into(), image.into()], true)?;
        if !status.success() {
            end(status);
        }
    }
    for folder in run.folders().filter(|folder| !Path::new(folder).exists()) {
        fs::create_dir_all(folder).map_err(Error::file("create", folder))?;
    }
    let mut linked = Vec::new();
    for link in &run.links {
        linked.extend(look(link, run.name().unwrap_or_default())?);
    }
    let cgroup = place::own();
    let owner = owner::cgroup(&cgroup);
    let place = Place {
        cgroup: owner,
        is_main: verb == "run" && run.is_detached() && place::stands_for_unit(&cgroup),
        replaces: run.passing_name().is_some_and(|name| is_left_over(name, owner)),
    };
    Err(become_podman(&run.words(verb, place, linked)))
}

fn is_here(image: &str) -> Result<bool, Error> {
    let images = records("overlay-images", "images.json");
    if store::has_image(&images, &image_name::candidates(image)) {
        return Ok(true);
    }
    // It may be named by its id, or by a part of it.
    Ok(!images.is_empty() && ask(&["image", "exists", image])?.is_some())
}

/// What a link gives a container. Units that are started together, as after a boot, may run this a moment
/// before the other container has begun.
fn look(link: &Link, own_name: &str) -> Result<Vec<String>, Error> {
    let begun = Instant::now();
    loop {
        let told = ask(&["container", "inspect", &link.container])?.unwrap_or_default();
        let told: serde_json::Value = serde_json::from_str(&told).unwrap_or_default();
        match link.words(&told[0], own_name) {
            Err(_) if begun.elapsed() < LINK_PATIENCE => sleep(LINK_PAUSE),
            words => return words.map_err(Error::Link),
        }
    }
}

/// Whether a container of this name is one that this unit had before it was started again:
/// the monitor may still be about to remove it. Writes down that there is one now.
fn is_left_over(name: &str, owner: &str) -> bool {
    let file = Path::new(PASSING).join(name);
    let is_same = fs::read_to_string(&file).is_ok_and(|last| last == owner);
    // Without the note the next start may meet a name that is in use, and says so.
    let _ = fs::create_dir_all(PASSING).and_then(|()| fs::write(&file, owner));
    // Somebody may have given the name to a persistent container since.
    is_same && owner != owner::ENGINE && !store::has_container(&persistent_containers(), name)
}
