//! A container's environment variables and labels, in forms that keep them out of process arguments.

use std::collections::BTreeMap;

use crate::service::container::Instance;
use crate::unit_name::UnitName;

/// The label that marks a replica's container. Its value is the unit's name.
pub const UNIT_LABEL: &str = "io.proa.replica";
/// podman reads lines of less than 64 KiB from its variable and label files.
const MAX_LINE_BYTES: usize = 65_000;
/// The kernel's limit for one variable, with `=` and the terminator. Source: execve(2).
const MAX_VARIABLE_BYTES: usize = 128 << 10;

/// The values of Swarm's template placeholders.
pub struct Placeholders(BTreeMap<&'static str, String>);

impl Placeholders {
    /// The values for one replica on one machine.
    pub fn new(unit: &UnitName, instance: &Instance, machine_id: &str, hostname: &str) -> Self {
        let Instance { service, slot, stack, .. } = instance;
        let task = unit.instance().unwrap_or(unit.stem());
        Self(BTreeMap::from([
            (".Node.ID", machine_id.to_owned()),
            (".Node.Hostname", hostname.to_owned()),
            (".Node.Platform.Architecture", "x86_64".to_owned()),
            (".Node.Platform.OS", "linux".to_owned()),
            (".Service.ID", service.to_string()),
            (".Service.Name", service.to_string()),
            (".Task.ID", task.to_owned()),
            (".Task.Name", format!("{service}.{slot}.{task}")),
            (".Task.Slot", slot.to_string()),
            ("index .Service.Labels \"com.docker.stack.namespace\"", stack.to_string()),
        ]))
    }

    /// Replaces the placeholders. Other `{{...}}` text stays, because applications have templates too.
    pub fn expand(&self, text: &str) -> String {
        let mut parts = text.split("{{");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match part.split_once("}}").and_then(|(name, rest)| Some((self.0.get(name.trim())?, rest))) {
                Some((value, rest)) => expanded.extend([value.as_str(), rest]),
                None => expanded.extend(["{{", part]),
            }
        }
        expanded
    }
}

/// A variable or label that cannot be passed to a container. The value is never quoted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadVariable {
    /// An environment variable.
    #[error(
        "invalid environment variable {0:?}: expected a name without '=', no NUL byte, and less than 128 KiB"
    )]
    Environment(String),
    /// A label.
    #[error(
        "invalid label {0:?}: expected a name without white space, '#' or '=', and at most {MAX_LINE_BYTES} bytes"
    )]
    Label(String),
}

/// Environment variables, by the way in which podman receives them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// The content of `--env-file`.
    pub file: String,
    /// Variables that do not fit on a line, for podman's own environment and `--env=NAME`. The others
    /// are not passed this way because `PATH`, `HOME` and the like would affect podman.
    pub inherited: BTreeMap<String, String>,
}

fn fits_on_a_line(name: &str, value: &str) -> bool {
    !name.is_empty()
        && !name.contains(|c: char| c.is_whitespace() || c == '#' || c == '=')
        && !value.contains(['\n', '\r'])
        && name.len() + value.len() <= MAX_LINE_BYTES
}

/// Expands the variables' placeholders and encodes them.
///
/// # Errors
/// [`BadVariable::Environment`].
pub fn environment(
    variables: &BTreeMap<String, String>,
    placeholders: &Placeholders,
) -> Result<Environment, BadVariable> {
    let mut environment = Environment::default();
    for (name, value) in variables {
        let value = placeholders.expand(value);
        let is_too_long = name.len() + value.len() + 2 > MAX_VARIABLE_BYTES;
        if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') || is_too_long {
            return Err(BadVariable::Environment(name.chars().take(60).collect()));
        }
        if fits_on_a_line(name, &value) {
            environment.file += &format!("{name}={value}\n");
        } else {
            environment.inherited.insert(name.clone(), value);
        }
    }
    Ok(environment)
}

/// The content of `--label-file`: the user's labels and Compose's. Line breaks become spaces.
///
/// # Errors
/// [`BadVariable::Label`].
pub fn label_file(
    unit: &UnitName,
    instance: &Instance,
    labels: &BTreeMap<String, String>,
) -> Result<String, BadVariable> {
    let (service, slot) = (instance.service.as_str(), instance.slot.to_string());
    let own = [
        ("com.docker.compose.project", instance.stack.as_str()),
        (
            "com.docker.compose.service",
            service.strip_prefix(&format!("{}-", instance.stack)).unwrap_or(service),
        ),
        ("com.docker.compose.container-number", &slot),
        (UNIT_LABEL, unit.as_str()),
    ];
    let line = |(name, value): (&str, &str)| {
        let value = value.trim_end_matches(['\n', '\r']).replace(['\n', '\r'], " ");
        if !fits_on_a_line(name, &value) {
            return Err(BadVariable::Label(name.chars().take(60).collect()));
        }
        Ok(format!("{name}={value}\n"))
    };
    labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain(own).map(line).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_value_never_adds_a_line() {
        let unit = "shop-web@7.service".parse().unwrap();
        let instance = serde_json::from_str(r#"{"stack":"shop","service":"shop-web","slot":2}"#).unwrap();
        let placeholders = Placeholders::new(&unit, &instance, "id", "node");
        let mut values = BTreeMap::from([
            ("A".to_owned(), "{{ .Task.Name }} {{.Message}} {{".to_owned()),
            ("B".to_owned(), "1\nC=2\n".to_owned()),
        ]);
        let encoded = environment(&values, &placeholders).unwrap();
        assert_eq!(encoded.file, "A=shop-web.2.7 {{.Message}} {{\n");
        assert_eq!(encoded.inherited["B"], "1\nC=2\n");
        let labels = label_file(&unit, &instance, &values).unwrap();
        assert!(labels.contains("\nB=1 C=2\n") && labels.contains("compose.service=web\n"), "{labels}");
        values.insert("D".into(), "x".repeat(MAX_VARIABLE_BYTES));
        assert_eq!(environment(&values, &placeholders), Err(BadVariable::Environment("D".into())));
        assert_eq!(label_file(&unit, &instance, &values), Err(BadVariable::Label("D".into())));
    }
}
