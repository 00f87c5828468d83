//! Requests a certificate's suggested renewal window from its CA. Source: RFC 9773.

use std::{ops::Range, time::Duration};

use http::Request;
use instant_acme::{BodyWrapper, HttpClient};
use proa_fleet_model::service::certificates::orders::RenewalInfo;
use proa_fleet_registry::certificates::Error;
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::timeout;

use super::acme_http::Client;
use crate::config::Acme;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The information about the certificate with this identifier, and the reason why its window is missing. A CA
/// without ARI, or a certificate without an identifier, is no error.
pub async fn fetch(config: &Acme, id: Option<&str>) -> (RenewalInfo, Option<Error>) {
    let (client, id) = match (Client::new(config.ca_file.clone()), id) {
        (Ok(client), Some(id)) => (client, id),
        (client, _) => return (RenewalInfo::default(), client.err()),
    };
    let request = async {
        let directory = get(&client, &config.directory).await?;
        let Some(url) = directory["renewalInfo"].as_str() else { return Ok(None) };
        let response = get(&client, &format!("{}/{id}", url.trim_end_matches('/'))).await?;
        parse_window(&response).map(Some).ok_or_else(|| Error::from("the response has no valid window"))
    };
    let (window, error) = match timeout(TIMEOUT, request).await {
        Ok(Ok(window)) => (window, None),
        Ok(Err(error)) => (None, Some(error)),
        Err(elapsed) => (None, Some(elapsed.into())),
    };
    (RenewalInfo { window, retry_after_s: client.last_response().retry_after_s }, error)
}

async fn get(client: &Client, url: &str) -> Result<Value, Error> {
    let mut response = client.request(Request::get(url).body(BodyWrapper::default())?).await?;
    if !response.parts.status.is_success() {
        return Err(format!("{url}: status {}", response.parts.status).into());
    }
    Ok(serde_json::from_slice(&response.body.into_bytes().await?)?)
}

fn parse_window(response: &Value) -> Option<Range<u64>> {
    let time = |name: &str| {
        let time = OffsetDateTime::parse(response["suggestedWindow"][name].as_str()?, &Rfc3339).ok()?;
        Some(time.unix_timestamp().max(0).unsigned_abs())
    };
    // The window includes the second in which it ends.
    let (start, end) = (time("start")?, time("end")?);
    (start <= end).then_some(start..end + 1)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
    use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair};

    /// The example of RFC 9773, section 4.1, whose serial number needs a leading zero.
    #[test]
    fn a_certificate_is_identified_by_its_issuers_key_and_its_serial_number() {
        let (mut issuer, mut leaf) = (CertificateParams::default(), CertificateParams::default());
        let key_id = BASE64_URL_SAFE_NO_PAD.decode("aYhba4dGQEHhs3uEe6CuLN4ByNQ").unwrap();
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
        (leaf.serial_number, leaf.use_authority_key_identifier_extension) = (Some(0x8765_4321.into()), true);
        let issuer = Issuer::new(issuer, KeyPair::generate().unwrap());
        let pem = leaf.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().pem();
        let id = proa_fleet_registry::certificates::renewal_id(pem.as_bytes());
        assert_eq!(id.unwrap(), "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE");
    }
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn a_window_is_never_empty() {
        let sample =
            r#"{"suggestedWindow":{"start":"1970-01-02T00:00:00Z","end":"1970-01-03T01:00:00.5+01:00"}}"#;
        let parse = |text: &str| parse_window(&serde_json::from_str(text).ok()?);
        assert_eq!(parse(sample), Some(86_400..172_801));
        proa_test_mutation::check_text(10_000, &[sample], |text| {
            parse(text).inspect(|window| assert!(!window.is_empty())).is_some()
        });
    }
}
