//! `fleetctl outdated`.

use argh::{ArgsInfo, FromArgs};
use futures_util::{StreamExt, stream};
use http::Method;
use proa_base::text::printable;
use proa_fleet_model::service::name::Name;
use proa_image_model::registry::Comparison;
use serde::Serialize;

use super::lists::{self, Format};
use super::{Error, Remote, Selection, project};

/// A machine asks this many registries at once.
const CONCURRENCY: usize = 4;

/// List the services whose image tag now stands for another image. Nothing is pulled.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "outdated")]
pub struct Outdated {
    /// omit the header line
    #[argh(switch)]
    no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    json: bool,
    /// services or stacks (default: the Compose project, or all)
    #[argh(positional)]
    names: Vec<String>,
}

#[derive(Serialize)]
struct Row<'a> {
    service: &'a Name,
    automatic: bool,
    #[serde(flatten)]
    tag: Comparison,
}

/// The status is 1 if a registry has not answered.
pub async fn run(remote: &Remote, selection: &Selection, args: &Outdated) -> Result<u8, Error> {
    let services = project::services(remote, project::name(selection)?.as_ref(), &args.names).await?;
    let compare =
        stream::iter(services.iter().filter(|it| !it.one_off && it.image.is_some())).map(async |service| {
            let path = format!("/v1/images/tags/{}", service.name);
            (service, remote.json::<Option<Comparison>>(Method::GET, &path, None).await)
        });
    let (mut rows, mut has_failed) = (Vec::new(), false);
    for (service, result) in compare.buffered(CONCURRENCY).collect::<Vec<_>>().await {
        match result {
            Ok(Some(tag)) if tag.deployed.as_ref() != Some(&tag.latest) => {
                let follows =
                    |it: &&super::ServiceStatus| it.stack == service.stack && it.image == service.image;
                let automatic = services.iter().filter(follows).any(|it| it.auto_update.is_some());
                rows.push(Row { service: &service.name, automatic, tag });
            }
            Ok(_) => {}
            Err(error) => {
                eprintln!("cannot check {}: {}", service.name, printable(&error.to_string()));
                has_failed = true;
            }
        }
    }
    let format = Format { json: args.json, no_legend: args.no_legend };
    lists::print(
        format,
        ["SERVICE", "IMAGE", "DEPLOYED", "LATEST", "UPDATE"],
        &rows,
        |Row { service, automatic, tag }| {
            let short = |it: &str| format!("{:.12}", it.rsplit(':').next().unwrap_or_default());
            let update = if tag.rejected {
                "rejected"
            } else if *automatic {
                "automatic"
            } else {
                "manual"
            };
            let deployed = tag.deployed.as_deref().map(short).unwrap_or_default();
            [service.to_string(), tag.image.clone(), deployed, short(&tag.latest), update.to_owned()]
        },
    );
    Ok(has_failed.into())
}
