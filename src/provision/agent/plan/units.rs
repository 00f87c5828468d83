//! The links that enable and disable units. `systemctl enable` cannot list them without creating them,
//! which a plan and its undo record require.

use std::collections::BTreeSet;

use proa_provision_model::Unit;

use super::tree::Tree;
use crate::Result;

const LOCAL: &str = "/etc/systemd/system";
const VENDOR: &str = "/usr/lib/systemd/system";
pub const WANTS: &str = "/etc/systemd/system/multi-user.target.wants";
const MASK: &str = "/dev/null";

/// Plans the links, and returns the verbs and units of the commands for every boot.
pub fn plan(units: &[Unit], tree: &mut Tree<'_>) -> Result<Vec<(String, String)>> {
    let mut commands = Vec::new();
    for Unit { name, enabled, unmask, command } in units {
        let local = format!("{LOCAL}/{name}");
        if *unmask && tree.resolve(&local)? == MASK {
            tree.remove(&local)?;
        }
        let path = find(tree, name)?;
        // Quadlet and fstab create their units at boot.
        let stem = name.rsplit_once('.').map_or("", |(stem, _)| stem);
        let is_mount = name.ends_with("mount") || name.ends_with(".swap");
        let is_generated = is_mount || tree.exists(&format!("/etc/containers/systemd/{stem}.container"));
        if path.is_none() && !is_generated {
            if *enabled == Some(true) || command.as_ref().is_some_and(|verb| verb != "stop") {
                tree.warnings.push(format!("{name} is not started: the unit is masked or does not exist"));
            }
            continue;
        }
        let links = if enabled.is_some() { install_links(tree, name)? } else { Vec::new() };
        if *enabled == Some(true) && links.is_empty() && command.is_none() && path.as_ref() == Some(&local) {
            tree.warnings.push(format!("{name} is not enabled: its [Install] section names no target"));
        }
        for (link, target) in links {
            let (local, is_vendor) =
                (format!("{LOCAL}/{link}"), tree.metadata(&format!("{VENDOR}/{link}")).is_some());
            match enabled {
                Some(true) => tree.link(&local, &target)?,
                // The image's own link is read-only, and only a mask overrides it.
                _ if is_vendor && link.contains('/') => tree.link(&local, MASK)?,
                _ => tree.remove(&local)?,
            }
        }
        // `Before=` and socket activation only work if these units start together with the daemons.
        if let Some(path) =
            path.filter(|_| (is_mount || name.ends_with(".socket")) && command.as_deref() == Some("start"))
        {
            tree.link(&format!("{WANTS}/{name}"), &path)?;
        }
        commands.extend(command.clone().map(|verb| (verb, name.clone())));
    }
    Ok(commands)
}

/// The file of a unit or its template; `None` if it is masked or missing.
fn find(tree: &Tree<'_>, name: &str) -> Result<Option<String>> {
    let template = name
        .split_once('@')
        .zip(name.rsplit_once('.'))
        .map(|((stem, _), (_, kind))| format!("{stem}@.{kind}"));
    for name in [name].into_iter().chain(template.as_deref()) {
        for directory in [LOCAL, VENDOR] {
            let path = tree.resolve(&format!("{directory}/{name}"))?;
            if path == MASK || tree.exists(&path) {
                return Ok(Some(path).filter(|path| path != MASK));
            }
        }
    }
    Ok(None)
}

/// The links of a unit and of those in its `Also=`, relative to a unit directory, with their targets.
///
/// Source: systemd.unit(5), "\[Install\] Section Options".
fn install_links(tree: &Tree<'_>, name: &str) -> Result<Vec<(String, String)>> {
    let (mut links, mut queue, mut seen) = (Vec::new(), vec![name.to_owned()], BTreeSet::new());
    while let Some(name) = queue.pop() {
        let Some(path) = find(tree, &name)?.filter(|path| seen.insert(path.clone())) else { continue };
        let drop_ins = tree.files.keys().filter(|it| it.starts_with(&format!("{LOCAL}/{name}.d/")));
        let text = [&path]
            .into_iter()
            .chain(drop_ins)
            .map(|it| tree.text(it))
            .collect::<Result<Vec<_>>>()?
            .join("\n");
        let default = install_values(&text, "DefaultInstance").pop().unwrap_or_default();
        let name = name.replace("@.", &format!("@{default}."));
        let stem = name.rsplit_once('.').map_or("", |(stem, _)| stem);
        let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
        let expand = |it: String| {
            it.replace("%i", instance).replace("%p", prefix).replace("%N", stem).replace("%n", &name)
        };
        let values = |key| install_values(&text, key).into_iter().map(expand);
        for (key, suffix) in [("WantedBy", "wants"), ("RequiredBy", "requires"), ("UpheldBy", "upholds")] {
            links.extend(values(key).map(|target| (format!("{target}.{suffix}/{name}"), path.clone())));
        }
        links.extend(
            values("Alias")
                .filter(|alias| !path.ends_with(&format!("/{alias}")))
                .map(|alias| (alias, path.clone())),
        );
        queue.extend(values("Also"));
    }
    Ok(links)
}

fn install_values(text: &str, key: &str) -> Vec<String> {
    let (mut values, mut is_install) = (Vec::new(), false);
    for line in text.replace("\\\n", " ").lines().map(str::trim) {
        match line.split_once('=').filter(|(name, _)| is_install && name.trim() == key) {
            Some((_, "")) => values.clear(),
            Some((_, list)) => values
                .extend(list.split_whitespace().filter(|it| !it.contains('/')).map(|it| it.replace('"', ""))),
            None if line.starts_with('[') => is_install = line == "[Install]",
            None => {}
        }
    }
    values
}
