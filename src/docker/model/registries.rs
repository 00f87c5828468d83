//! Where images come from: the settings of the machine, and the engine's file made of them.

use proa_base::settings::{Program, Settings, setting};
use std::collections::{BTreeMap, BTreeSet};

/// What the machine's words and `DOCKER_*` variables can say, by the names of dockerd's flags.
pub const PROGRAM: Program = Program {
    name: "dockerd",
    cmdline: "docker",
    env: "DOCKER",
    settings: &[
        setting(
            "registry-mirror",
            "",
            "comma-separated registry mirrors, as [REGISTRY=]https://HOST[:PORT] (REGISTRY \
             defaults to Docker Hub)",
            mirrors,
        ),
        setting(
            "insecure-registry",
            "",
            "comma-separated registries that use plain HTTP or an untrusted certificate, as HOST[:PORT]",
            registries,
        ),
    ],
};

fn parts(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// A host with a port perhaps and a path perhaps: nothing that would end a string of the file.
fn is_place(text: &str) -> bool {
    let is_fine = |c: char| c.is_ascii_alphanumeric() || "-._:/[]".contains(c);
    !text.is_empty() && !text.starts_with('/') && text.chars().all(is_fine)
}

/// `quay.io=http://10.0.0.1:5000`, or the URL alone for Docker's registry: the registry, where
/// its mirror is, and whether that speaks no TLS.
fn mirror(text: &str) -> Option<(&str, &str, bool)> {
    let (registry, url) = match text.split_once('=') {
        Some((registry, url)) => (registry, url),
        None => ("docker.io", text),
    };
    let (scheme, place) = url.split_once("://")?;
    let place = place.trim_end_matches('/');
    let is_right = is_place(registry) && is_place(place) && ["http", "https"].contains(&scheme);
    is_right.then_some((registry, place, scheme == "http"))
}

fn mirrors(value: &str) -> Result<(), String> {
    let is_right = parts(value).all(|part| mirror(part).is_some());
    let right =
        "expected https://HOST[:PORT], or REGISTRY=https://HOST[:PORT] for a registry other than Docker Hub";
    is_right.then_some(()).ok_or_else(|| right.into())
}

fn registries(value: &str) -> Result<(), String> {
    let is_registry = |place: &str| is_place(place) && !place.contains("//");
    parts(value).all(is_registry).then_some(()).ok_or_else(|| "expected HOST or HOST:PORT".into())
}

/// The engine's file: containers-registries.conf(5).
pub fn render(settings: &Settings) -> String {
    let insecure: BTreeSet<&str> = parts(settings.get("insecure-registry")).collect();
    let mut mirrors: BTreeMap<&str, String> = insecure.iter().map(|place| (*place, String::new())).collect();
    for (registry, place, insecure) in parts(settings.get("registry-mirror")).filter_map(mirror) {
        let table = format!("[[registry.mirror]]\nlocation = \"{place}\"\ninsecure = {insecure}\n");
        mirrors.entry(registry).or_default().push_str(&table);
    }
    // Docker's registry has the name that it had in 2013, too.
    let docker = mirrors.remove("docker.io").unwrap_or_default();
    mirrors.insert("index.docker.io", docker.clone());
    mirrors.insert("docker.io", docker);
    let mut text = String::new();
    for (registry, mirrors) in mirrors {
        let location =
            registry.strip_prefix("index.").filter(|rest| *rest == "docker.io").unwrap_or(registry);
        let insecure = insecure.contains(registry);
        text += &format!("[[registry]]\nprefix = \"{registry}\"\nlocation = \"{location}\"\n");
        text += &format!("insecure = {insecure}\n{mirrors}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settle(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect();
        let settings = PROGRAM.settle(&words, &|_| None, &[], &[]);
        settings.map(|settings| render(&settings)).map_err(|error| error.to_string())
    }

    #[test]
    fn settings_become_the_engines_file() {
        let line =
            "--registry-mirror=http://10.0.0.1:5000/,quay.io=https://m --insecure-registry=10.0.0.2:5000";
        let text = settle(line).expect("right settings");
        let mirror = "[[registry.mirror]]\nlocation = \"10.0.0.1:5000\"\ninsecure = true\n";
        let registry = |prefix: &str, location: &str, insecure: bool| {
            let names = format!("[[registry]]\nprefix = \"{prefix}\"\nlocation = \"{location}\"\n");
            format!("{names}insecure = {insecure}\n")
        };
        let want = [
            registry("10.0.0.2:5000", "10.0.0.2:5000", true),
            registry("docker.io", "docker.io", false) + mirror,
            registry("index.docker.io", "docker.io", false) + mirror,
            registry("quay.io", "quay.io", false)
                + "[[registry.mirror]]\nlocation = \"m\"\ninsecure = false\n",
        ]
        .concat();
        assert_eq!(text, want);
    }

    #[test]
    fn what_is_no_registry_is_refused() {
        for line in ["--registry-mirror=10.0.0.1", "--insecure-registry=http://a", "--insecure-registry=a\"b"]
        {
            let error = settle(line).expect_err(line);
            assert!(error.contains("expected "), "{line}: {error}");
        }
    }
}
