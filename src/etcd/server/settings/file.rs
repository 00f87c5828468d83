//! The file of `--config-file`: what its keys are called as flags, and its values as flags take them.

use std::collections::BTreeMap;

use proa_base::settings::Setting;

use super::PROGRAM;
use super::yaml::{self, BadFile, Content, Value};

/// What a file says.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Said {
    /// By the flags' names, those without a value left out.
    pub(super) settings: BTreeMap<&'static str, String>,
    /// What is passed over, each with its line.
    pub(super) warnings: Vec<String>,
}

/// A map in the file, and what its keys are called as flags, or as sections.
type Section = (&'static str, &'static [(&'static str, &'static str)]);

/// Source: the JSON names of etcd's `embed.securityConfig`, `transport.SocketOpts` and `v3discovery.DiscoveryConfig`.
#[rustfmt::skip]
const SECTIONS: &[Section] = &[
    ("client-transport-security", &[
        ("cert-file", "cert-file"), ("key-file", "key-file"),
        ("client-cert-file", "client-cert-file"), ("client-key-file", "client-key-file"),
        ("client-cert-auth", "client-cert-auth"), ("trusted-ca-file", "trusted-ca-file"),
        ("auto-tls", "auto-tls"), ("crl-file", "client-crl-file"),
        ("allowed-hostname", "client-cert-allowed-hostname"),
    ]),
    ("peer-transport-security", &[
        ("cert-file", "peer-cert-file"), ("key-file", "peer-key-file"),
        ("client-cert-file", "peer-client-cert-file"), ("client-key-file", "peer-client-key-file"),
        ("client-cert-auth", "peer-client-cert-auth"), ("trusted-ca-file", "peer-trusted-ca-file"),
        ("auto-tls", "peer-auto-tls"), ("crl-file", "peer-crl-file"),
        ("allowed-cn", "peer-cert-allowed-cn"), ("allowed-hostname", "peer-cert-allowed-hostname"),
        ("skip-client-san-verification", "peer-skip-client-san-verification"),
    ]),
    ("socket-options", &[
        ("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address"),
    ]),
    ("discovery-config", &[
        ("token", "discovery-token"), ("endpoints", "discovery-endpoints"),
        ("dial-timeout", "discovery-dial-timeout"), ("request-timeout", "discovery-request-timeout"),
        ("keepalive-time", "discovery-keepalive-time"), ("keepalive-timeout", "discovery-keepalive-timeout"),
        ("secure", "secure"), ("auth", "auth"),
    ]),
    ("secure", &[
        ("cert", "discovery-cert"), ("key", "discovery-key"), ("cacert", "discovery-cacert"),
        ("insecure-transport", "discovery-insecure-transport"),
        ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ]),
    ("auth", &[("username", "discovery-user"), ("password", "discovery-password")]),
];
/// Sections that are only inside of others.
const INNER: [&str; 2] = ["secure", "auth"];

/// The settings of a file.
///
/// # Errors
/// The first line that is no YAML, or whose value cannot be right.
pub(super) fn parse(text: &str) -> Result<Said, BadFile> {
    let whole = yaml::read(text)?;
    let mut said = Said::default();
    match whole.content {
        Content::Nothing => {}
        Content::Map(pairs) => read_all(pairs, None, &mut said)?,
        Content::Text(_) | Content::List(_) => return Err(BadFile::new(whole.line, "expected KEY: VALUE")),
    }
    Ok(said)
}

