//! The values of secrets.

use http::Request;
use hyper::body::Incoming;
use proa_base::{cluster_version::Feature, utc::now_unix_s};
use proa_fleet_model::api::ApiError;
use proa_fleet_model::service::certificates::{ACCOUNT_SECRET, ACME_PREFIX, OWN_PREFIX};
use proa_fleet_model::service::container::SecretBytes;
use proa_fleet_model::service::records::{CatalogKey, SecretId, SecretRecord};
use proa_fleet_model::service::submit::{MAX_SECRET_BYTES, Report};
use proa_fleet_model::service::{commands, features::SINCE, login, name::Name, tenancy};
use proa_fleet_registry::secrets::{self, Vault};
use proa_fleet_registry::{certificates, store::Place};

use super::services::{DEFINITIONS, Scope, UNENCRYPTED, read};
use super::{Api, no_store};
use crate::people::User;

impl Api {
    pub(super) fn vault(&self) -> Vault {
        Vault::new(self.store.clone(), self.config.clone())
    }

    /// A value, unless it is lost. Submitting it again is the remedy for that.
    pub(super) async fn readable(&self, id: Option<&SecretId>) -> Result<Option<Vec<u8>>, ApiError> {
        let Some(id) = id else { return Ok(None) };
        match self.vault().open(id).await {
            Err(secrets::Error::Corrupt | secrets::Error::UnknownKey(_)) => Ok(None),
            result => result.map(Some).map_err(unavailable),
        }
    }

    pub(super) async fn set_secret(
        &self,
        user: &User,
        name: &Name,
        request: Request<Incoming>,
    ) -> Result<Report, ApiError> {
        let SecretBytes(value) = read(request, MAX_SECRET_BYTES.div_ceil(3) * 4 + 2).await?;
        let refuse = |reason: String| ApiError::new(400, format!("secret {name}: {reason}"));
        if name.as_str() == ACCOUNT_SECRET || name.as_str().starts_with(ACME_PREFIX) {
            return Err(refuse(format!(
                "the name is reserved for ACME; name your own certificate {OWN_PREFIX}NAME"
            )));
        }
        if user.projects.is_some() {
            tenancy::secrets::check_value(name, &value)
                .map_err(|it| ApiError::new(403, format!("permission denied: {it}")))?;
        }
        if login::is_scoped(name) {
            self.require(Feature { name: "a login for a path or a project", needs: SINCE }).await?;
        } else if tenancy::secrets::project_of(name).is_some() {
            self.require(Feature { name: "a project's own secret", needs: SINCE }).await?;
        }
        let parsed = name.as_str().starts_with(OWN_PREFIX).then(|| certificates::parse(&value));
        let certificate = parsed.transpose().map_err(refuse)?.map(|(certificate, _)| certificate);
        let updated_unix_s = now_unix_s();
        if certificate.as_ref().is_some_and(|it| it.not_after_unix_s < updated_unix_s) {
            return Err(refuse("the certificate has expired".to_owned()));
        }
        let cluster = self.read(&[Place::Key(CatalogKey::Secret(name.clone()).into())]).await?.cluster;
        let old = cluster.catalog().secrets.get(name).map(|secret| &secret.id);
        let mut report = Report::default();
        if self.readable(old).await?.as_ref() != Some(&value) {
            let (id, envelope) = self.vault().seal(&value).await.map_err(unavailable)?;
            let record = SecretRecord { id, updated_unix_s, certificate };
            report = self
                .apply(user, Scope::of(&DEFINITIONS), |it, _| {
                    Ok(commands::set_secret(it, name, &record, envelope.clone()))
                })
                .await?;
        }
        if !self.vault().encrypts().map_err(unavailable)? {
            report.warnings.push(UNENCRYPTED.to_owned());
        }
        Ok(report)
    }
}

pub(super) fn unavailable(error: secrets::Error) -> ApiError {
    match error {
        secrets::Error::Store(error) => no_store(error),
        other => ApiError::new(500, format!("cannot encrypt secrets: {other}")),
    }
}
