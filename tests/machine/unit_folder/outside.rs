//! Reasons for which a unit cannot run on any machine but its author's.

use super::{Folder, Unit};
use std::collections::BTreeMap;

impl Folder {
    /// For each unit that asks for something that neither a machine of CoreOS nor the other
    /// files of the folder have: what that is.
    pub fn outside(&self) -> BTreeMap<String, String> {
        let own = |unit: &Unit| Some((unit.name.clone(), self.own_reason(unit)?));
        let mut reasons: BTreeMap<String, String> = self.units.iter().filter_map(own).collect();
        // Who needs such a unit cannot run either. Each round finds one more link of a chain.
        for _ in 0..self.units.len() {
            for unit in &self.units {
                let needed = unit.needs().find(|name| reasons.contains_key(*name));
                if let Some(needed) = needed.map(str::to_owned)
                    && !reasons.contains_key(&unit.name)
                {
                    reasons.insert(unit.name.clone(), format!("needs {needed}, which {}", reasons[&needed]));
                }
            }
        }
        reasons
    }

    fn own_reason(&self, unit: &Unit) -> Option<String> {
        if let Some(missing) = unit.needs().find(|name| self.unit(name).is_none()) {
            return Some(format!("needs {missing}, which is not among these files"));
        }
        if unit.lines.iter().any(|(key, value)| key.starts_with("Exec") && ends_in_quotes(value)) {
            return Some("has a quote that nothing closes, so systemd refuses the file".to_owned());
        }
        let words: Vec<&str> = unit.words().collect();
        if unit.lines.iter().any(|(_, value)| logs_in_at_docker(value)) {
            return Some("logs in at Docker's own registry".to_owned());
        }
        if let Some(program) =
            words.iter().find(|word| is_own_program(word) && !unit.can_do_with_answer(word))
        {
            return Some(format!("calls {program}, a program of its author's"));
        }
        if let Some(name) = self.missing_container(unit) {
            return Some(format!("needs a container {name}, which no unit makes where it runs"));
        }
        if let Some(name) = self.missing_helper(unit) {
            return Some(format!("calls a program in a container {name}, which no other unit makes"));
        }
        let is_loader = |word: &&str| ["wget", "curl", "build"].iter().any(|tool| word.ends_with(tool));
        let is_far = |word: &&&str| word.starts_with("https://") || word.starts_with("github.com/");
        if words.iter().any(is_loader)
            && let Some(address) = words.iter().find(is_far)
        {
            return Some(format!("fetches {address}"));
        }
        let is_cut = |word: &&str| *word == "REMOVED" || word.ends_with(":REMOVED");
        words.iter().any(is_cut).then(|| "has lost a part that was private".to_owned())
    }
}

/// Whether a quote stands open at the end, by the rules of systemd.syntax(7).
fn ends_in_quotes(value: &str) -> bool {
    let mut open = None;
    let mut letters = value.chars();
    while let Some(letter) = letters.next() {
        match (open, letter) {
            (_, '\\') => drop(letters.next()),
            (None, '"' | '\'') => open = Some(letter),
            (Some(quote), _) if quote == letter => open = None,
            _ => {}
        }
    }
    open.is_some()
}

/// Whether a command has `docker login` without the name of a registry.
fn logs_in_at_docker(value: &str) -> bool {
    let Some((_, arguments)) = value.split_once("docker login") else { return false };
    let mut words = arguments.split(['|', ';', '&']).next().unwrap_or_default().split_whitespace();
    while let Some(word) = words.next() {
        if !word.starts_with('-') {
            return false;
        }
        if !word.contains('=') {
            // Each option has a value.
            words.next();
        }
    }
    true
}

/// The file of the machine that a container is to begin with: `--entrypoint=e -v /start.sh:/bin/e`.
pub(super) fn own_entrypoint<'a>(words: &[&'a str]) -> Option<&'a str> {
    let entry = words.iter().find_map(|word| word.strip_prefix("--entrypoint="))?;
    let volumes = words.iter().filter_map(|word| word.split_once(':'));
    volumes.into_iter().find(|(_, inside)| inside.rsplit('/').next() == Some(entry)).map(|(file, _)| file)
}

/// `/opt/bin/tool`: where people put programs of their own on CoreOS.
pub(super) fn is_own_program(word: &str) -> bool {
    ["/opt/bin/", "/run/", "/var/"].iter().any(|start| word.starts_with(start))
        && word.contains("/bin/")
        && !word.contains(':')
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn what_only_the_author_has_is_named() {
        #[rustfmt::skip]
        let cases = [
            ("a", "[Service]\nExecStart=/opt/bin/tool -v", "calls /opt/bin/tool, a program of its author's"),
            ("b", "[Unit]\nBindsTo=a.service", "needs a.service, which calls /opt/bin/tool, a program of its author's"),
            ("c", "[Unit]\nRequires=docker.service gone.service", "needs gone.service, which is not among these files"),
            ("d", "[Service]\nExecStart=/usr/bin/docker run -v /opt/bin:/opt/bin -e A=REMOVED a", ""),
            ("e", "[Service]\nExecStart=/usr/bin/docker run -v /a:REMOVED a", "has lost a part that was private"),
            ("g", "[Service]\nExecStartPre=/usr/bin/systemctl is-active setup", ""),
            ("i", "[Service]\nExecStart=/bin/sh -c 'source /a && /run/a/bin/b'", ""),
            ("j", "[Service]\nExecStart=/bin/sh -c \"a 'b' \\\"c", "has a quote that nothing closes, so systemd refuses the file"),
            ("k", "[Service]\nExecStartPre=/usr/bin/docker login -u a -p $B", "logs in at Docker's own registry"),
            ("l", "[Service]\nExecStartPre=/usr/bin/docker login -u a -p $B quay.io", ""),
            ("m", "[Service]\nExecStart=/usr/bin/docker run --entrypoint=e -v /a/b.sh:/bin/e c", ""),
            ("o", "[Service]\nExecStart=/usr/bin/docker run --name=o --link p:db --volumes-from q x\n[X-Fleet]\nMachineMetadata=a=1", "needs a container q, which no unit makes where it runs"),
            ("p", "[Service]\nExecStart=/usr/bin/docker run -name p x\n[X-Fleet]\nMachineMetadata=a=2 a=1", ""),
            ("q", "[Service]\nExecStart=/usr/bin/docker run --name q x\n[X-Fleet]\nMachineMetadata=a=2", ""),
            ("r", "[Service]\nExecStartPre=/bin/sh -c 'docker exec $(docker ps | grep db | cut -f1) a'\nExecStart=/usr/bin/docker run --name db-2 x", "calls a program in a container db, which no other unit makes"),
            ("t", "[Mount]\nWhat=server:/data\nType=nfs", ""),
            ("s", "[Service]\nExecStartPre=/usr/bin/docker exec p a", ""),
            ("u", "[Unit]\nRequires=flanneld.service", ""),
            ("f", "[Service]\nExecStart=/bin/sh -c 'wget https://example.com/x; ./x'", "fetches https://example.com/x"),
        ];
        let read = |(name, text, _): &(&str, &str, &str)| {
            Unit::read(Path::new(&format!("{name}.service")), text, "1")
        };
        let folder = Folder::new("", cases.iter().map(read).collect());
        let reasons = folder.outside();
        for (name, _, want) in cases {
            let got = reasons.get(&format!("{name}.service")).map_or("", String::as_str);
            assert_eq!(got, want, "{name}");
        }
    }
}
