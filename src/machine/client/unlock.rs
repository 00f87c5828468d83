//! Finding and unlocking machines whose disks are locked.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use proa_config::encryption::{
    CONFIRMING, Locked, MAX_MESSAGE_BYTES, Request, Response, UNCONFIRMED, is_uuid,
};
use proa_key::{Keys, seal_recovery_key};
use proa_machine_api::inventory::{self, Machine};
use proa_machine_api::{About, Code, Error, Result, context::parse_endpoint, routes};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::{Cluster, observe, say};

/// A locked machine responds at once, and a dead one must not delay a status much.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(90);

/// Sends a request to the locked machine at `HOST:PORT`.
///
/// # Errors
/// No locked machine responds there, or it rejects the key.
pub async fn send(endpoint: &str, request: &Request) -> Result<Locked> {
    let exchange = async {
        let (host, port) = endpoint.rsplit_once(':').ok_or("expected HOST:PORT")?;
        let mut stream = proa_transport::host::connect(host.trim_matches(['[', ']']), port.parse()?).await?;
        stream.write_all(format!("{}\n", serde_json::to_string(request)?).as_bytes()).await?;
        let mut line = Vec::new();
        // A running machine expects TLS, and closes the connection or responds with something else.
        let _ = BufReader::new(stream.take(MAX_MESSAGE_BYTES)).read_until(b'\n', &mut line).await;
        Result::Ok(serde_json::from_slice::<Response>(&line).ok())
    };
    let limit = if request.sealed_key.is_some() { UNLOCK_TIMEOUT } else { STATUS_TIMEOUT };
    match timeout(limit, exchange).await.unwrap_or_else(|_| Err("timed out".into())) {
        Err(error) => Err(Error::new(Code::Unreachable, format!("cannot reach {endpoint}: {error}"))),
        Ok(None) => Err(format!("the machine at {endpoint} is not locked").into()),
        Ok(Some(response)) => Ok(response?),
    }
}

/// A machine's own report, if it is locked.
pub(crate) async fn probe(cluster: &Cluster, machine: &Machine) -> Option<Locked> {
    let locked: Locked =
        timeout(2 * STATUS_TIMEOUT, cluster.any().get(routes::LOCKED, &machine.id)).await.ok()?.ok()?;
    // Its address may belong to another machine by now.
    Some(locked).filter(|it| it.machine_id.is_empty() || it.machine_id == machine.id)
}

/// The error for a cluster of which no endpoint runs, if one of them is locked.
pub async fn find_locked(endpoints: &[String]) -> Option<Error> {
    let request = Request::default();
    let responses = observe::gather(endpoints.iter().map(|it| send(it, &request)).collect()).await;
    let (endpoint, locked) =
        endpoints.iter().zip(responses).find_map(|(it, response)| Some((it, response.ok()?)))?;
    let error = Error::new(Code::Unreachable, locked.describe(endpoint));
    Some(if locked.uuid.is_empty() {
        error
    } else {
        let flag = if locked.is_unconfirmed() { " --confirm-parameters" } else { "" };
        error.hint(&format!("run proactl disk unlock {endpoint} --key-file key.txt{flag}"))
    })
}

/// A disk's recovery key for each of `keys`, by the name of the cluster key.
pub fn derive(keys: &Keys, uuid: &str) -> BTreeMap<String, String> {
    keys.all().map(|key| (key.cluster(), key.wrapping_key().recovery_key(uuid))).collect()
}

/// A disk's recovery keys for the current and the retired cluster keys that the running machines know.
///
/// # Errors
/// No machine provides them.
pub async fn fetch(cluster: &Cluster, uuid: &str) -> Result<BTreeMap<String, String>> {
    // Only machines that took part in a rotation know the earlier key, and members are usually the oldest.
    const MAX_MACHINES: usize = 9;
    let mut machines = cluster.machines().await?;
    machines.sort_by_key(|it| it.member.is_none());
    let requests =
        machines.iter().take(MAX_MACHINES).map(|it| cluster.on(it).call(routes::RECOVERY_KEYS, uuid, &()));
    let mut all: BTreeMap<String, String> = cluster.any().call(routes::RECOVERY_KEYS, uuid, &()).await?;
    observe::gather(requests.collect())
        .await
        .into_iter()
        .flatten()
        .for_each(|some: BTreeMap<_, _>| all.extend(some));
    Ok(all)
}

/// The way to a locked machine.
enum Path<'a> {
    Direct(String),
    Through(&'a Cluster, Machine),
}

