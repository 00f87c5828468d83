//! Orders and renews certificates by ACME with the HTTP-01 challenge (RFC 8555).

use std::time::Duration;

use http::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use proa_base::utc::now_unix_s;
use proa_fleet_model::service::catalog::Catalog;
use proa_fleet_model::service::certificates::ACCOUNT_SECRET;
use proa_fleet_model::service::certificates::orders::{self, Failure, ORDER_TIMEOUT_S, Schedule, Scope};
use proa_fleet_model::service::container::SecretBytes;
use proa_fleet_model::service::records::{SecretId, SecretRecord};
use proa_fleet_model::txn::Op;
use proa_fleet_registry::certificates::{CertificateStore, Error, parse, renewal_id};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{Demand, acme_http::Client, renewal_info};
use crate::config::Acme;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time for all machines to start their proxy and to learn of a new host or account.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(90));
/// Attempts to store a result. A lost certificate counts against the CA's rate limit.
const COMMIT_ATTEMPTS: usize = 10;
/// Requests for renewal information between two passes over the orders.
const MAX_CHECKS: usize = 20;

/// The value of the account's secret. The key identifies the cluster's account at any CA.
#[derive(Serialize, Deserialize)]
pub struct AccountKey {
    pkcs8: SecretBytes,
    pub thumbprint: String,
}

impl AccountKey {
    pub async fn load(store: &CertificateStore, catalog: &Catalog) -> Result<Option<Self>, Error> {
        let Some(secret) = catalog.secrets.get(&ACCOUNT_SECRET.parse()?) else { return Ok(None) };
        let key: Self = serde_json::from_slice(&store.open(&secret.id).await?)?;
        let is_valid =
            key.thumbprint.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if is_valid { Ok(Some(key)) } else { Err(format!("{ACCOUNT_SECRET} is corrupt").into()) }
    }
}

pub(super) async fn run(store: CertificateStore, config: Acme, mut demand: watch::Receiver<Option<Demand>>) {
    let is_active = |it: &Option<Demand>| it.as_ref().is_some_and(|it| it.may_order && !it.hosts.is_empty());
    while !config.directory.is_empty() {
        let Ok(Some(current)) = demand.wait_for(is_active).await.map(|it| it.clone()) else {
            return;
        };
        if let Err(error) = renew(&store, &config, &current).await {
            tracing::debug!("cannot check the certificates: {error}");
        }
        let _ = timeout(CHECK_INTERVAL, demand.changed()).await;
    }
}

async fn renew(store: &CertificateStore, config: &Acme, demand: &Demand) -> Result<(), Error> {
    let (catalog, _) = store.read().await?;
    let (directory, decides_ca) = (config.directory.as_str(), demand.decides_ca);
    let schedule = || Schedule { catalog: &catalog, directory, decides_ca, now_unix_s: now_unix_s() };
    for host in &demand.hosts {
        let Some(claim) = schedule().claim(host) else { continue };
        if !store.commit(&claim).await? {
            // Another machine is at work, and may have been asked for a pause.
            return Ok(());
        }
        let result = order(store, config, host, schedule().replaces(host)).await;
        match &result {
            Ok(_) => tracing::info!("obtained a certificate for {host}"),
            Err(failure) => tracing::warn!("cannot obtain a certificate for {host}: {}", failure.cause),
        }
        let is_paused = matches!(result, Err(Failure { retry_after: Some((_, Scope::Account)), .. }));
        let txn = schedule().finish(host, result);
        retry(|| store.commit(&txn)).await?;
        if is_paused {
            return Ok(());
        }
    }
    let cleanup = orders::cleanup(&catalog, &demand.hosts, now_unix_s());
    if !cleanup.ops.is_empty() {
        store.commit(&cleanup).await?;
    }
    check_renewal_info(store, config, demand).await
}

async fn check_renewal_info(store: &CertificateStore, config: &Acme, demand: &Demand) -> Result<(), Error> {
    let (catalog, _) = store.read().await?;
    let (directory, decides_ca) = (config.directory.as_str(), demand.decides_ca);
    let schedule = Schedule { catalog: &catalog, directory, decides_ca, now_unix_s: now_unix_s() };
    let due = demand.hosts.iter().filter_map(|host| Some((host, schedule.needs_check(host)?)));
    for (host, secret) in due.take(MAX_CHECKS).collect::<Vec<_>>() {
        let id = store.open(&secret).await.ok().and_then(|pem| renewal_id(&pem));
        let (info, error) = renewal_info::fetch(config, id.as_deref()).await;
        if let Some(txn) = schedule.finish_check(host, info) {
            store.commit(&txn).await?;
        }
        if let Some(error) = error {
            tracing::warn!("cannot get the renewal information for {host}: {error}");
            break;
        }
    }
    Ok(())
}