fn read_all(
    pairs: Vec<(String, usize, Value)>,
    section: Option<&Section>,
    said: &mut Said,
) -> Result<(), BadFile> {
    for (key, line, value) in pairs {
        // Go's reader takes any case, and flags of other programs have `_`.
        let known = key.to_lowercase().replace('_', "-");
        let name = match section {
            None => Some(known.as_str()),
            Some((_, keys)) => keys.iter().find(|(key, _)| *key == known).map(|(_, name)| *name),
        };
        let inner = name.and_then(|name| SECTIONS.iter().find(|(section, _)| *section == name));
        let inner = inner.filter(|(name, _)| section.is_some() || !INNER.contains(name));
        match (inner, name.and_then(|name| PROGRAM.find(name)), value.content) {
            // The samples of all versions have such lines.
            (_, _, Content::Nothing) => {}
            (Some(inner), _, Content::Map(pairs)) => read_all(pairs, Some(inner), said)?,
            (Some((_, keys)), _, _) => {
                let keys: Vec<&str> = keys.iter().map(|(key, _)| *key).collect();
                let what =
                    format!("{key} is a section; expected indented keys below it: {}", keys.join(", "));
                return Err(BadFile::new(line, what));
            }
            (None, None, _) => said.warnings.push(format!("line {line}: {}", unknown(&key, &known, section))),
            (None, Some(setting), content) => {
                let text = text(&key, Value { line: value.line, content })?;
                // An empty text asks for the default, as in etcd's own sample.
                if !text.is_empty() {
                    let value = as_flag(setting, &text)
                        .map_err(|right| BadFile::new(line, format!("{key}: bad value {text:?}: {right}")))?;
                    if said.settings.insert(setting.name, value).is_some() {
                        said.warnings.push(format!("line {line}: duplicate key {key}; using this value"));
                    }
                }
            }
        }
    }
    Ok(())
}

fn unknown(key: &str, known: &str, section: Option<&Section>) -> String {
    let Some((section, keys)) = section else { return format!("ignoring unknown key {key}") };
    match keys.iter().find(|(_, flag)| *flag == known) {
        Some((right, _)) => format!("ignoring unknown key {key} in {section}; did you mean {right}?"),
        None => format!("ignoring unknown key {key} in {section}"),
    }
}

/// A value, or the values of a list parted by commas.
fn text(key: &str, value: Value) -> Result<String, BadFile> {
    match value.content {
        Content::Nothing => Ok(String::new()),
        Content::Text(text) => Ok(text),
        Content::List(items) => {
            let items: Vec<String> =
                items.into_iter().map(|item| text(key, item)).collect::<Result<_, _>>()?;
            Ok(items.join(","))
        }
        Content::Map(_) => Err(BadFile::new(
            value.line,
            format!("{key} expects a value, not a map; put the value in quotes"),
        )),
    }
}

/// A value as the flag takes it. YAML has more ways to write one, and etcd's files have times in nanoseconds.
///
/// # Errors
/// What would be right.
fn as_flag(setting: &Setting, text: &str) -> Result<String, String> {
    let right = match (setting.check)(text) {
        Ok(()) => return Ok(text.to_owned()),
        Err(right) => right,
    };
    let number = whole_number(text);
    let nanoseconds = number.as_ref().map(|number| format!("{number}ns"));
    let others = [truth(text), number, nanoseconds];
    others.into_iter().flatten().find(|other| (setting.check)(other).is_ok()).ok_or(right)
}

/// Source: YAML 1.1, "Boolean Language-Independent Type".
fn truth(text: &str) -> Option<String> {
    match text.to_lowercase().as_str() {
        "yes" | "on" | "y" | "true" => Some("true".to_owned()),
        "no" | "off" | "n" | "false" => Some("false".to_owned()),
        _ => None,
    }
}

