//! Gives the services of a project their built or loaded images, and `fleetctl build`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use argh::{ArgsInfo, FromArgs};
use flate2::{Compression, read::GzEncoder};
use http::Method;
use proa_base::secret::SecretBytes;
use proa_compose::{Dockerfile, Secret, dockerfile};
use proa_fleet_model::images::{self, Digest, canonical_name};
use proa_fleet_model::{service::container::PullPolicy, service::name::Name, service::spec::Workload};
use proa_image_client::{Context, Listing};
use proa_image_model::job::{self, Job};
use proa_image_model::{Listed, builds};
use proa_machine_api::About;

use super::{Error, Loaded, Remote, Selection, image, load_project, message, reuse, statuses};

/// Build the images of a Compose project in the cluster, without deploying them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "build")]
pub struct Build {
    /// run every step again
    #[argh(switch)]
    no_cache: bool,
    /// set a build argument, or pass on the variable of that name; can be repeated
    #[argh(option, arg_name = "name[=value]")]
    build_arg: Vec<String>,
    /// pull newer base images
    #[argh(switch)]
    pull: bool,
    /// services (default: all that have a build section)
    #[argh(positional)]
    services: Vec<String>,
}

/// The flags that affect builds.
#[derive(Default)]
pub struct Wishes {
    pub mode: Mode,
    /// The values of `--build-arg`.
    pub arguments: BTreeMap<String, String>,
    /// Prefers newer images in registries.
    pub pull: bool,
    pub no_cache: bool,
    /// Only looks for earlier builds.
    pub dry_run: bool,
}

/// The services that are built.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Those whose files have changed since their last build, unless they have an image to pull.
    #[default]
    IfNeeded,
    /// All that have a build section.
    Always,
    Never,
}

pub async fn run(remote: &Remote, selection: &Selection, args: &Build) -> Result<u8, Vec<Error>> {
    let mut loaded = load_project(selection, &args.services)?;
    let work = async {
        let named = loaded.services(&args.services).map_err(message)?;
        if let Some(name) = named.iter().find(|it| !loaded.builds.contains_key(it)) {
            return Err(message(format!("service {name} has no build section")));
        }
        loaded.retain(
            &loaded.builds.keys().filter(|it| named.is_empty() || named.contains(it)).cloned().collect(),
        );
        let (arguments, &Build { pull, no_cache, .. }) =
            (crate::fleetctl::exec::variables(&args.build_arg)?, args);
        resolve(
            remote,
            &mut loaded,
            &Wishes { mode: Mode::Always, arguments, pull, no_cache, dry_run: false },
        )
        .await?;
        for (name, service) in &loaded.stack.services {
            if let Workload::Container(container) = &service.spec.workload {
                println!("{name}: {}", images::abbreviate(&container.image));
            }
        }
        Ok(())
    };
    work.await.map(|()| 0).map_err(|error| vec![error])
}

/// A build whose local input has been checked.
struct Input<'a> {
    build: &'a proa_compose::Build,
    /// The main context, and those of `job.contexts`.
    contexts: Vec<Context>,
    dockerfile: Option<PathBuf>,
    secret_files: Vec<std::fs::Metadata>,
    job: job::Build,
    /// The image for each name that the Dockerfile uses. Those that are not the cluster's are left to podman.
    bases: BTreeMap<String, String>,
}

impl<'a> Input<'a> {
    fn read(
        build: &'a proa_compose::Build,
        loaded: &Loaded,
        wishes: &Wishes,
    ) -> proa_machine_api::Result<Self> {
        build.warnings.iter().for_each(|it| eprintln!("WARNING: {it}"));
        build.errors.first().map_or(Ok(()), |it| Err(it.to_string()))?;
        let (mut contexts, mut job) = (
            vec![Context::open(&build.context)?],
            job::Build { options: build.options.clone(), ..Default::default() },
        );
        job.options
            .extend(wishes.arguments.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        let dockerfile;
        (dockerfile, job.dockerfile) = match &build.dockerfile {
            Dockerfile::Inline(text) => (None, text.clone()),
            Dockerfile::Path(path) => {
                let (named, lower) =
                    (contexts[0].directory.join(path), contexts[0].directory.join("dockerfile"));
                let path =
                    if path == "Dockerfile" && !named.exists() && lower.exists() { lower } else { named };
                (Some(path.clone()), proa_image_client::read_text(&path)?)
            }
        };
        let mut bases = BTreeMap::new();
        for (name, location) in &build.contexts {
            if let Some(service) = location.strip_prefix("service:") {
                let base = loaded
                    .builds
                    .iter()
                    .find(|(it, _)| it.as_str() == format!("{}-{service}", loaded.stack.name));
                bases.insert(
                    name.clone(),
                    base.ok_or_else(|| format!("{location} is not an active service with a build section"))?
                        .1
                        .name
                        .clone(),
                );
            } else if let Some(image) = location.strip_prefix("docker-image://") {
                bases.insert(name.clone(), image.to_owned());
            } else {
                contexts.push(Context::open(location)?);
                job.contexts.push(name.clone());
            }
        }
        let adapted = adapt(&job, &contexts[0], "")?;
        bases.extend(adapted.images.into_iter().filter(|(name, _)| !build.contexts.contains_key(name)));
        if adapted.needs_empty_context {
            contexts.push(Context::empty()?);
            job.contexts.push(dockerfile::EMPTY_CONTEXT.to_owned());
        }
        let mut secret_files = Vec::new();
        for (id, secret) in &build.secrets {
            let value = match secret {
                Secret::Value(value) => value.clone(),
                Secret::File(path) => {
                    secret_files
                        .push(std::fs::metadata(path).about(format!("cannot read the secret {path}"))?);
                    SecretBytes(proa_image_client::read_bytes(Path::new(path))?)
                }
            };
            job.secrets.insert(id.clone(), value);
        }
        Ok(Self { build, contexts, dockerfile, secret_files, job, bases })
    }

    fn list(&self, secret_files: &[std::fs::Metadata]) -> proa_machine_api::Result<Vec<Listing<'_>>> {
        let dockerfiles = [self.dockerfile.as_deref()].into_iter().chain(std::iter::repeat(None));
        self.contexts
            .iter()
            .zip(dockerfiles)
            .map(|(context, dockerfile)| context.list(dockerfile, secret_files))
            .collect()
    }
}

