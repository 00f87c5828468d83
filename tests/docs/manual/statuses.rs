//! The exit statuses of commands, on the page about all of them.

/// The page.
pub const PAGE: &str = "docs/commands.md";

/// Those of the commands that have more than two, as Markdown.
pub fn table() -> String {
    let mut text = "\n| Command | Status | Meaning |\n|---|---|---|\n".to_owned();
    let usages = proa_applets::APPLETS.iter().map(|applet| (applet.usage)());
    for usage in std::iter::once(proa_applets::usage()).chain(usages) {
        for (status, meaning) in usage.statuses {
            text += &format!("| `{}` | {status} | {meaning} |\n", usage.name);
        }
    }
    text
}
