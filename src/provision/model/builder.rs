//! The configuration under construction, which all formats add to.

use std::collections::BTreeSet;

use proa_base::settings::Program;

use crate::{Addresses, Config, Content, Entry, Result, reader::Field, scripts::Script};

#[derive(Clone, Default)]
pub struct Builder<'a> {
    pub programs: &'a [&'a Program],
    pub config: Config,
    pub instance_id: Option<String>,
    pub addresses: Addresses,
    pub hostname: Option<String>,
    pub fqdn: Option<String>,
    pub manages_hosts: bool,
    /// The user who gets [`Self::ssh_keys`], if not `core`.
    pub default_user: Option<String>,
    pub ssh_keys: Vec<String>,
    pub root_gets_keys: bool,
    /// Whether an input lists [`Self::ssh_keys`], even as an empty list.
    pub replaces_keys: bool,
    /// The file that has chosen the way in which the store bootstraps.
    pub bootstrap_file: Option<String>,
    /// Whether a part with an error is skipped, instead of failing its input.
    pub skips_errors: bool,
    pub scripts: Vec<Script>,
    /// Devices that the file expects on the system disk and that will not exist.
    pub skipped_devices: BTreeSet<String>,
    pub content_bytes: usize,
    /// Whether an input has `storage.luks`.
    pub has_luks: bool,
}

/// Reads a host name, which may contain an address variable.
pub fn hostname(field: &Field) -> Result<Option<String>> {
    field.matching("a host name of letters, digits, hyphens and dots", |text| {
        let is_label = |label: &str| {
            label.len() < 64
                && label.starts_with(|it: char| it.is_ascii_alphanumeric())
                && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        text.len() < 254 && Addresses::EXAMPLE.substitute(text).trim_end_matches('.').split('.').all(is_label)
    })
}

pub fn first_label(name: &str) -> String {
    name.split('.').next().unwrap_or_default().to_owned()
}

pub fn push_unique(list: &mut Vec<String>, item: &str) {
    if !list.iter().any(|it| it == item) {
        list.push(item.to_owned());
    }
}

impl Builder<'_> {
    /// The result of a part that does not affect the others.
    pub fn independent(&self, result: Result) -> Result {
        result.or_else(|error| if self.skips_errors { Ok(()) } else { Err(error) })
    }

    /// Adds what depends on more than one input.
    pub fn finish(mut self) -> Config {
        if let Some(name) = self.hostname.take() {
            // The kernel's limit is 64 bytes.
            let name = if name.len() > 64 { first_label(&name) } else { name };
            let entry = Entry::file(Content::template(&format!("{name}\n")), 0o644);
            self.config.files.entry("/etc/hostname".to_owned()).or_insert(entry);
            if self.manages_hosts {
                let fqdn = self.fqdn.take().filter(|it| *it != name).map(|it| it + " ").unwrap_or_default();
                self.append_line("/etc/hosts", &format!("127.0.1.1 {fqdn}{name}"));
            }
        }
        let default_user = self.default_user.as_deref().unwrap_or("core");
        for name in [default_user].into_iter().chain(self.root_gets_keys.then_some("root")) {
            if self.replaces_keys {
                self.config.users.entry(name.to_owned()).or_default().replaces_keys = true;
            }
            for key in &self.ssh_keys {
                push_unique(&mut self.config.users.entry(name.to_owned()).or_default().ssh_keys, key);
            }
        }
        self.install_scripts();
        self.config
    }
}