fn adapt(job: &job::Build, context: &Context, cache_epoch: &str) -> Result<dockerfile::Adapted, String> {
    let is_link = &|path: &str| context.directory.join(path.trim_start_matches('/')).is_symlink();
    dockerfile::adapt(
        &job.dockerfile,
        dockerfile::Build { options: &job.options, directories: &job.contexts, cache_epoch, is_link },
    )
}

/// Runs the builds that the stack's services need, and replaces the names of the cluster's images by references.
pub async fn resolve(remote: &Remote, loaded: &mut Loaded, wishes: &Wishes) -> Result<(), Error> {
    let reused = reuse::decide_optional(remote, loaded, wishes).await?;
    let inputs = read_inputs(loaded, wishes)?;
    // One service's secret may be in the context of another.
    let secret_files = Vec::from_iter(inputs.values().flat_map(|it| it.secret_files.clone()));
    let mut credentials = std::collections::BTreeSet::new();
    for (name, input) in &inputs {
        let listings = input.list(&secret_files).map_err(|error| message(format!("{name}: {error}")))?;
        credentials.extend(listings.into_iter().flat_map(|it| it.credentials));
    }
    for path in credentials {
        eprintln!(
            "WARNING: {} is left out of the build, because it gives access to a cluster; add it to .dockerignore, and \
             pass it as a secret if a service needs it",
            proa_base::text::printable(&path.to_string_lossy())
        );
    }
    let listed = list_images(remote, loaded, inputs.is_empty()).await?;
    let names = listed
        .iter()
        .flat_map(|it| it.image.names.iter().map(|name| (name.clone(), images::reference(name, &it.id))));
    let (uploaded, mut built) = (BTreeMap::from_iter(names), BTreeMap::new());
    let mut references = BTreeMap::from_iter(uploaded.clone().into_iter().chain(reused));
    let project = reuse::project_with_logins(remote, &loaded.stack.name, !inputs.is_empty()).await?;
    while built.len() < inputs.len() {
        let pending = || inputs.iter().filter(|(name, _)| !built.contains_key(*name));
        let is_base_of = |base: &Input, other: &Input| {
            other.bases.values().any(|it| canonical_name(it) == canonical_name(&base.build.name))
        };
        let next = pending()
            .find(|(name, input)| !pending().any(|(other, base)| other != *name && is_base_of(base, input)));
        let (name, input) =
            next.ok_or_else(|| message("the project's images are based on each other in a cycle"))?;
        let reference = build(
            remote,
            (&loaded.stack.name, name, &project),
            (input, &secret_files),
            (&references, &listed),
            wishes,
        )
        .await
        .map_err(|error| message(format!("cannot build {name}: {error}")))?;
        references.insert(canonical_name(&input.build.name), reference.clone());
        built.insert(name.clone(), reference);
    }
    drop(inputs);
    for (name, service) in &mut loaded.stack.services {
        let Workload::Container(container) = &mut service.spec.workload else { continue };
        let known = canonical_name(&container.image);
        // As in Docker, `pull_policy: always` prefers the registry to a loaded image.
        let shared = references
            .get(&known)
            .filter(|it| container.pull != PullPolicy::Always || uploaded.get(&known) != Some(it));
        if let Some(reference) = built.get(name).or(shared) {
            (container.image, container.pull) = (reference.clone(), PullPolicy::Never);
        }
    }
    Ok(())
}

