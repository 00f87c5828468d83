//! Removal of credentials from settings and logs.

use proa_key::ClusterKey;

const REDACTED: &str = "REDACTED";
const SECRET_NAMES: [&str; 6] = ["password", "passwd", "token", "secret", "proa.key", "hmac"];

/// The text without cluster keys, credentials in URLs and the values of `NAME=` pairs that look secret.
pub fn redact(text: &str) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    let without_keys = text.split_inclusive(is_separator).map(|part| {
        let word = part.trim_end_matches(is_separator);
        if word.len() >= 32 && word.parse::<ClusterKey>().is_ok() {
            part.replace(word, REDACTED)
        } else {
            part.to_owned()
        }
    });
    without_values(&without_user_info(&without_keys.collect::<String>()))
}

fn without_user_info(text: &str) -> String {
    let mut parts = text.split("://");
    let mut output = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let url = part.split(char::is_whitespace).next().unwrap_or_default();
        output += &url
            .rfind('@')
            .map_or_else(|| format!("://{part}"), |at| format!("://{REDACTED}{}", &part[at..]));
    }
    output
}

fn without_values(mut rest: &str) -> String {
    let mut output = String::new();
    while let Some((before, value)) = rest.split_once('=') {
        output.extend([before, "="]);
        rest = value;
        let name = before.rsplit(char::is_whitespace).next().unwrap_or_default().to_lowercase();
        if SECRET_NAMES.iter().any(|secret| name.ends_with(secret)) {
            let end = match value.strip_prefix('"') {
                Some(quoted) => quoted.find(['"', '\n']).map(|at| at + 2),
                None => value.find(char::is_whitespace),
            };
            output += REDACTED;
            rest = &value[end.unwrap_or(value.len())..];
        }
    }
    output + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_and_the_rest_stays() {
        let key = ClusterKey::from_random([1; 16]).reveal();
        for (text, want) in [
            (format!("printf {key},open").as_str(), "printf REDACTED,open"),
            (&key.replace('-', "").to_uppercase(), "REDACTED"),
            (
                "update.proxy=http://me:p@s/s@proxy:3128 web@1",
                "update.proxy=http://REDACTED@proxy:3128 web@1",
            ),
            ("a=1 DB_PASSWORD=\"x y\" proa.key=typo b=2", "a=1 DB_PASSWORD=REDACTED proa.key=REDACTED b=2"),
            (
                "lan://demo?size=3 0123456789abcdef0123456789abcdef",
                "lan://demo?size=3 0123456789abcdef0123456789abcdef",
            ),
        ] {
            assert_eq!(redact(text), want);
        }
    }
}
