//! Kernel parameters and the cluster key, validated as `proactl config set` validates them.

use proa_base::settings::checks::FALSE;
use proa_config::change::Change;
use proa_key::Keys;

use crate::{Addresses, Result, SecretBytes, builder::Builder, reader::Field};

/// The limit for all parameters of a configuration.
const MAX_PARAMETERS_BYTES: usize = 16 << 10;

/// The settings of each way to bootstrap the store. etcd refuses a combination of two ways.
const BOOTSTRAP_METHODS: [&[&str]; 4] = [
    &["etcd.discovery"],
    &["etcd.discovery-srv", "etcd.discovery-srv-name"],
    &["etcd.discovery-token", "etcd.discovery-endpoints"],
    &["etcd.initial-cluster"],
];

fn bootstrap_method(parameter: &str) -> Option<usize> {
    let has_value = parameter.split_once('=').is_some_and(|(_, value)| !value.is_empty());
    BOOTSTRAP_METHODS.iter().position(|keys| has_value && keys.contains(&key_of(parameter).as_str()))
}

/// Whether two parameters, as `KEY=VALUE`, select different ways to bootstrap the store.
pub fn are_exclusive(one: &str, other: &str) -> bool {
    bootstrap_method(one).zip(bootstrap_method(other)).is_some_and(|(one, other)| one != other)
}

pub fn key_of(parameter: &str) -> String {
    parameter.split('=').next().unwrap_or_default().replace('_', "-")
}

fn change(parameter: &str) -> Change {
    Change { set: vec![Addresses::EXAMPLE.substitute(parameter)], ..Change::default() }
}

impl Builder<'_> {
    fn is_setting(&self, key: &str) -> bool {
        key.split_once('.')
            .is_some_and(|(namespace, _)| self.programs.iter().any(|it| it.cmdline == namespace))
    }

    /// Whether a parameter works in `cmdline.txt`, which is read after the kernel has started.
    pub fn is_userspace(&self, parameter: &str) -> bool {
        let key = key_of(parameter);
        self.is_setting(&key) || [&key, parameter].iter().any(|it| change(it).validate(&[]).is_ok())
    }

    pub fn set(&mut self, field: &Field, key: &str, value: &str) -> Result {
        self.add_parameter(field, &format!("{key}={value}"))
    }

    /// Adds `KEY[=VALUE]`. A setting replaces its earlier value; network and systemd parameters can repeat.
    pub fn add_parameter(&mut self, field: &Field, text: &str) -> Result {
        let key = key_of(text);
        let value = text
            .split_once('=')
            .map(|(_, it)| it.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(it));
        match (key.as_str(), value) {
            ("proa.encrypt", Some(value)) if self.has_luks && FALSE.contains(&value) => {
                return Err(field.error("proa.encrypt=false conflicts with storage.luks"));
            }
            ("proa.key", value) => return self.set_key(field, value.unwrap_or_default()),
            // As a parameter it is reserved, because a running member would lose its data.
            ("etcd.data-dir", Some(path)) => {
                let path = crate::files::normalize(field, path)?;
                self.write("/etc/proa/etcd.conf", &format!("data-dir: \"{path}\"\n"), 0o644);
                return Ok(());
            }
            _ => refuse_stray_key(field, text)?,
        }
        let name = text.split('=').next().unwrap_or_default();
        let parameter = value.map_or(name.to_owned(), |value| format!("{name}={value}"));
        change(&parameter)
            .validate(self.programs)
            .map_err(|error| field.error(&error.replace(" on the kernel command line", "")))?;
        self.replace_bootstrap_method(field, &parameter)?;
        let is_setting = self.is_setting(&key);
        let parameters = &mut self.config.parameters;
        parameters.retain(|it| *it != parameter && !(is_setting && key_of(it) == key));
        parameters.push(parameter);
        if parameters.iter().map(String::len).sum::<usize>() > MAX_PARAMETERS_BYTES {
            return Err(field.error(&format!("the parameters are longer than {MAX_PARAMETERS_BYTES} bytes")));
        }
        Ok(())
    }

    /// A later file's way to bootstrap the store replaces an earlier one's.
    fn replace_bootstrap_method(&mut self, field: &Field, parameter: &str) -> Result {
        if bootstrap_method(parameter).is_none() {
            return Ok(());
        }
        let file = field.at.file.to_string();
        let other = self.config.parameters.iter().find(|it| are_exclusive(it, parameter));
        if let Some(other) = other.filter(|_| self.bootstrap_file.as_ref() == Some(&file)) {
            let (key, other) = (key_of(parameter), key_of(other));
            return Err(
                field.error(&format!("{key} conflicts with {other}; specify one way to bootstrap the store"))
            );
        }
        self.config.parameters.retain(|it| !are_exclusive(it, parameter));
        self.bootstrap_file = Some(file);
        Ok(())
    }

    pub fn set_key(&mut self, field: &Field, text: &str) -> Result {
        let keys = text.parse::<Keys>().map_err(|error| field.error(&error.to_string()))?;
        self.config.key = Some(SecretBytes(keys.render().into()));
        Ok(())
    }
}

/// Keys have a checksum, so no other text is mistaken for one.
pub fn has_cluster_key(text: &str) -> bool {
    text.len() <= MAX_PARAMETERS_BYTES
        && text.split(['=', ':', '"', ' ']).any(|part| part.parse::<Keys>().is_ok())
}

/// A cluster key under a misspelled name would be public, and the machine unauthenticated.
pub fn refuse_stray_key(field: &Field, parameter: &str) -> Result {
    match has_cluster_key(parameter) {
        true => Err(field.error("only proa.key can contain a cluster key")),
        false => Ok(()),
    }
}
