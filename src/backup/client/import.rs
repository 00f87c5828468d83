//! Uploads exports, tar files and directories into volumes.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use proa_backup_model::api::{Origin, Request};
use proa_backup_model::destination::check_replicas;
use proa_backup_model::manifest::{Export, MANIFEST};
use proa_backup_model::routes;
use proa_backup_model::successors::{current, destination};
use proa_base::percent::component;
use proa_machine_api::{About, Result, inventory::Machine};
use proa_machine_client::{Cluster, Consent, say, wire};
use proa_volume_model::inventory::{Volume, connected, size};
use proa_volume_model::operation::{Item, Kind, Message, Upload};
use proa_volume_operations_client::operation::{Channel, Planned};
use proa_volume_operations_model::destination::{Destination, plain_destination};

use crate::{commands, snapshots::Directory};

/// The programs for compressed tar files, by their magic numbers.
const DECOMPRESSORS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\xfd7zXZ", "xz"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"BZh", "bzip2")];

/// The flags of `proactl volume import`.
pub struct Options<'a> {
    /// Imports only the exported volumes of this service.
    pub service: Option<&'a str>,
    /// The volume that gets the directory, the tar file or the only exported volume.
    pub volume: Option<&'a str>,
    /// The machine for the data, instead of its current one.
    pub to: Option<&'a Machine>,
    /// The user and group that get all files.
    pub owner: Option<(u32, u32)>,
}

/// One volume's new data.
pub(crate) struct Part {
    pub destination: Destination,
    /// The file or directory on this computer, or else the name of the origin's repository.
    path: PathBuf,
    origin: Option<Origin>,
    upload: Upload,
    /// Whether it gets only the top directory of its origin.
    pub is_emptied: bool,
    /// A further sentence of the plan.
    pub remark: String,
}

impl Part {
    /// `None` if the export's files are part of another one.
    pub fn of(export: &Export, volumes: &[Volume]) -> Option<Self> {
        let upload = Upload { markers: export.markers.clone(), ..Upload::default() };
        let path =
            export.origin.as_ref().map(|it| &it.repository).or(export.archive.as_ref().map(|it| &it.file));
        Some(Self {
            destination: destination(export, volumes),
            path: path?.into(),
            origin: export.origin.clone(),
            upload,
            is_emptied: false,
            remark: String::new(),
        })
    }

    /// Makes the data that of another volume, unrelated to the original.
    pub fn redirect(&mut self, destination: Destination) {
        let old = std::mem::replace(&mut self.destination, destination).item.source;
        for marker in &mut self.upload.markers {
            (marker.source, marker.identity) =
                (marker.source.replacen(&old, &self.destination.item.source, 1), Default::default());
        }
    }

    /// The program that writes the data as a tar stream, unless it is a tar file.
    fn producer(&self) -> Result<Option<tokio::process::Command>> {
        if self.path.is_dir() {
            let mut command = tokio::process::Command::new("tar");
            command
                .args(["--create", "--file=-", "--numeric-owner", "--xattrs", "--acls", "--sparse", "."])
                .current_dir(&self.path);
            return Ok(Some(command));
        }
        let mut head = Vec::new();
        std::fs::File::open(&self.path)?.take(512).read_to_end(&mut head)?;
        if head.get(257..262) == Some(b"ustar") {
            return Ok(None);
        }
        let (_, program) = DECOMPRESSORS
            .iter()
            .find(|(magic, _)| head.starts_with(magic))
            .ok_or("expected a directory or a tar file")?;
        let mut command = tokio::process::Command::new(program);
        command.arg("-dc").stdin(std::fs::File::open(&self.path)?);
        Ok(Some(command))
    }

    async fn send(&self, channel: Channel<'_>, index: usize) -> Result {
        match self.origin.clone() {
            Some(origin) => {
                let request = if self.is_emptied { Request::StageEmpty } else { Request::Stage };
                commands::call(channel.peer, &request(origin, channel.id, index)).await?
            }
            None => self.upload(channel, index).await?,
        }
        channel.send(Message::Uploaded(Upload { index, ..self.upload.clone() })).await.map(drop)
    }

