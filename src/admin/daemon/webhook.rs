//! Requests to the receivers of alerts. curl gets the URL on standard input, because it is a credential.

use std::process::Stdio;
use std::time::SystemTime;

use proa_admin_model::alerts::origin;
use proa_machine_api::{About, Result};
use proa_machine_host::system;
use serde_json::Value;
use tokio::io::AsyncWriteExt;

/// ntfy fills these templates from the JSON body. Other receivers ignore them.
const HEADERS: [&str; 4] =
    ["Content-Type: application/json", "X-Template: yes", "X-Title: {{.title}}", "X-Message: {{.message}}"];

/// A request that was not accepted.
pub struct Failure {
    /// The cause, without the URL's secret.
    pub message: String,
    /// The delay that the receiver has asked for.
    pub retry_after_s: Option<u64>,
}

/// Posts JSON, or else sends a GET request.
pub async fn request(url: &str, body: Option<&Value>) -> std::result::Result<(), Failure> {
    let failure = |message: String| Failure { message, retry_after_s: None };
    let origin = origin(url).map_err(failure)?;
    let output = curl(url, body).await.map_err(|it| failure(it.to_string()))?;
    let written = String::from_utf8_lossy(&output.stdout);
    match written.split_once(' ').unwrap_or_default() {
        (status, _) if status.starts_with('2') => Ok(()),
        ("000" | "", _) => Err(failure(format!(
            "{origin}: {}",
            String::from_utf8_lossy(&output.stderr).trim().replace(url, &origin)
        ))),
        (status, delay) => {
            let until = || {
                Some(httpdate::parse_http_date(delay).ok()?.duration_since(SystemTime::now()).ok()?.as_secs())
            };
            Err(Failure {
                message: format!("{origin} responded with status {status}"),
                retry_after_s: delay.parse().ok().or_else(until),
            })
        }
    }
}

async fn curl(url: &str, body: Option<&Value>) -> Result<std::process::Output> {
    let mut config = format!("url = \"{url}\"\nwrite-out = \"%{{http_code}} %header{{retry-after}}\"\n");
    if let Some(body) = body {
        config.extend(HEADERS.map(|it| format!("header = \"{it}\"\n")));
        config +=
            &format!("data-raw = \"{}\"\n", body.to_string().replace('\\', "\\\\").replace('"', "\\\""));
    }
    let flags = "curl -q --silent --show-error --globoff --max-time 15 --output /dev/null --config -";
    let mut command = system::command(&Vec::from_iter(flags.split(' ')));
    command.envs(std::env::vars().filter(|(name, _)| name.to_lowercase().ends_with("_proxy")));
    let mut curl = command.stdin(Stdio::piped()).spawn().about("curl")?;
    curl.stdin.take().expect("it is piped").write_all(config.as_bytes()).await?;
    Ok(curl.wait_with_output().await?)
}
