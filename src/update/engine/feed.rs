//! The `feed.*` settings.

use proa_base::settings::{Program, Settings, review, setting};
use proa_base::{cmdline, duration};
use proa_update_download::feed::normalize;

/// The URL of the feed of the image's publisher, if it was built with one.
const IMAGE_FILE: &str = "/usr/share/proa/feed";

/// The table of settings.
pub const PROGRAM: Program = Program {
    name: "proad feed",
    cmdline: "feed",
    env: "FEED",
    settings: &[
        setting(
            "initial-url",
            "",
            "feed that the cluster follows until proactl update follow is used: a URL, or \"image\" for that of \
             the image's publisher",
            |value| if matches!(value, "" | "image") { Ok(()) } else { normalize(value).map(drop) },
        ),
        setting("interval", "1h", "interval between checks of the feed", |value| {
            let is_valid = duration::parse(value).is_ok_and(|it| (1..=86_400).contains(&it.as_secs()));
            is_valid.then_some(()).ok_or("expected a duration from 1s to 24h".into())
        }),
    ],
};

/// Reads the settings. Invalid values are ignored; the boot reports those of the kernel command line.
pub fn settings() -> Settings {
    let mut words = cmdline::parse(&std::fs::read_to_string("/proc/cmdline").unwrap_or_default());
    words.retain(|word| review(&[&PROGRAM], std::slice::from_ref(word)).is_empty());
    let settled = PROGRAM.settle(&[], &|name| std::env::var(name).ok(), &words, &[]);
    settled.or_else(|_| PROGRAM.settle(&[], &|_| None, &words, &[])).expect("the invalid words were removed")
}

/// The feed that `feed.initial-url` selects.
pub fn initial_url() -> Option<String> {
    resolve(settings().given("initial-url")?).ok()
}

/// The URL of a feed file, from a URL or the word `image`.
///
/// # Errors
/// It is invalid, or the image has no feed.
pub fn resolve(text: &str) -> Result<String, String> {
    if text != "image" {
        return normalize(text);
    }
    let url = std::fs::read_to_string(IMAGE_FILE);
    normalize(url.map_err(|_| "the image was built without a feed; specify a URL")?.trim())
}
