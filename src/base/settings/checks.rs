//! Checks that several tables use.

use crate::{duration, net::Network};

/// Any text.
///
/// # Errors
/// None.
pub fn any(_: &str) -> Result<(), String> {
    Ok(())
}

/// What means `true`. Source: Go, `strconv.ParseBool`.
pub const TRUE: &[&str] = &["true", "1", "t", "T", "TRUE", "True"];
/// What means `false`.
pub const FALSE: &[&str] = &["false", "0", "f", "F", "FALSE", "False"];

/// `true` or `false`, in Go's spellings.
///
/// # Errors
/// What would be right.
pub fn boolean(value: &str) -> Result<(), String> {
    let is_known = TRUE.contains(&value) || FALSE.contains(&value);
    is_known.then_some(()).ok_or_else(|| "expected true or false".into())
}

/// The name of a network interface, or whether the usual one is meant.
///
/// # Errors
/// What would be right. Source: the kernel's `dev_valid_name`.
pub fn interface(value: &str) -> Result<(), String> {
    let is_name = value.len() < 16 && !value.contains(|c: char| c == '/' || c == ':' || c.is_whitespace());
    is_name.then_some(()).ok_or_else(|| "expected an interface name, such as eth1".into())
}

/// Names or addresses of hosts, parted by commas.
///
/// # Errors
/// What would be right.
pub fn hosts(value: &str) -> Result<(), String> {
    let is_host = |host: &str| {
        !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:_%".contains(c))
    };
    let is_right = value.is_empty() || value.split(',').all(is_host);
    is_right
        .then_some(())
        .ok_or_else(|| "expected comma-separated hosts, such as 10.0.0.1,time.example.com".into())
}

/// The name of a time zone, which is that of a file.
///
/// # Errors
/// What would be right.
pub fn timezone(value: &str) -> Result<(), String> {
    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-+".contains(c))
    };
    let is_right = value.is_empty() || value.split('/').all(is_part);
    is_right.then_some(()).ok_or_else(|| "expected a time zone, such as Europe/Berlin".into())
}

/// A whole number from 1 up.
///
/// # Errors
/// What would be right.
pub fn positive(value: &str) -> Result<(), String> {
    match value.parse::<u32>() {
        Ok(1..) => Ok(()),
        Ok(0) | Err(_) => Err("expected a positive integer".into()),
    }
}

/// A whole number from 0 up.
///
/// # Errors
/// What would be right.
pub fn number(value: &str) -> Result<(), String> {
    value.parse::<u64>().map(drop).map_err(|_| "expected a non-negative integer".into())
}

/// A Go duration.
///
/// # Errors
/// What would be right.
pub fn duration(value: &str) -> Result<(), String> {
    duration::parse(value).map(drop).map_err(|error| error.to_string())
}

/// A path from the root.
///
/// # Errors
/// What would be right.
pub fn absolute(value: &str) -> Result<(), String> {
    value.starts_with('/').then_some(()).ok_or_else(|| "expected an absolute path".into())
}

/// An IPv4 network, or nothing.
///
/// # Errors
/// What would be right.
pub fn network(value: &str) -> Result<(), String> {
    match value {
        "" => Ok(()),
        value => value.parse::<Network>().map(drop).map_err(|error| error.to_string()),
    }
}

/// The value of `proa.encrypt`.
///
/// # Errors
/// The expected values.
pub fn encryption(value: &str) -> Result<(), String> {
    let is_known = matches!(value, "" | "auto" | "tpm" | "tang") || boolean(value).is_ok();
    is_known.then_some(()).ok_or_else(|| "expected true, false, auto, tpm or tang".into())
}

/// A list of Tang servers. The URLs are stored unencrypted, so they cannot have credentials.
///
/// # Errors
/// The expected form.
pub fn tang_servers(value: &str) -> Result<(), String> {
    /// Each takes 2 KiB of the LUKS header's 60.
    const MAX_SERVERS: usize = 8;
    let has_only =
        |text: &str, others: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || others.contains(it));
    let is_server = |server: &str| {
        let (url, thumbprint) = server.split_once('#').map_or((server, None), |(url, it)| (url, Some(it)));
        let rest = url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or_default();
        let port =
            rest.split('/').next().and_then(|it| it.rsplit(']').next()?.split_once(':')).map(|it| it.1);
        (1..=255).contains(&rest.len())
            && !rest.starts_with(['/', ':'])
            && has_only(rest, ".-_:/[]~")
&& port.is_none_or(|it| it.parse::<std::num::NonZeroU16>().is_ok())
            // SHA-1 or SHA-256 in base64url.
            && thumbprint.is_none_or(|it| [27, 43].contains(&it.len()) && has_only(it, "-_"))
    };
    if value.split(',').count() > MAX_SERVERS {
        return Err(format!("expected at most {MAX_SERVERS} servers"));
    }
    let expected = "expected http://HOST:PORT without credentials, optionally followed by # and the output of tang-show-keys";
    (value.is_empty() || value.split(',').all(is_server)).then_some(()).ok_or_else(|| expected.into())
}
