//! The settings of a configuration that decide whether its ports are authenticated.

use proa_base::{cmdline::Word, settings::read_file};

use crate::Config;

impl Config {
    /// `parameters` with the store's settings from this configuration's files, as parameters in ascending precedence.
    pub fn with_store_files(&self, parameters: Vec<Word>) -> Vec<Word> {
        let texts = |prefix: &str| {
            let files = self.files.iter().filter(|(path, _)| path.starts_with(prefix));
            let parts = files.flat_map(|(_, entry)| entry.parts()).filter_map(|it| it.bytes());
            Vec::from_iter(parts.map(String::from_utf8_lossy)).join("\n")
        };
        let word = |name: &str, value: &str| Word {
            key: format!("etcd.{}", name.to_lowercase().replace('_', "-")),
            value: Some(value.to_owned()),
        };
        let (file, unit) = (read_file(&texts("/etc/proa/etcd.conf")), texts("/etc/systemd/system/etcd"));
        let assignments = unit.lines().filter_map(|line| line.trim().strip_prefix("Environment="));
        let variables = assignments
            .flat_map(|line| line.split([' ', '"', '\'']))
            .filter_map(|it| it.strip_prefix("ETCD_")?.split_once('='));
        let file = file.iter().map(|(name, value)| word(name, value));
        file.chain(parameters).chain(variables.map(|(name, value)| word(name, value))).collect()
    }
}
