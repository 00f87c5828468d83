//! The checks of the settings' values.

use std::time::Duration;

use proa_base::duration;
use proa_base::settings::{checks, list};
use proa_etcd_client::Timeouts;
use proa_transport::web::Proxies;
use proa_update_download::http::Url;
use proa_update_model::reboot::window::Window;

use super::Endpoints;

pub fn server(value: &str) -> Result<(), String> {
    if matches!(value, "" | "disabled") {
        return Ok(());
    }
    Url::parse(value).map(drop).map_err(|error| error.to_string())
}

pub fn proxy(value: &str) -> Result<(), String> {
    if value.is_empty() {
        return Ok(());
    }
    Proxies::only("proxy", value).map(drop).map_err(|error| error.to_string())
}

pub fn strategy(value: &str) -> Result<(), String> {
    match value {
        // Source: CoreOS's early update.conf, for the last one.
        "" | "etcd-lock" | "reboot" | "off" | "best-effort" => Ok(()),
        _ => Err("expected etcd-lock, reboot or off".into()),
    }
}

pub fn interval(value: &str) -> Result<(), String> {
    match duration::parse(value) {
        Ok(time) if time >= Duration::from_millis(100) => Ok(()),
        Ok(_) => Err("expected at least 100ms".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// A reboot with firmware and memory check takes minutes; a lease that ends in
/// the middle of it would call the release suspect.
pub fn lease(value: &str) -> Result<(), String> {
    match duration::parse(value) {
        Ok(time) if time >= Duration::from_secs(10) => Ok(()),
        Ok(_) => Err("expected at least 10s".into()),
        Err(error) => Err(error.to_string()),
    }
}

pub fn window_start(value: &str) -> Result<(), String> {
    let length = if value.trim().is_empty() { "" } else { "1h" };
    Window::parse(value, length).map(drop).map_err(|error| error.to_string())
}

pub fn window_length(value: &str) -> Result<(), String> {
    let start = if value.trim().is_empty() { "" } else { "0:00" };
    Window::parse(start, value).map(drop).map_err(|error| error.to_string())
}

pub fn members(value: &str) -> Result<(), String> {
    let endpoints = Endpoints::new(list(value), |_| None).map_err(|error| error.to_string())?;
    if endpoints.urls.is_empty() {
        return Ok(());
    }
    // Connects to nobody yet.
    match endpoints.client(&endpoints.urls, Timeouts::default()) {
        // Whom to trust is another setting's business.
        Ok(_) | Err(proa_etcd_client::Error::Tls(_)) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

pub fn socket(value: &str) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { checks::absolute(value) }
}