    async fn upload(&self, channel: Channel<'_>, index: usize) -> Result {
        let item = format!("{}/{index}", channel.id);
        let upload = |body| channel.peer.upload(routes::UPLOAD_VOLUME, &item, body);
        match self.producer()? {
            None => upload(wire::open(&self.path).await?.0).await?,
            Some(mut command) => {
                let program = command.as_std().get_program().display().to_string();
                let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().about(&program)?;
                upload(wire::streamed(wire::chunks(child.stdout.take().expect("the output is piped"))))
                    .await?;
                if !child.wait().await?.success() {
                    return Err(format!("{program} could not read all of it").into());
                }
            }
        }
        Ok(())
    }
}

/// The parts that one operation replaces together.
pub(crate) struct Import {
    planned: Planned,
    parts: Vec<Part>,
}

/// Groups the parts that share a machine and a service, directly or not.
pub(crate) fn group<'a>(
    parts: Vec<(Part, &'a Machine)>,
    volumes: &[Volume],
) -> Vec<(Vec<Part>, &'a Machine)> {
    let mut groups = std::collections::BTreeMap::new();
    for (part, machine) in parts {
        let names = connected(volumes, &part.destination.name).into_iter().flatten().map(|it| it.name);
        let key = (&machine.id, names.min().unwrap_or_else(|| part.destination.name.clone()));
        groups.entry(key).or_insert((Vec::new(), machine)).0.push(part);
    }
    groups.into_values().collect()
}

impl Import {
    pub async fn check(cluster: &Cluster, parts: Vec<Part>, machine: &Machine) -> Result<Self> {
        parts
            .iter()
            .filter(|it| it.origin.is_none())
            .try_for_each(|it| it.producer().about(it.path.display()).map(drop))?;
        let items: Vec<Item> = parts.iter().map(|it| it.destination.item.clone()).collect();
        Ok(Self { planned: Planned::check(cluster, Kind::Import, machine, items).await?, parts })
    }

    fn describe(&self, volumes: &[Volume]) -> impl Iterator<Item = String> {
        let lines = self.parts.iter().map(move |it| {
            let origin =
                it.origin.as_ref().filter(|_| !it.is_emptied).map(commands::describe).unwrap_or_default();
            let current =
                volumes.iter().find(|volume| volume.name == it.destination.name && volume.is_current());
            let bytes = current.and_then(|volume| volume.size_bytes).filter(|_| it.origin.is_some());
            let now =
                bytes.map(|bytes| format!(" The volume has {} now.", size(Some(bytes)))).unwrap_or_default();
            it.destination.describe(&self.planned.target.name, volumes) + &origin + &now + &it.remark
        });
        lines.chain(self.planned.describe("while its data is replaced"))
    }

    pub async fn run(&self, cluster: &Cluster) -> Result {
        let send = async |channel: Channel<'_>| {
            for (index, part) in self.parts.iter().enumerate() {
                part.send(channel, index).await.about(part.path.display())?;
            }
            Ok(())
        };
        self.planned.run(cluster, async |channel| channel.transfer(send(channel)).await).await?;
        for part in &self.parts {
            let verb = if part.origin.is_some() { "Restored" } else { "Copied" };
            say(format!("{verb} {} to {}", part.destination.name, self.planned.target.name));
        }
        Ok(())
    }
}

/// Writes an export to a machine without the store, which may be stopped.
pub(crate) async fn write_directly(cluster: &Cluster, export: &Export, machine: &Machine) -> Result {
    let (peer, source) = (cluster.on(machine), &export.volume.source);
    let _replaced: Option<PathBuf> = match (export.origin.clone(), &export.archive) {
        (Some(origin), _) => commands::call(peer, &Request::Import(origin, source.clone())).await?,
        (None, Some(archive)) => {
            let body = wire::open(archive.file.as_ref()).await?.0;
            peer.upload(routes::IMPORT_VOLUME, &component(source), body).await?
        }
        (None, None) => return Ok(()),
    };
    peer.call(routes::WRITE_MARKERS, "", &export.markers).await?;
    say(format!("Copied {} to {}", export.volume.id, machine.name));
    Ok(())
}

