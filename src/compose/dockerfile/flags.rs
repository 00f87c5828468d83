//! The flags of `COPY`, `ADD` and `RUN` that podman lacks or reads differently from Docker.

use super::syntax::{Instruction, value_of};

/// Flags that podman lacks, and what to do instead.
#[rustfmt::skip]
const MISSING: [(&str, &str); 4] = [
    ("parents",      "copy each directory with its own instruction"),
    ("keep-git-dir", "run git clone"),
    ("unpack",       "run tar"),
    ("security",     "builds are never privileged"),
];
const ARCHIVES: [&str; 7] = [".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz", ".txz", ".tar.zst"];

/// Adapts a `COPY` or an `ADD`.
pub fn adapt_copy(instruction: &mut Instruction) -> Result<(), String> {
    // It only helps BuildKit's cache.
    instruction.flags.retain(|it| value_of(it, "link").is_none());
    let mut sources = instruction.words();
    sources.pop();
    if instruction
        .flag("chmod")
        .is_some_and(|it| !it.contains('$') && !it.bytes().all(|it| it.is_ascii_digit()))
    {
        return Err("podman supports only octal modes; write --chmod=755".into());
    }
    if instruction.heredocs.iter().any(|it| it.body.is_empty()) {
        return Err("podman would write a line break into an empty here-document; use RUN touch".into());
    }
    if instruction.heredocs.iter().any(|it| it.body.contains('\\') && !it.operator.contains(['"', '\''])) {
        return Err(
            "podman would keep the backslashes of a here-document; quote its delimiter, or use RUN cat"
                .into(),
        );
    }
    for source in sources.iter().filter(|_| instruction.keyword == "ADD") {
        let location = source.split('#').next().unwrap_or_default();
        if location.starts_with("git@") || (location.contains("://") && location.ends_with(".git")) {
            return Err("podman adds a Git repository differently; list it in additional_contexts".into());
        }
        let is_archive = !source.contains("://") && ARCHIVES.iter().any(|it| source.ends_with(it));
        if is_archive && instruction.flag("chown").is_some() {
            return Err("podman ignores --chown for the files of an archive; run chown afterwards".into());
        }
    }
    if instruction.flag("exclude").is_none() {
        return Ok(());
    }
    // Docker matches relative to the source, and podman relative to the context.
    let source = match &sources[..] {
        [only]
            if instruction.flag("from").is_none() && !only.contains(['*', '?', '[', '$', '"', '\'', ' ']) =>
        {
            only
        }
        _ => {
            return Err("podman supports --exclude only with one source directory of the main context".into());
        }
    };
    let prefix =
        String::from_iter(source.split('/').filter(|it| !["", "."].contains(it)).flat_map(|it| [it, "/"]));
    for flag in &mut instruction.flags {
        if let Some(pattern) = value_of(flag, "exclude").map(|it| it.replace(['"', '\''], "")) {
            let (negation, pattern) = pattern.split_at(pattern.starts_with('!').into());
            let quote = if pattern.contains(' ') { "\"" } else { "" };
            *flag = format!("--exclude={quote}{negation}{prefix}{}{quote}", pattern.trim_start_matches('/'));
        }
    }
    Ok(())
}

/// Refuses the flags that podman lacks.
pub fn check_missing(instruction: &Instruction) -> Result<(), String> {
    let is_set = |name| instruction.flag(name).is_some_and(|it| !["false", "sandbox"].contains(&it));
    match MISSING.iter().find(|(name, _)| is_set(name)) {
        Some((name, advice)) => Err(format!("podman does not support --{name}; {advice}")),
        None => Ok(()),
    }
}

/// The value of one of a mount's options, under any of its names.
pub fn option<'a>(mount: &'a str, names: &[&str]) -> Option<&'a str> {
    mount.split(',').find_map(|it| it.split_once('=').filter(|it| names.contains(&it.0))).map(|it| it.1)
}

/// Adapts the value of a `--mount`.
pub fn adapt_mount(mount: &str) -> Result<String, String> {
    let get = |name| option(mount, &[name]);
    match get("type") {
        // podman checks the source for changes only with the type.
        None => Ok(format!("type=bind,{mount}")),
        Some("secret") if get("env").is_some() => {
            Err("podman does not support env= for secrets; use NAME=$(cat /run/secrets/ID) in the command"
                .into())
        }
        Some("cache") if get("from").is_some() => {
            Err("podman would write into the stage of a cache mount's from=; copy the files instead".into())
        }
        // A machine runs one build at a time.
        Some("cache") => {
            let mut options =
                Vec::from_iter(mount.split(',').filter(|it| *it != "sharing=private").map(str::to_owned));
            // podman shares one directory among all owners, and keeps the first one's permissions.
            if let Some(uid) = get("uid") {
                let id = get("id").or(option(mount, &["target", "dst", "destination"])).unwrap_or_default();
                options.retain(|it| !it.starts_with("id="));
                options.push(format!("id={id}-{uid}"));
            }
            Ok(options.join(","))
        }
        Some(_) => Ok(mount.to_owned()),
    }
}
