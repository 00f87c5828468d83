//! Registry logins, which are secrets with a reserved name.

use std::{fmt, str::FromStr};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::json;

use super::{name::Name, records::LOGIN_PREFIX};

/// The host and port of an image registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    address: String,
    secret: Name,
}

impl Registry {
    /// The name of the secret that holds its login.
    pub fn secret(&self) -> &Name {
        &self.secret
    }

    /// The secret's value: one entry of `auths` in containers-auth.json(5).
    ///
    /// # Errors
    /// If the user name cannot be used in HTTP basic authentication.
    pub fn credentials(&self, user: &str, password: &[u8]) -> Result<Vec<u8>, &'static str> {
        if user.is_empty() || user.contains(':') {
            return Err("invalid user name: it must not be empty or contain a colon");
        }
        let password = password.strip_suffix(b"\r\n").or(password.strip_suffix(b"\n")).unwrap_or(password);
        let auth = BASE64_STANDARD.encode([user.as_bytes(), b":", password].concat());
        Ok(json!({ &self.address: { "auth": auth } }).to_string().into_bytes())
    }
}

impl Default for Registry {
    fn default() -> Self {
        "docker.io".parse().expect("it is a host name")
    }
}

impl FromStr for Registry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bare = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        let address = match bare.trim_end_matches("/v1").trim_end_matches("/v2") {
            "index.docker.io" | "registry-1.docker.io" => "docker.io".to_owned(),
            address => address.to_ascii_lowercase(),
        };
        let secret = format!("{LOGIN_PREFIX}{}", address.replacen(':', "_", 1)).parse().ok();
        let secret = secret.filter(|_| !address.is_empty()).ok_or("expected HOST or HOST:PORT")?;
        Ok(Self { address, secret })
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}