impl<'a> Path<'a> {
    async fn find(cluster: Option<&'a Cluster>, name: &str) -> Result<Self> {
        if let Some(cluster) = cluster {
            match inventory::find(&cluster.machines().await?, name) {
                Ok(machine) => return Ok(Self::Through(cluster, machine.clone())),
                Err(error) if !name.contains(['.', ':']) => return Err(error.into()),
                Err(_) => {}
            }
        }
        Ok(Self::Direct(parse_endpoint(name)?))
    }

    async fn send(&self, request: &Request) -> Result<Locked> {
        match self {
            Self::Direct(endpoint) => send(endpoint, request).await,
            Self::Through(cluster, machine) => cluster.any().call(routes::UNLOCK, &machine.id, request).await,
        }
    }
}

/// The operator's decisions about a locked machine.
#[derive(Clone, Copy)]
pub struct Consent<'a> {
    /// The fingerprint on its console; `None` asks.
    pub fingerprint: Option<&'a str>,
    /// Whether it may continue with parameters that were not confirmed before.
    pub confirms_parameters: bool,
}

/// Sends a locked machine the recovery key of its disk, once the operator has confirmed its fingerprint.
///
/// # Errors
/// The fingerprint differs, or neither `keys` nor the cluster has a key for the disk.
pub async fn unlock(
    cluster: Result<Cluster>,
    name: &str,
    keys: Option<&Keys>,
    consent: Consent<'_>,
) -> Result {
    let path = Path::find(cluster.as_ref().ok(), name).await?;
    let locked = path.send(&Request::default()).await?;
    if !is_uuid(&locked.uuid) {
        return Err(format!("{}; no key can help", locked.describe(name)).into());
    }
    say(locked.describe(if locked.name.is_empty() { name } else { &locked.name }));
    say(format!("Disk:        {}\nFingerprint: {}", locked.uuid, locked.fingerprint()));
    let select =
        |all: BTreeMap<String, String>| all.into_iter().find(|(name, _)| locked.cluster_keys.contains(name));
    let mut found = keys.and_then(|keys| select(derive(keys, &locked.uuid)));
    if let (None, Ok(cluster)) = (&found, &cluster) {
        found = select(fetch(cluster, &locked.uuid).await?);
    }
    let (key_name, recovery_key) = found.ok_or_else(|| {
        let source =
            if cluster.is_ok() { "no running machine knows it" } else { "the cluster is unreachable" };
        let remedy = keys.map_or("pass its file with --key-file".into(), |it| {
            format!("--key-file has the key {}", it.names())
        });
        format!("the disk needs the cluster key {}, and {source}; {remedy}", locked.cluster_keys.join(" or "))
    })?;
    confirm(&locked.fingerprint(), consent.fingerprint)?;
    let send_key = async |prefix: &str| {
        let (key, random) = (format!("{prefix}{recovery_key}"), proa_base::random::random()?);
        let sealed_key = seal_recovery_key(&locked.public_key, &locked.uuid, &key, random);
        path.send(&Request { sealed_key: Some(sealed_key.ok_or("the machine's public key is invalid")?) })
            .await
    };
    if let Err(error) = send_key("").await {
        let differences = error.message.split_once(UNCONFIRMED).and_then(|(_, rest)| rest.rsplit_once("; "));
        let Some((differences, _)) = differences.filter(|_| consent.confirms_parameters) else {
            return Err(error);
        };
        say(format!("Changed parameters:{}", proa_base::text::printable(differences)));
        if consent.fingerprint.is_none() && !ask("Are all of these changes yours?")? {
            return Err("canceled; the machine stays locked".into());
        }
        send_key(CONFIRMING).await?;
    }
    say("The machine has its disk's key, and continues its boot.");
    if let Ok(cluster) = &cluster
        && cluster
            .any()
            .status()
            .await
            .is_ok_and(|status| status.retired_keys.contains(&key_name) && !status.keys.contains(&key_name))
    {
        say(
            "It has missed a key rotation. When it has booted, run: proactl key readmit --key-file FILE ADDRESS",
        );
    }
    Ok(())
}

fn confirm(actual: &str, expected: Option<&str>) -> Result {
    let letters = |text: &str| text.to_lowercase().replace(|it: char| it == '-' || it.is_whitespace(), "");
    match expected {
        Some(expected) if letters(expected) == letters(actual) => Ok(()),
        Some(_) => {
            Err("the fingerprint differs from --fingerprint, so no key was sent; it changes with every boot"
                .into())
        }
        None if !io::stdin().is_terminal() => {
            Err("no key was sent: pass the fingerprint on the machine's console with --fingerprint".into())
        }
        None if ask("Does the machine's console show this fingerprint?")? => Ok(()),
        None => Err("canceled; no key was sent".into()),
    }
}

fn ask(question: &str) -> Result<bool> {
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    io::stdin().read_line(&mut reply).about("cannot read the reply")?;
    Ok(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"))
}
