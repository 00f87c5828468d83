//! `netd verify-password`: compares one password with its hash, for the proxy's basic authentication.
//!
//! HAProxy's own user lists would need a reload for each change, would stall all requests of a thread while it
//! computes a hash, and lack Apache's MD5, which most Compose files have.

use std::io::{self, BufRead, Read, Write};
use std::process::Command;

use base64::{Engine, prelude::BASE64_STANDARD};
use proa_network_client::{Context, Error};
use proa_system::command::{self, QUERY_TIMEOUT};

/// A hash, and a password of 255 bytes in hexadecimal. OpenSSL would truncate a longer one.
const MAX_LINE_BYTES: u64 = 600;
const MAX_PASSWORD_BYTES: usize = 255;

/// Reads `HASH PASSWORD` with the password in hexadecimal, and prints `valid` or `invalid`.
///
/// # Errors
/// If OpenSSL does not run.
pub fn verify() -> Result<(), Error> {
    let mut line = String::new();
    io::stdin().lock().take(MAX_LINE_BYTES).read_line(&mut line).context("read the request")?;
    let is_valid = match parse(&line) {
        Some((hash, password)) => matches(hash, &password).context("run openssl")?,
        None => false,
    };
    writeln!(io::stdout(), "{}", if is_valid { "valid" } else { "invalid" }).context("respond")
}

fn parse(line: &str) -> Option<(&str, Vec<u8>)> {
    let (hash, digits) = line.strip_suffix('\n')?.split_once(' ')?;
    let byte = |index| u8::from_str_radix(digits.get(index..index + 2)?, 16).ok();
    let password: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    let is_plain = password.len() <= MAX_PASSWORD_BYTES && !password.iter().any(|it| b"\0\r\n".contains(it));
    is_plain.then_some((hash, password))
}

fn matches(hash: &str, password: &[u8]) -> io::Result<bool> {
    if let Some(digest) = hash.strip_prefix("{SHA}") {
        return Ok(BASE64_STANDARD.encode(openssl(&["sha1", "-binary"], password)?) == digest);
    }
    let Some((salt, _)) = hash.strip_prefix("$apr1$").and_then(|rest| rest.split_once('$')) else {
        return Ok(bcrypt::verify(password, hash).unwrap_or(false));
    };
    let output = openssl(&["passwd", "-apr1", "-stdin", "-salt", salt], &[password, b"\n"].concat())?;
    Ok(output.trim_ascii() == hash.as_bytes())
}

fn openssl(arguments: &[&str], input: &[u8]) -> io::Result<Vec<u8>> {
    command::pipe(Command::new("openssl").args(arguments), input, QUERY_TIMEOUT)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The hashes are the examples in Apache's "Password Formats".
    #[test]
    fn each_format_accepts_only_its_password() {
        for hash in [
            "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC",
            "$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/",
            "{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=",
        ] {
            let results =
                ["myPassword", "mypassword", "", hash].map(|it| matches(hash, it.as_bytes()).unwrap());
            assert_eq!(results, [true, false, false, false], "{hash}");
        }
    }

    #[test]
    fn a_password_that_a_hash_would_truncate_is_invalid() {
        assert_eq!(parse("h 6162\n"), Some(("h", b"ab".to_vec())));
        for line in ["h 610A62\n", "h 6100\n", "h 616\n", "h 61", &format!("h {}\n", "61".repeat(256))] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