/// An application's own directory may have a file of that name too.
fn is_export(path: &Path) -> bool {
    let manifest: serde_json::Value = serde_json::from_str(&proa_base::text::decode_any(
        &std::fs::read(path.join(MANIFEST)).unwrap_or_default(),
    ))
    .unwrap_or_default();
    (manifest["format"].is_u64() && manifest["volumes"].is_array())
        || path.join(Directory::UNFINISHED).metadata().is_ok_and(|it| it.len() == 0)
}

fn read_parts(path: &Path, options: &Options, volumes: &[Volume]) -> Result<Vec<Part>> {
    std::fs::metadata(path).about(path.display())?;
    let directory =
        std::path::absolute(path)?.parent().filter(|it| path.is_file() && is_export(it)).map(Path::to_owned);
    let mut exports = match (options.volume, directory.as_deref().or(is_export(path).then_some(path))) {
        (_, Some(directory)) => Directory::read(directory)?.volumes,
        (None, None) => {
            Directory::read(path)
                .map_err(|it| it.hint("to import a plain directory or tar file, add --volume NAME"))?
                .volumes
        }
        (Some(name), None) => {
            let upload = Upload { is_plain: true, ..Upload::default() };
            return Ok(vec![Part {
                destination: plain_destination(volumes, name, options.to)?,
                path: path.to_owned(),
                origin: None,
                upload,
                is_emptied: false,
                remark: String::new(),
            }]);
        }
    };
    if let Some(name) = options.service {
        let wanted = connected(volumes, name).unwrap_or_default();
        exports.retain(|it| {
            current(it, &wanted).is_some()
                || it.volume.id == name
                || it.volume.users.iter().any(|it| it == name)
        });
    }
    let mut parts: Vec<Part> = exports.iter().filter_map(|it| Part::of(it, volumes)).collect();
    parts.retain(|it| directory.is_none() || it.path.file_name() == path.file_name());
    match (options.volume, &mut parts[..]) {
        (_, []) => return Err(format!("{} contains no such volumes", path.display()).into()),
        (None, _) => {}
        (Some(name), [part]) => part.redirect(plain_destination(volumes, name, options.to)?),
        (Some(_), _) => {
            return Err(
                format!("{} has several volumes; specify one of its tar files", path.display()).into()
            );
        }
    }
    Ok(parts)
}

/// Replaces the data of volumes, or creates them.
///
/// # Errors
/// The input is damaged, or an import is refused or undone.
pub async fn run(cluster: &Cluster, path: &Path, options: Options<'_>, consent: Consent) -> Result {
    let (volumes, machines, mut parts) =
        (proa_volume_operations_client::list(cluster).await?, cluster.machines().await?, Vec::new());
    for mut part in read_parts(path, &options, &volumes)? {
        part.upload.owner = options.owner;
        let machine = options.to.map_or_else(|| part.destination.machine(&volumes, &machines), Ok)?;
        parts.push((part, machine));
    }
    run_all(cluster, parts, &volumes, consent).await
}

/// Prints the plan for some parts, and imports them group by group.
pub(crate) async fn run_all(
    cluster: &Cluster,
    parts: Vec<(Part, &Machine)>,
    volumes: &[Volume],
    consent: Consent,
) -> Result {
    let (mut imports, settings) = (Vec::new(), commands::overview(cluster).await?.settings);
    for (part, machine) in &parts {
        if settings.as_ref().is_some_and(|it| it.is_inside(&machine.id, &part.destination.item.source)) {
            return Err(format!(
                "{} contains the backup target; set another one first",
                part.destination.name
            )
            .into());
        }
    }
    let services = cluster.view().await?.services;
    let counts = Vec::from_iter(services.iter().map(|it| (it.name.as_str(), it.desired)));
    let names = Vec::from_iter(parts.iter().map(|(part, _)| part.destination.name.as_str()));
    check_replicas(&names, volumes, &counts)?.iter().for_each(|it| eprintln!("warning: {it}"));
    for (parts, machine) in group(parts, volumes) {
        imports.push(Import::check(cluster, parts, machine).await?);
    }
    let plan = Vec::from_iter(imports.iter().flat_map(|it| it.describe(volumes)));
    if consent.approves(&cluster.context, &plan)? {
        for import in &imports {
            import.run(cluster).await?;
            import.planned.wait_for_services(cluster).await?;
        }
    }
    Ok(())
}
