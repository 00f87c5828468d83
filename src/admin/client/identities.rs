//! The procedures of `proactl identity`. A private key is generated on this computer, and never sent.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};
use proa_admin_model::identities::{Departure, Inventory, Keep, Order, Row};
use proa_admin_model::routes;
use proa_base::{percent::component, random::random};
use proa_key::PublicKey;
use proa_machine_api::{Code, Error, Result, SOCKET};
use proa_machine_client::{Cluster, Consent, say};
use proa_transport::tls::{CREDENTIAL_PATH, read_keys};

use crate::identity;
use crate::rotation::{RESUME, Rotation};

fn explain(error: Error) -> Error {
    match error.code {
        Code::UnknownRoute => error.hint("the machines need Proa 0.3 for this; until then, use proa-key"),
        _ => error,
    }
}

/// Saves a new private key in a file, and returns the public key for an operator.
///
/// # Errors
/// The file exists, or cannot be written.
pub fn request(path: &Path) -> Result<PublicKey> {
    if path.try_exists()? {
        return Err(format!("{} exists; name a new file", path.display()).into());
    }
    let (public, private) = PublicKey::generate(random()?);
    identity::write(path, &private).map(|()| public)
}

/// All identities.
///
/// # Errors
/// The store is unavailable.
pub async fn list(cluster: &Cluster) -> Result<Inventory> {
    cluster.any().get(routes::IDENTITIES, "").await.map_err(explain)
}

async fn endpoints_line(cluster: &Cluster) -> Result<String> {
    const MAX_ENDPOINTS: usize = 5;
    let mut endpoints = cluster.context.endpoints.clone();
    if endpoints == [SOCKET] {
        endpoints = cluster.machines().await?.iter().take(MAX_ENDPOINTS).map(|it| it.endpoint()).collect();
    }
    endpoints.sort();
    Ok(identity::endpoints_line(&endpoints))
}

/// The text of a new identity. It has a private key only if the order has no public one.
///
/// # Errors
/// The cluster refuses the order.
pub async fn issue(cluster: &Cluster, mut order: Order) -> Result<String> {
    let mut private = String::new();
    if order.public_key.is_empty() {
        let public;
        (public, private) = PublicKey::generate(random()?);
        order.public_key = public.to_string();
    }
    let endpoints = endpoints_line(cluster).await?;
    Ok(endpoints + &cluster.any().call(routes::ISSUE, "", &order).await.map_err(explain)? + &private)
}

/// An identity as the value of `PROA_CREDENTIAL`: one line that CI systems can mask.
pub fn as_variable(identity: &str) -> String {
    BASE64_STANDARD.encode(identity) + "\n"
}

/// Replaces the caller's identity file.
///
/// # Errors
/// The identity is not renewable, or its file cannot be written.
pub async fn renew(cluster: &Cluster) -> Result {
    let path = cluster.identity().ok_or("there is no identity to renew: root on a machine needs none")?;
    if path == CREDENTIAL_PATH {
        return Err(
            "a variable cannot be renewed; an operator gets a new value from proactl identity issue --ci"
                .into(),
        );
    }
    let ((public, private), endpoints) = (PublicKey::generate(random()?), endpoints_line(cluster).await?);
    let text = endpoints
        + &cluster.any().call(routes::RENEW, "", &public.to_string()).await.map_err(explain)?
        + &private;
    identity::write(path, &text)?;
    let expiry = identity::expiry(path).map(proa_base::utc::utc).unwrap_or_default();
    say(format!("Renewed {} until {expiry} UTC. Other copies of it keep their expiry.", path.display()));
    Ok(())
}

/// Revokes the identities that a name has now.
///
/// # Errors
/// The store is unavailable.
pub async fn revoke(cluster: &Cluster, name: &str) -> Result {
    let is_known = list(cluster).await?.has(name);
    cluster.any().call(routes::REVOKE, &component(name), &()).await.map_err(explain)?;
    say(match is_known {
        true => format!("Revoked all identities of {name}."),
        false => format!("Revoked the name {name}, of which no identity is known."),
    });
    Ok(())
}

/// Refuses to lock the caller out.
///
/// # Errors
/// The name is the caller's.
pub fn check_other(cluster: &Cluster, name: &str) -> Result {
    match cluster.identity().and_then(identity::name).is_some_and(|it| it == name) {
        true => Err(format!("{name} is your own name; another operator must do this").into()),
        false => Ok(()),
    }
}

fn lines<'a>(heading: &str, rows: &'a [&Row]) -> impl Iterator<Item = String> + use<'a> {
    let heading = (!rows.is_empty()).then(|| heading.to_owned());
    heading.into_iter().chain(rows.iter().map(|it| format!("  {}", it.describe())))
}

/// Revokes users who leave, and replaces the cluster key with the one in `key_file` if they could have read it.
///
/// # Errors
/// A name is unknown, or a step fails. Running it again resumes it.
pub async fn offboard(
    cluster: &Cluster,
    names: &[String],
    key_file: Option<&Path>,
    consent: Consent,
) -> Result {
    let inventory = list(cluster).await?;
    for name in names {
        check_other(cluster, name)?;
        let warning = inventory.revocation_warning(name);
        if !inventory.has(name) && key_file.is_none() {
            return Err(format!("{}; nothing was changed", warning.unwrap_or_default()).into());
        }
        warning.inspect(|it| eprintln!("warning: {it}"));
    }
    let departure = Departure::of(&inventory, names);
    if departure.knows_key && key_file.is_none() {
        return Err("an operator can read the cluster key, so it must be replaced; name a file for the new one with --key-file".into());
    }
    let mut plan = vec![format!("Revoke all identities of {}.", names.join(", "))];
    let rotation = match key_file {
        Some(path) => Rotation::plan(cluster, path, "The old key stops working.").await?,
        None => None,
    };
    if let Some(path) = key_file.filter(|_| rotation.is_none() && departure.knows_key) {
        return Err(format!(
            "{} has the current key, which they could read; name a file that does not exist",
            path.display()
        )
        .into());
    }
    if let Some(rotation) = &rotation {
        plan.extend(rotation.plan.iter().cloned());
        plan.extend(rotation.absent.iter().map(|name| {
            format!("Until then, {name} still gives them root access if it runs. If they may use that, reinstall it instead.")
        }));
        plan.extend(lines(
            "These identities keep working. Name any that you do not recognize too:",
            &departure.kept,
        ));
        let heading =
            "These stop working, because they have not connected to Proa 0.3, or are from too many keys ago:";
        plan.extend(lines(heading, &departure.lost));
    }
    let heading = "They have issued these, which stay valid. If they have had a copy of one, revoke it and issue it again:";
    plan.extend(lines(heading, &departure.issued));
    if !consent.approves(&cluster.context, &plan)? {
        return Ok(());
    }
    rotation.iter().try_for_each(|it| it.file.save())?;
    for name in names {
        revoke(cluster, name).await?;
    }
    let Some(path) = key_file else { return Ok(()) };
    let certificates = departure.kept.iter().filter_map(|it| it.certificate.clone()).collect();
    let keep = Keep { key: read_keys(path)?.own.reveal(), certificates };
    if let Some(rotation) = rotation {
        cluster.any().call(routes::KEEP, "", &keep).await.map_err(|it| it.hint(RESUME))?;
        rotation.run(cluster).await?;
    }
    // Until now, the old key could change the list.
    cluster.any().call(routes::KEEP, "", &keep).await.map_err(|it| it.hint(RESUME))?;
    cluster.identity().map_or(Ok(()), identity::finish)
}
