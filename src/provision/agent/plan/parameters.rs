//! The kernel parameters of a configuration.

use std::path::Path;

use proa_base::cmdline::Word;
use proa_config::boot_parameters;
use proa_config::change::{Change, Current, render, words};
use proa_provision_model::{Config, are_exclusive};

use crate::Result;
use crate::system::{About, command_line, read_text};

pub const FILE: &str = "/boot/cmdline.txt";

/// The change to `cmdline.txt`.
pub fn change(config: &Config) -> Change {
    change_of(config, &read_text(FILE))
}

/// Whether `config` bootstraps the store in another way than `word`.
fn is_excluded(word: &Word, config: &Config) -> bool {
    config.parameters.iter().any(|it| are_exclusive(it, &render(word)))
}

pub(super) fn change_of(config: &Config, current: &str) -> Change {
    let mut change = Change { set: config.parameters.clone(), ..Change::default() };
    let removed = Change { set: config.removed_parameters.clone(), ..Change::default() }.words();
    let is_gone = |word: &Word| removed.contains(word) || is_excluded(word, config);
    let (mut gone, kept): (Vec<_>, Vec<_>) = words(current).into_iter().partition(is_gone);
    gone.retain(|word| change.words().iter().all(|new| new.key != word.key));
    change.unset = gone.into_iter().map(|word| word.key).collect();
    // A change removes all values of a key, so the others are set again.
    change.set.extend(
        kept.iter().filter(|it| change.unset.contains(&it.key)).map(|it| render(it).replace('"', "")),
    );
    change
}

/// The new text of `cmdline.txt`.
pub fn text(config: &Config) -> Result<String> {
    let (change, current) = (change(config), read_text(FILE));
    let (plan, text) = change.plan(&Current { parameters: &current, loader: &[], files: &change.files })?;
    if !plan.differences.is_empty() {
        proa_boot::check_words(&change.words().iter().map(render).collect::<Vec<_>>().join(" "))
            .about("invalid parameter")?;
    }
    Ok(text)
}

/// A warning for each module that `config` configures too late for the running boot.
pub fn deferred(config: &Config) -> Vec<String> {
    let active = command_line();
    let words = Change { set: config.parameters.clone(), ..Change::default() }.words();
    let modules = words.iter().filter(|word| !active.contains(word)).flat_map(boot_parameters::modules);
    modules
        .filter(|name| Path::new(&format!("/sys/module/{name}/initstate")).exists())
        .map(|name| format!("the module {name} was loaded before the user data; its parameters apply from the second boot on"))
        .collect()
}

/// A warning for each parameter that the boot loader sets to another value.
pub fn overridden(config: &Config) -> Vec<String> {
    let loader = words(&read_text(proa_boot::LOADER_FILE));
    let changes = config.parameters.iter().map(|it| Change { set: vec![it.clone()], ..Change::default() });
    let differing = changes.filter(|change| change.words().iter().any(|word| !loader.contains(word)));
    let conflicts = loader.iter().filter(|word| is_excluded(word, config)).map(|word| {
        format!(
            "the store cannot start: the boot loader's {} conflicts with the user data; remove it there",
            word.key
        )
    });
    differing
        .filter_map(|it| it.plan(&Current { parameters: "", loader: &loader, files: &it.files }).err())
        .chain(conflicts)
        .collect()
}