/// The builds of the stack's services, and those whose images they use.
fn read_inputs<'a>(loaded: &'a Loaded, wishes: &Wishes) -> Result<BTreeMap<Name, Input<'a>>, Error> {
    let enabled = || loaded.builds.iter().filter(|(_, it)| !it.is_optional);
    let producers = |image: &str| {
        Vec::from_iter(enabled().filter(|(_, it)| canonical_name(&it.name) == canonical_name(image)))
    };
    let (mut queue, mut inputs) = (
        Vec::from_iter(enabled().filter(|(name, _)| loaded.stack.services.contains_key(name))),
        BTreeMap::new(),
    );
    for service in loaded.stack.services.values() {
        if let Workload::Container(container) = &service.spec.workload {
            queue.extend(producers(&container.image));
        }
    }
    while let Some((name, build)) = queue.pop() {
        if !inputs.contains_key(name) {
            let input =
                Input::read(build, loaded, wishes).map_err(|error| message(format!("{name}: {error}")))?;
            queue.extend(input.bases.values().flat_map(|it| producers(it)));
            inputs.insert(name.clone(), input);
        }
    }
    Ok(inputs)
}

/// The cluster's images.
pub async fn list_images(remote: &Remote, loaded: &Loaded, is_optional: bool) -> Result<Vec<Listed>, Error> {
    let error = match image::list(remote).await {
        Ok(listed) => return Ok(listed),
        Err(error) => error,
    };
    // A cluster without the machine API has none. But a service must not silently change to a registry's image.
    let deployed = statuses(remote, Some(loaded.stack.name.as_str())).await?;
    let uses_any = deployed.iter().any(|it| it.image.as_deref().and_then(images::id_of).is_some());
    if is_optional && !uses_any { Ok(Vec::new()) } else { Err(error) }
}

/// The reference of a service's image. The cluster remembers which image an input has produced.
async fn build(
    remote: &Remote,
    (stack, name, project): (&Name, &Name, &Option<Name>),
    (input, secret_files): (&Input<'_>, &[std::fs::Metadata]),
    (references, listed): (&BTreeMap<String, String>, &[Listed]),
    wishes: &Wishes,
) -> Result<String, Error> {
    let (mut job, repository) = (input.job.clone(), &input.build.repository);
    for (alias, image) in &input.bases {
        // An image may be based on the registry's image of its own name.
        let own = references
            .get(&canonical_name(image))
            .filter(|_| canonical_name(image) != canonical_name(&input.build.name));
        // podman expands the variables in the names of a registry's images itself.
        let renamed = Some(image).filter(|it| *it != alias && !alias.contains('$'));
        job.images.extend(own.or(renamed).map(|it| (alias.clone(), it.clone())));
    }
    let (archive, files) =
        input.list(secret_files).and_then(|it| proa_image_client::archive(&it, &[])).map_err(message)?;
    // As in Docker, the value of a secret is not part of the cache's key.
    let digest = |job: &job::Build, options: &[String]| {
        let settings = serde_json::json!([
            files,
            job.dockerfile,
            options,
            job.contexts,
            job.images,
            Vec::from_iter(job.secrets.keys())
        ]);
        Digest::of(settings.to_string().as_bytes())
    };
    let (last, plain) = (builds::last(listed, (stack, name)), digest(&job, &input.build.options));
    if let Some(id) = reuse::last_build(name, last, &plain, wishes)? {
        return Ok(images::reference(repository, &id));
    }
    let flags = [(wishes.pull, "--pull=newer"), (wishes.no_cache, "--no-cache")];
    let has = |flag: &str| flags.contains(&(true, flag)) || job.options.iter().any(|it| it == flag);
    let (is_fresh, is_forced) = (has("--no-cache"), has("--no-cache") || has("--pull=newer"));
    let cache_epoch = match is_fresh {
        true => format!("{:016x}", proa_base::random::random().map(u64::from_ne_bytes).map_err(message)?),
        false => last.map(|it| it.1.cache_epoch.clone()).unwrap_or_default(),
    };
    job.dockerfile = adapt(&job, &input.contexts[0], &cache_epoch).map_err(message)?.text;
    let source = digest(&job, &job.options);
    job.dockerfile = job.dockerfile.replace(dockerfile::INPUT_DIGEST, &format!("_proa_input_{source:.16}"));
    job.options.extend(flags.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    job.project.clone_from(project);
    let known: Option<Digest> =
        remote.json(Method::POST, &format!("/v1/images/sources/{source}?project={stack}"), None).await?;
    let id = match known.filter(|_| !is_forced) {
        Some(id) => id,
        None if wishes.dry_run => {
            eprintln!("{name}: build");
            source
        }
        None => {
            let (path, input) = (
                format!("builds/{repository}/{source}?project={stack}"),
                GzEncoder::new(archive, Compression::fast()),
            );
            let id = image::send(remote, &path, &Job::Build(job), input, &format!("{name} | "))
                .await?
                .pop()
                .ok_or_else(|| message("no image"))?
                .id;
            eprintln!("{name}: built {repository}:{id:.12}");
            id
        }
    };
    let (number, arguments) = (last.map_or(0, |it| it.1.number), wishes.arguments.keys().cloned().collect());
    let note = builds::Note { number, name: input.build.name.clone(), input: plain, arguments, cache_epoch };
    if !wishes.dry_run && last.is_none_or(|(image, old)| image.id != id || *old != note) {
        reuse::record(remote, name, &id, builds::Note { number: number + 1, ..note }).await?;
    }
    Ok(images::reference(repository, &id))
}
