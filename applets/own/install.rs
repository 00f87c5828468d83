//! Manual pages and completions as files.

use std::{fs, io, path::Path};

use proa_base::usage::Page;

use super::own_page;
use crate::APPLETS;

/// A shell, its script, the folder for those of packages, and the name of a file there.
type Shell = (&'static str, &'static str, &'static str, fn(&str) -> String);

const SHELLS: [Shell; 3] = [
    ("bash", include_str!("proa.bash"), "usr/share/bash-completion/completions", str::to_owned),
    ("zsh", include_str!("proa.zsh"), "usr/share/zsh/vendor-completions", |name| format!("_{name}")),
    ("fish", include_str!("proa.fish"), "usr/share/fish/vendor_completions.d", |name| format!("{name}.fish")),
];

const MANUAL: &str = "usr/share/man/man1";

/// What a person types: all commands but `/init`, by whose name other systems have another program.
pub fn names() -> Vec<&'static str> {
    let names = APPLETS.iter().map(|applet| applet.name).filter(|name| *name != "init");
    std::iter::once("proa").chain(names).collect()
}

/// The script that completes these commands in a shell.
///
/// # Errors
/// What would be the name of a shell.
pub fn script(shell: &str, names: &[&str]) -> Result<String, String> {
    let known = SHELLS.iter().find(|(name, ..)| *name == shell);
    let (_, script, ..) =
        known.ok_or_else(|| format!("unsupported shell {shell}; expected bash, zsh or fish"))?;
    Ok(script.replace("NAMES", &names.join(" ")))
}

/// Writes all pages and completions below the root of a system.
///
/// # Errors
/// The first file that cannot be written.
pub fn below(root: &Path) -> Result<(), String> {
    let write = |folder: &str, file: &str, text: &str| {
        let folder = root.join(folder);
        let path = folder.join(file);
        let done = fs::create_dir_all(&folder).and_then(|()| fs::write(&path, text));
        done.map_err(|error: io::Error| format!("cannot write {}: {error}", path.display()))
    };
    write(MANUAL, "proa.1", &own_page().roff())?;
    for applet in APPLETS {
        // Other systems have a page of their own for `init`.
        let name = if applet.name == "init" { "proa-init" } else { applet.name };
        write(MANUAL, &format!("{name}.1"), &Page::new(name, &(applet.usage)()).roff())?;
    }
    for (shell, _, folder, file) in SHELLS {
        let names = names();
        let script = script(shell, &names)?;
        // zsh finds the names in the file, the others look for a file of the name.
        let files = if shell == "zsh" { &names[..1] } else { &names };
        for name in files {
            write(folder, &file(name), &script)?;
        }
    }
    Ok(())
}