/// Source: YAML 1.1, "Integer Language-Independent Type"; and whole floats, which is how templates print large numbers.
fn whole_number(text: &str) -> Option<String> {
    let digits = text.replace('_', "").to_lowercase();
    let in_base =
        |prefix, base| digits.strip_prefix(prefix).and_then(|rest| u64::from_str_radix(rest, base).ok());
    let number = in_base("0x", 16).or_else(|| in_base("0o", 8)).or_else(|| in_base("0b", 2));
    let number = number.or_else(|| digits.parse().ok()).or_else(|| {
        let float: f64 = digits.parse().ok()?;
        // Above this, a float is no exact number any more.
        (float.fract() == 0.0 && (0.0..9e15).contains(&float)).then_some(float as u64)
    });
    number.map(|number| number.to_string())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn check(text: &str, want: &str) {
        let said = parse(text).unwrap();
        let all = said.settings.iter().map(|(name, value)| format!("{name}={value}"));
        assert_eq!(all.collect::<Vec<_>>().join(" "), want, "{text}");
    }

    #[test]
    fn sections_and_lists_become_flags() {
        #[rustfmt::skip]
        let rows = [
            ("client-transport-security:\n  cert-file: a b\n  client-cert-auth: true\nname: x", "cert-file=a b client-cert-auth=true name=x"),
            ("client-transport-security: {cert-file: a, key-file: b}",                          "cert-file=a key-file=b"),
            ("peer-transport-security:\n    auto-tls: true\n    allowed-cn: [c, d]",            "peer-auto-tls=true peer-cert-allowed-cn=c,d"),
            ("socket-options: {reuse-port: true}",                                              "socket-reuse-port=true"),
            ("discovery-config:\n  token: t\n  auth: {username: u, password: p}",               "discovery-password=p discovery-token=t discovery-user=u"),
            ("{\"name\": \"x\", \"initial-cluster\": \"x=http://h:1\"}",                        "initial-cluster=x=http://h:1 name=x"),
            ("log-outputs:\n- a\n- 'b'\nname: x",                                               "log-outputs=a,b name=x"),
            ("log-outputs: []\nname: ''\ndata-dir:",                                            ""),
            ("MAX_TXN_OPS: 3",                                                                  "max-txn-ops=3"),
        ];
        for (text, want) in rows {
            check(text, want);
        }
    }

    #[test]
    fn values_of_yaml_become_values_of_flags() {
        #[rustfmt::skip]
        let rows = [
            ("force-new-cluster: no",                           "force-new-cluster=false"),
            ("strict-reconfig-check: On",                       "strict-reconfig-check=true"),
            ("proxy: off",                                      "proxy=off"),
            ("quota-backend-bytes: 8.589934592e+09",            "quota-backend-bytes=8589934592"),
            ("quota-backend-bytes: 8_589_934_592",              "quota-backend-bytes=8589934592"),
            ("max-request-bytes: 0x100000",                     "max-request-bytes=1048576"),
            ("experimental-corrupt-check-time: 10800000000000", "experimental-corrupt-check-time=10800000000000ns"),
            ("experimental-corrupt-check-time: 1.08e+13",       "experimental-corrupt-check-time=10800000000000ns"),
            ("experimental-corrupt-check-time: 3h",             "experimental-corrupt-check-time=3h"),
            ("auto-compaction-retention: 1",                    "auto-compaction-retention=1"),
            ("name: 1e3",                                       "name=1e3"),
        ];
        for (text, want) in rows {
            check(text, want);
        }
    }

    #[test]
    fn unknown_keys_are_told_and_passed_over() {
        #[rustfmt::skip]
        let rows = [
            ("nonsense: [a]\nname: x",                             "line 1: ignoring unknown key nonsense"),
            ("name: y\nname: x",                                   "line 2: duplicate key name; using this value"),
            ("name: x\nsecure: {key: a}",                          "line 2: ignoring unknown key secure"),
            ("name: x\npeer-transport-security:\n  ca-file: b",    "line 3: ignoring unknown key ca-file in peer-transport-security"),
            ("name: x\npeer-transport-security:\n  peer-cert-file: b", "line 3: ignoring unknown key peer-cert-file in peer-transport-security; did you mean cert-file?"),
        ];
        for (text, want) in rows {
            let said = parse(text).unwrap();
            assert_eq!(said.warnings, [want], "{text}");
            assert_eq!(said.settings, [("name", "x".to_owned())].into(), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_right_is_named_with_its_line() {
        #[rustfmt::skip]
        let rows = [
            ("nonsense",                                   "line 1: expected KEY: VALUE"),
            ("name: a\nheartbeat-interval: often",         "line 2: heartbeat-interval: bad value \"often\": expected a positive integer"),
            ("enable-v2: 1.5",                             "line 1: enable-v2: bad value \"1.5\": expected true or false"),
            ("log-rotation-config-json: {maxsize: 1}",     "line 1: log-rotation-config-json expects a value, not a map; put the value in quotes"),
            ("socket-options: a",                          "line 1: socket-options is a section; expected indented keys below it: reuse-port, reuse-address"),
        ];
        for (text, want) in rows {
            assert_eq!(parse(text).unwrap_err().to_string(), want, "{text}");
        }
    }
}
