//! `docker run` and `docker create`.

use std::{
    convert::Infallible,
    fs, io,
    path::Path,
    process,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use proa_docker_model::run::{Place, Run};
use proa_docker_model::{link::Link, log::Query, owner, restart};
use proa_podman_executor::podman::{self, STORAGE, ask, become_podman, persistent_containers, records};
use proa_podman_executor::{Error, bring, reserve};
use proa_podman_model::{image_name, store};

use crate::unit::{self, Caller};
use crate::{logs, sys};

/// Containers that vanish when they end, each with the cgroup that it was in.
const PASSING: &str = "/run/proa/containers";

/// How long `--link` waits for the other container, and between two looks.
const LINK_PATIENCE: Duration = Duration::from_secs(10);
const LINK_PAUSE: Duration = Duration::from_millis(500);

/// Between two waits for a container that its policy restarts.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// Creates a container, and starts it if `verb` is `run`. Usually this process becomes podman.
pub fn run(verb: &str, mut run: Run, caller: &Caller) -> Result<Infallible, Error> {
    reserve::restore_ballast();
    for note in &run.notes {
        eprintln!("docker: {note}");
    }
    if let Some(image) = run.image() {
        pull(run.pull(), image, &run.pull_words(image))?;
    }
    create_mount_sources(&mut run)?;
    let mut linked = Vec::new();
    for link in &run.links {
        linked.extend(look(link, run.name().unwrap_or_default())?);
    }
    let (owner, starts) = (caller.owner(), verb == "run");
    let place = Place {
        cgroup: owner,
        is_main: starts && run.is_detached() && caller.stands_for_unit(),
        replaces: run.passing_name().is_some_and(|name| is_left_over(name, owner)),
    };
    if starts {
        unit::add_stop_hook(owner, run.name());
        if run.has_restart_policy() && !run.is_detached() && caller.stands_for_unit() {
            eprintln!(
                "docker: --restart has no effect, because the unit ends with the container; use Restart= or -d"
            );
        }
    }
    let follows_restarts = place.is_main && run.has_restart_policy();
    let workdir =
        run.workdir_in_image().filter(|path| run.image().is_some_and(|image| !has_path(image, path)));
    if workdir.is_none() && !follows_restarts {
        return Err(become_podman(&run.words(verb, place, linked)));
    }
    let id = podman::output(&run.words("create", place, linked))?;
    if let Some(workdir) = workdir {
        create_workdir(&id, workdir)?;
    }
    if !starts {
        println!("{id}");
        process::exit(0);
    }
    if follows_restarts {
        return follow_restarts(&id);
    }
    Err(become_podman(&run.start_words(&id, place)))
}

/// Runs the pull command `words` if the pull policy requires it.
pub fn pull(policy: &str, image: &str, words: &[String]) -> Result<(), Error> {
    let is_optional = match policy {
        "never" => return Ok(()),
        "always" => false,
        "missing" | "newer" => is_here(image)?,
        _ => {
            return Err(Error::Usage(format!(
                "invalid pull policy {policy:?}: expected always, missing or never"
            )));
        }
    };
    if is_optional && policy == "missing" {
        return Ok(());
    }
    let status = bring::bring(words, true)?;
    if status.success() || is_optional { Ok(()) } else { Err(Error::Podman(status)) }
}

/// Docker creates the source of a bind mount if it is missing.
fn create_mount_sources(run: &mut Run) -> Result<(), Error> {
    let missing: Vec<String> =
        run.folders().filter(|path| !Path::new(path).exists()).map(str::to_owned).collect();
    for path in missing {
        match fs::create_dir_all(&path) {
            // Units mount the libraries of CoreOS's `docker` along with it. This one needs none.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem && path.contains(".so") => {
                eprintln!("docker: the library {path} does not exist and is not mounted");
                run.drop_mount(&path);
            }
            created => created.map_err(Error::file("create", path))?,
        }
    }
    Ok(())
}

/// Whether the layers of an image show that it has this directory.
fn has_path(image: &str, path: &str) -> bool {
    let (images, layers) =
        (records("overlay-images", "images.json"), records("overlay-layers", "layers.json"));
    let layers = store::layers_of(&images, &layers, &image_name::candidates(image));
    // A symbolic link on the way would lead into the machine's own files.
    let is_in_layer = |layer: &&str| {
        let root = format!("{STORAGE}/overlay/{layer}/diff");
        let resolved = fs::canonicalize(format!("{root}{path}")).ok()?;
        Some(resolved.starts_with(root) && resolved.is_dir())
    };
    layers.iter().find_map(is_in_layer) == Some(true)
}

/// Creates the working directory in a new container. podman's command line cannot.
fn create_workdir(id: &str, path: &str) -> Result<(), Error> {
    let root = podman::output(&["mount", id])?;
    // In a chroot, the image's symbolic links cannot lead out of it.
    let created =
        sys::with_own_root(|| std::os::unix::fs::chroot(&root).and_then(|()| fs::create_dir_all(path)));
    podman::output(&["unmount", id])?;
    if created.is_err() {
        ask(&["rm", "--volumes", id])?;
    }
    created.map_err(Error::file("create the working directory", path))
}

/// Starts a container, and prints its output until its policy no longer restarts it.
fn follow_restarts(id: &str) -> Result<Infallible, Error> {
    podman::output(&["start", id])?;
    let follower = logs::segments(&podman::inspect(id)?).map(|segments| {
        let query = Query { follow: true, ..Query::default() };
        (
            segments.keep_live(),
            thread::spawn(move || logs::copy(&segments, &query, &mut logs::Console::default())),
        )
    });
    let status = loop {
        // This returns when the monitor exits, which is after the restart.
        let status = podman::output(&["wait", id])?;
        let container = podman::inspect(id)?;
        if container["State"]["Running"] != true && !restart::is_due(&container) {
            break status;
        }
        sleep(RESTART_PAUSE);
    };
    if let Some((lock, thread)) = follower {
        drop(lock);
        // A failure to print does not change the container's status.
        let _ = thread.join();
    }
    process::exit(status.parse().unwrap_or(1))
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
        match link.words(&podman::inspect(&link.container)?, own_name) {
            Err(_) if begun.elapsed() < LINK_PATIENCE => sleep(LINK_PAUSE),
            words => return words.map_err(Error::Invalid),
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