async fn order(
    store: &CertificateStore,
    config: &Acme,
    host: &str,
    replaces: Option<SecretId>,
) -> Result<(SecretRecord, Op), Failure> {
    let client = Client::new(config.ca_file.clone());
    let client = client.map_err(|error| Failure { cause: error.to_string(), retry_after: None })?;
    let mut has_account = false;
    let attempt = async {
        let account = account(store, config, &client).await?;
        if !config.email.is_empty() {
            account.update_contacts(&[&format!("mailto:{}", config.email)]).await?;
        }
        has_account = true;
        let predecessor = match replaces {
            Some(secret) => store.open(&secret).await.ok().and_then(|pem| renewal_id(&pem)),
            None => None,
        };
        complete(store, new_order(&account, &client, host, predecessor).await?, host).await
    };
    let result = timeout(Duration::from_secs(ORDER_TIMEOUT_S - 10), attempt).await;
    result.unwrap_or_else(|_| Err("the order has timed out".into())).map_err(|error| {
        let (cause, last) = (error.to_string(), client.last_response());
        // Only the text tells Let's Encrypt's limit for the account from those for a name.
        let is_shared =
            !has_account || last.status == StatusCode::SERVICE_UNAVAILABLE || cause.contains("new orders");
        let scope = if is_shared { Scope::Account } else { Scope::Host };
        Failure { cause, retry_after: last.retry_after_s.map(|wait_s| (wait_s, scope)) }
    })
}

async fn retry<T, F: Future<Output = Result<T, Error>>>(attempt: impl Fn() -> F) -> Result<T, Error> {
    for _ in 1..COMMIT_ATTEMPTS {
        if let Ok(value) = attempt().await {
            return Ok(value);
        }
        sleep(Duration::from_secs(1)).await;
    }
    attempt().await
}

/// Finds or registers the account of the cluster's key, and generates that key on first use.
async fn account(store: &CertificateStore, config: &Acme, client: &Client) -> Result<Account, Error> {
    for _ in 0..2 {
        let stored = AccountKey::load(store, &store.read().await?.0).await?;
        let der = match &stored {
            Some(key) => PrivatePkcs8KeyDer::from(key.pkcs8.0.clone()),
            None => Key::generate_pkcs8()?.1,
        };
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.clone_key().into());
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let (account, _) = builder.create_from_key(key, config.directory.clone()).await?;
        if stored.is_some() {
            return Ok(account);
        }
        let new = AccountKey {
            pkcs8: SecretBytes(der.secret_pkcs8_der().to_vec()),
            thumbprint: account.key_thumbprint().to_owned(),
        };
        let (secret, envelope) = store.seal(&serde_json::to_vec(&new)?, None).await?;
        if store.commit(&orders::create_account(&secret, envelope)).await? {
            return Ok(account);
        }
    }
    Err(format!("the secret {ACCOUNT_SECRET} is unreadable").into())
}

/// A CA may refuse the predecessor, for example because an interrupted order has already replaced it.
async fn new_order(
    account: &Account,
    client: &Client,
    host: &str,
    predecessor: Option<String>,
) -> Result<Order, Error> {
    let identifiers = [host.parse().map_or_else(|_| Identifier::Dns(host.to_owned()), Identifier::Ip)];
    if let Some(id) = predecessor {
        let quoted = serde_json::to_string(&id)?;
        let result =
            account.new_order(&NewOrder::new(&identifiers).replaces(serde_json::from_str(&quoted)?)).await;
        if result.is_ok() || client.last_response().asks_to_wait() {
            return Ok(result?);
        }
    }
    Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
}

async fn complete(
    store: &CertificateStore,
    mut order: Order,
    host: &str,
) -> Result<(SecretRecord, Op), Error> {
    sleep(PROPAGATION_DELAY).await;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge.ok_or("the CA offers no HTTP-01 challenge")?.set_ready().await?;
        }
    }
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        let mut authorizations = order.authorizations();
        let mut failed = authorizations.next().await.ok_or("the CA has rejected the order")??;
        let cause =
            failed.refresh().await?.challenges.iter().find_map(|it| it.error.as_ref()?.detail.clone());
        return Err(format!("validation on port 80 failed: {}", cause.unwrap_or_default()).into());
    }
    // `Order::finalize` would choose P-384, whose signatures make each TLS handshake several times as expensive.
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut request = CertificateParams::new([host.to_owned()])?;
    request.distinguished_name = DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&pair)?.der()).await?;
    let key = pair.serialize_pem();
    let (certificate, pem) = parse((order.poll_certificate(&POLLING).await? + &key).as_bytes())?;
    if !certificate.names.contains(host) {
        return Err("the CA has issued a certificate for another name".into());
    }
    retry(|| store.seal(pem.as_bytes(), Some(certificate.clone()))).await
}
