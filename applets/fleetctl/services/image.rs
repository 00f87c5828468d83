//! `fleetctl image`, and the requests that run a build or a load on a machine.

use std::fs::File;
use std::io::{self, Read};

use argh::{ArgsInfo, FromArgs};
use http::Method;
use proa_base::{percent::component, text::printable};
use proa_fleet_model::exec::Frame;
use proa_fleet_model::journal::without_colors;
use proa_image_model::Listed;
use proa_image_model::job::{Job, MAX_JOB_BYTES, Product};
use proa_machine_client::wire;
use proa_volume_model::inventory::size;
use tokio_stream::wrappers::ReceiverStream;

use super::lists::{self, Format};
use super::{Error, Remote, journal::take_lines, message};
use crate::fleetctl::exec::Frames;

/// Shorter lines of a secret occur in any text.
const MIN_SECRET_BYTES: usize = 4;

/// Manage the images that the cluster keeps without a registry.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "image")]
pub struct Image {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
enum Command {
    List(List),
    Load(Load),
    Remove(Remove),
}

/// List the built and loaded images, with their copies and services.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list")]
struct List {
    /// omit the header line
    #[argh(switch)]
    no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    json: bool,
}

/// Upload an archive from docker save, or an OCI archive. fleetctl up then uses it for that image name.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "load")]
struct Load {
    /// name for the image, in place of those in the archive
    #[argh(option, short = 't', arg_name = "name")]
    tag: Option<String>,
    /// the archive, as in docker load
    #[argh(option, short = 'i', arg_name = "file")]
    input: Option<String>,
    /// the archive, which may be compressed (default: standard input)
    #[argh(positional)]
    file: Option<String>,
}

/// Remove the name of a loaded image. The image stays while a version of a service refers to it.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "remove")]
struct Remove {
    /// name from fleetctl image list
    #[argh(positional)]
    name: String,
}

pub async fn list(remote: &Remote) -> Result<Vec<Listed>, Error> {
    Ok(remote.json(Method::GET, "/v1/images", None).await?)
}

pub async fn run(remote: &Remote, args: &Image) -> Result<u8, Error> {
    let images = list(remote).await?;
    match &args.command {
        &Command::List(List { no_legend, json }) => {
            lists::print(
                Format { json, no_legend },
                ["IMAGE", "ID", "SIZE", "COPIES", "SERVICES"],
                &images,
                |it| {
                    let names = Vec::from_iter(it.image.names.iter().map(String::as_str)).join(",");
                    let services = Vec::from_iter(it.services.iter().map(|it| it.as_str())).join(",");
                    let name =
                        if names.is_empty() { format!("{}:<none>", it.image.repository) } else { names };
                    [
                        name,
                        format!("{:.12}", it.id),
                        size(Some(it.image.size_bytes)),
                        it.copies.to_string(),
                        services,
                    ]
                },
            );
        }
        Command::Load(Load { tag, input, file }) => {
            let input: Box<dyn Read + Send> = match file.as_ref().or(input.as_ref()) {
                Some(path) => Box::new(
                    File::open(path).map_err(|error| message(format!("cannot read {path}: {error}")))?,
                ),
                None if io::IsTerminal::is_terminal(&io::stdin()) => {
                    return Err(message("specify an archive, or pipe docker save into this command"));
                }
                None => Box::new(io::stdin()),
            };
            if tag.as_ref().is_some_and(|it| {
                it.is_empty()
                    || it.len() > 255
                    || !it.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-/:".contains(&it))
            }) {
                return Err(message("--tag: expected [REGISTRY/]NAME[:TAG]"));
            }
            let result = send(remote, "uploads", &Job::Load(tag.clone()), input, "").await;
            for product in result.map_err(|error| message(format!("cannot load the archive: {error}")))? {
                println!("Loaded {} ({:.12})", printable(&product.names.join(", ")), product.id);
            }
        }
        Command::Remove(Remove { name }) => {
            remote.json::<()>(Method::DELETE, &format!("/v1/images/names/{}", component(name)), None).await?;
            println!("Removed {}", printable(name));
        }
    }
    Ok(0)
}

/// Runs a job, and prints its output to standard error without the job's secrets.
pub async fn send(
    remote: &Remote,
    path: &str,
    job: &Job,
    input: impl Read + Send + 'static,
    prefix: &str,
) -> Result<Vec<Product>, Error> {
    let line = serde_json::json!(job).to_string() + "\n";
    if line.len() as u64 > MAX_JOB_BYTES {
        return Err(message(format!(
            "the Dockerfile, arguments and secrets are larger than {} MiB",
            MAX_JOB_BYTES >> 20
        )));
    }
    let ((sender, chunks), mut input) = (tokio::sync::mpsc::channel(4), io::Cursor::new(line).chain(input));
    std::thread::spawn(move || {
        loop {
            let mut chunk = Vec::new();
            let result = (&mut input).take(64 << 10).read_to_end(&mut chunk);
            if matches!(result, Ok(0)) || sender.blocking_send(result.map(|_| chunk)).is_err() {
                return;
            }
        }
    });
    let response = remote
        .upload(
            &format!("/v1/images/{path}"),
            "application/octet-stream",
            wire::streamed(ReceiverStream::new(chunks)),
        )
        .await?;
    let secrets = match job {
        Job::Build(build) => Vec::from_iter(build.secrets.values().map(|it| String::from_utf8_lossy(&it.0))),
        Job::Load(_) => Vec::new(),
    };
    let hidden = Vec::from_iter(
        secrets.iter().flat_map(|it| it.lines()).map(str::trim).filter(|it| it.len() >= MIN_SECRET_BYTES),
    );
    let print = |bytes: &[u8]| {
        for line in String::from_utf8_lossy(bytes).lines().flat_map(|it| it.split('\r')) {
            eprintln!(
                "{prefix}{}",
                printable(&hidden.iter().fold(without_colors(line), |line, it| line.replace(it, "***")))
            );
        }
    };
    let (mut frames, mut result, mut pending) = (Frames::new(response), Vec::new(), Vec::new());
    loop {
        let lost =
            |_| message("lost the connection to the machine; nothing was changed, so run the command again");
        match frames.next().await.map_err(lost)? {
            Frame::Stdout(bytes) => result.extend(bytes),
            Frame::Stderr(bytes) => {
                pending.extend(bytes);
                print(&take_lines(&mut pending));
            }
            Frame::Exit(0) => return serde_json::from_slice(&result).map_err(message),
            _ => {
                print(&pending);
                return Err(message("see the output above; nothing was changed"));
            }
        }
    }
}
