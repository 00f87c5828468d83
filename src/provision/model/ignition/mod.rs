//! Ignition 2 and 3. The included configurations are merged into one tree, which is then translated.
//!
//! One translator reads both versions, because a configuration may include one of the other version.

mod devices;
mod luks;
mod merge;
mod nodes;
mod resource;

use proa_compose::{Node, Position};

use crate::{
    Content, Group, Loader, Result, accounts, builder::Builder, parameters, reader::Field, syntax, units,
};
use resource::Downloads;

const BUTANE: &str = "this is a Butane file; convert it to Ignition with: butane --strict FILE > config.ign";
const CONTAINER_LINUX: &str =
    "this is a Container Linux Config; convert it to Ignition with: ct --in-file FILE > config.ign";
const SECTIONS: [&str; 5] = ["ignition", "passwd", "storage", "systemd", "networkd"];

/// Refuses the YAML sources of Ignition by their text, because templates are often not valid YAML.
pub fn refuse_source(start: &Position, text: &str) -> Result {
    let has = |key: &&str| {
        text.lines().filter_map(|it| it.split_once(':')).any(|it| it.0.trim_end().trim_matches('"') == *key)
    };
    if has(&"variant") {
        return Err(start.diagnostic(BUTANE));
    }
    if SECTIONS.iter().chain(&["etcd", "flannel", "docker", "update", "locksmith"]).any(has)
        && !has(&"coreos")
    {
        return Err(start.diagnostic(CONTAINER_LINUX));
    }
    syntax::parse(start, text, &mut Vec::new()).map_or(Ok(()), |root| refuse_source_tree(&root))
}

/// Refuses the YAML sources of Ignition, which also appear under a `#cloud-config` line.
pub fn refuse_source_tree(root: &Node) -> Result {
    let section =
        root.entries().find(|(key, value)| SECTIONS.contains(key) && value.entries().next().is_some());
    match (merge::entry(root, "variant"), section) {
        (Some(variant), _) => Err(variant.at.diagnostic(BUTANE)),
        (None, Some((_, section))) if merge::entry(root, "coreos").is_none() => {
            Err(section.at.diagnostic(CONTAINER_LINUX))
        }
        _ => Ok(()),
    }
}

pub fn translate(loader: &mut Loader, start: &Position, text: &str) -> Result {
    let mut downloads = Downloads::default();
    let root = resolve(loader, &mut downloads, start, text)?;
    loader.read(&root, "", &mut |loader, root| {
        let (builder, storage) = (&mut loader.builder, root.get("storage"));
        let result = devices::translate(builder, &storage)
            .and_then(|mounts| nodes::translate(builder, &storage, &mounts, &downloads));
        builder.independent(result)?;
        let result = passwd(builder, &root.get("passwd"));
        builder.independent(result)?;
        for section in ["systemd", "networkd"] {
            let result =
                units::translate(builder, &root.get(section).get("units"), |text| Content::inline(text));
            builder.independent(result)?;
        }
        kernel_arguments(builder, &root.get("kernelArguments"))
    })
}

/// The tree of a configuration with everything that it includes, without the `ignition` section.
fn resolve(loader: &mut Loader, downloads: &mut Downloads, start: &Position, text: &str) -> Result<Node> {
    if !text.trim_start().starts_with('{') {
        refuse_source(start, text)?;
    }
    syntax::check_json(start, text)?;
    let mut root = syntax::parse(start, text, &mut loader.warnings)?;
    if merge::entry(&root, "variant").is_some() {
        return Err(start.diagnostic(BUTANE));
    }
    let section = root
        .remove("ignition")
        .ok_or_else(|| start.diagnostic("ignition.version is missing; expected Ignition 2 or 3"))?;
    loader.read(&section, "ignition", &mut |loader, section| {
        let strategy = version(&section.get("version"))?;
        downloads.configure(loader, section)?;
        let config = section.get("config");
        let replace = config.get("replace");
        if let Some(content) = downloads.resource(&replace)? {
            let reason = "ignition.config.replace replaces this file";
            config.ignore_keys("merge append", reason);
            let replaced = std::mem::take(&mut root);
            let sections = replaced.entries().filter(|(_, it)| !it.is_zero());
            loader
                .warnings
                .extend(sections.map(|(key, it)| it.at.diagnostic(format!("{key} has no effect: {reason}"))));
            return loader.include(replace.at, content, &mut |loader, start, text| {
                resolve(loader, downloads, start, text).map(|tree| root = tree)
            });
        }
        for item in [config.get("append").items(), config.get("merge").items()].concat() {
            let content = downloads.required(&item)?;
            loader.include(item.at, content, &mut |loader, start, text| {
                merge::merge(&mut root, resolve(loader, downloads, start, text)?, "", strategy);
                syntax::check_size(&root)
            })?;
        }
        Ok(())
    })?;
    Ok(root)
}

fn version(field: &Field) -> Result<merge::Lists> {
    match field.required()?.trim_end_matches("-experimental").as_bytes() {
        [b'2', b'.', b'0'..=b'4', b'.', b'0'] => Ok(merge::Lists::Concatenate),
        [b'3', b'.', b'0'..=b'7', b'.', b'0'] => Ok(merge::Lists::ByKey),
        _ => Err(field.error("unsupported version; expected 2.0.0 to 2.4.0, or 3.0.0 to 3.7.0")),
    }
}

fn passwd(builder: &mut Builder, section: &Field) -> Result {
    let identify = |item: &Field| {
        let name = accounts::name(&item.get("name"), item.get("name").required()?)?;
        match item.get("shouldExist").is_off()? {
            true if name == "root" => Err(item.error("root cannot be removed")),
            remove => Ok((name, remove)),
        }
    };
    for item in section.get("groups").items() {
        let (name, remove) = identify(&item)?;
        item.get("passwordHash").ignore("groups have no passwords");
        let (gid, system) = (accounts::id(&item.get("gid"))?, item.get("system").is_on()?);
        builder.config.groups.insert(name, Group { remove, gid, system, ..Group::default() });
    }
    for item in section.get("users").items() {
        let (name, remove) = identify(&item)?;
        let user = builder.config.users.entry(name).or_default();
        user.remove = remove;
        accounts::attributes(user, &item.get("create"))?;
        accounts::attributes(user, &item)?;
        accounts::optional_password(user, &item.get("passwordHash"))?;
    }
    Ok(())
}

fn kernel_arguments(builder: &mut Builder, section: &Field) -> Result {
    for (key, is_added) in [("shouldExist", true), ("shouldNotExist", false)] {
        for item in section.get(key).items() {
            for word in proa_base::cmdline::parse(item.required()?) {
                let name = if matches!(word.key.as_str(), "coreos.autologin" | "flatcar.autologin") {
                    "proa.autologin"
                } else {
                    &word.key
                };
                let text = word.value.as_ref().map_or(name.to_owned(), |value| format!("{name}={value}"));
                if !builder.is_userspace(&text) {
                    parameters::refuse_stray_key(&item, &text)?;
                    item.warn(&format!(
                        "{name} has no effect: the kernel's own parameters belong in the boot loader"
                    ));
                } else if is_added {
                    let result = builder.add_parameter(&item, &text);
                    builder.independent(result)?;
                } else if builder.config.parameters.contains(&text) {
                    return Err(item.error("the parameter is also in shouldExist"));
                } else {
                    builder.config.removed_parameters.push(text);
                }
            }
        }
    }
    Ok(())
}
