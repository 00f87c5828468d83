//! `fleetctl up`.

use std::io;

use proa_base::text::printable;
use proa_fleet_model::images::{self, Digest};
use proa_fleet_model::service::spec::Workload;
use proa_fleet_model::service::submit::{Options, Submission};
use proa_fleet_model::service::{from_unit, name::Name, spec::Stack};

use super::args::Up;
use super::{
    Error, Loaded, Remote, Selection, build, cluster_name, is_unit_file, load_project, message, origin,
    print_report, progress, submit, units,
};
use crate::fleetctl::{exec, remote};

/// Whether an argument of `up` is a service. A directory of that name counts only if it has a Compose file.
fn is_service_word(word: &str) -> bool {
    let has = |file| std::path::Path::new(word).join(file).exists();
    let is_project = proa_compose::FILE_NAMES.into_iter().any(has);
    let is_file = std::path::Path::new(word).is_file()
        || [".yaml", ".yml"].iter().any(|it| word.to_lowercase().ends_with(it));
    word.parse::<Name>().is_ok() && !is_unit_file(word) && !is_file && !is_project
}

fn load(outer: &Selection, args: &Up) -> Result<Loaded, Vec<Error>> {
    let (words, files): (Vec<String>, Vec<String>) =
        args.files.iter().cloned().partition(|it| is_service_word(it));
    let selection =
        outer.with([args.file.clone(), files].concat(), &args.project_name, &args.profile, &args.env_file);
    if let Some(file) = selection.files.iter().find(|file| is_unit_file(file)) {
        if selection.files.len() > 1
            || !words.is_empty()
            || !(Selection { files: Vec::new(), ..selection.clone() }).is_default()
        {
            return Err(vec![message(format!(
                "{file} cannot be combined with other files or Compose options"
            ))]);
        }
        return Ok(Loaded {
            stack: load_unit(file).map_err(|error| vec![error])?,
            inactive: Vec::new(),
            builds: Default::default(),
            paths: None,
        });
    }
    let mut loaded = load_project(&selection, &words)?;
    if !words.is_empty() {
        let named = loaded.services(&words).map_err(|it| vec![message(it)])?;
        loaded.retain(&if args.no_deps {
            named.into_iter().collect()
        } else {
            loaded.with_dependencies(named)
        });
    }
    Ok(loaded)
}

fn load_unit(path: &str) -> Result<Stack, Error> {
    let name = units::name(path)?;
    let missing = || units::Error::File { path: path.into(), source: io::ErrorKind::NotFound.into() };
    let file = units::on_disk(path, &name)?.ok_or_else(missing)?.file;
    if file.options().iter().any(|option| option.name == "Environment") {
        eprintln!(
            "WARNING: {}: viewers can read Environment= in a unit file; use Secret= for credentials",
            printable(path)
        );
    }
    from_unit::stack(&name, &file).map_err(|text| message(format!("{path}: {text}")))
}

pub async fn run(remote: &Remote, outer: &Selection, args: &Up) -> Result<u8, Vec<Error>> {
    deploy(remote, load(outer, args)?, args).await.map_err(|error| vec![error])
}

/// Gets a deployer's refusal before the builds instead of after them. Other errors are left to the real submission.
async fn check_permission(remote: &Remote, loaded: &Loaded) -> Result<(), Error> {
    let mut stack = loaded.stack.clone();
    for (_, definition) in stack.services.iter_mut().filter(|it| loaded.builds.contains_key(it.0)) {
        if let Workload::Container(container) = &mut definition.spec.workload {
            container.image = images::reference("unbuilt", &Digest::of(b""));
        }
    }
    let options = Options {
        dry_run: true,
        remove_orphans: true,
        inactive: loaded.inactive.clone(),
        ..Options::default()
    };
    match submit(remote, &Submission { stack, options }).await {
        Err(error @ Error::Remote(remote::Error::Refused { status: http::StatusCode::FORBIDDEN, .. })) => {
            Err(error)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn deploy(remote: &Remote, mut loaded: Loaded, args: &Up) -> Result<u8, Error> {
    let Up { dry_run, pull, force_recreate, remove_orphans, new_volumes, no_deps, .. } = *args;
    for (service, count) in &args.scale {
        let name = loaded.service(service.as_str()).map_err(message)?;
        let definition = loaded.stack.services.get_mut(&name).expect("it was found there");
        if definition.spec.global {
            return Err(message(format!(
                "cannot scale {name}: a global service has one replica on each machine"
            )));
        }
        definition.replicas = Some(*count);
    }
    let mode = match (args.build, args.no_build) {
        (true, true) => return Err(message("specify only one of --build and --no-build")),
        (true, false) => build::Mode::Always,
        (false, true) => build::Mode::Never,
        (false, false) => build::Mode::IfNeeded,
    };
    let wishes =
        build::Wishes { mode, pull, dry_run, arguments: exec::variables(&args.build_arg)?, no_cache: false };
    let origin = loaded.paths.as_ref().map(origin::of);
    let stack = &loaded.stack;
    origin::check(remote, &stack.name, dry_run || args.yes, |it| origin.as_ref()?.concern(stack, it)).await?;
    eprintln!("Project {} on cluster {}", stack.name, printable(&cluster_name(remote)));
    if !loaded.builds.is_empty() && !dry_run {
        check_permission(remote, &loaded).await?;
    }
    build::resolve(remote, &mut loaded, &wishes).await?;
    let Loaded { stack, inactive, .. } = loaded;
    let options = Options {
        dry_run,
        pull,
        force_recreate,
        remove_orphans,
        new_volumes,
        no_deps,
        inactive,
        origin,
        confined: false,
    };
    let submission = Submission { stack, options };
    let report = submit(remote, &submission).await?;
    print_report(&report);
    if dry_run || (args.no_block && !args.wait) {
        return Ok(0);
    }
    progress::wait(remote, Some(submission.stack.name.as_str()), &report, args.timeout).await
}
