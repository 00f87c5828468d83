//! The manual and the help texts use the terms that readers search for.

use std::fs;

use proa_base::usage::Usage;

use crate::manual::pages;

#[test]
fn common_search_terms_are_in_headings() {
    let text = |path: &str| fs::read_to_string(path).unwrap().to_lowercase();
    let texts: Vec<String> =
        pages().iter().filter(|it| it.path.starts_with("docs/")).map(|it| text(&it.path)).collect();
    let headings: Vec<&str> =
        texts.iter().flat_map(|text| text.lines()).filter(|it| it.starts_with('#')).collect();
    #[rustfmt::skip]
    let terms = [
        "authentication", "backup", "client certificate", "restore", "revoke", "roll back", "rotate",
        "static ip", "troubleshooting", "uninstall", "upgrade",
    ];
    for term in terms {
        assert!(headings.iter().any(|heading| heading.contains(term)), "no heading contains {term:?}");
    }
}

/// Paraphrases, each with the standard term.
const PARAPHRASES: [(&str, &str); 9] = [
    ("closed cluster", "authenticated cluster"),
    ("person's file", "identity file"),
    ("shut out", "revoked"),
    ("parted by", "comma-separated"),
    ("passed over", "ignored"),
    ("processor time", "CPU time"),
    ("unless set", "default"),
    ("folder", "directory"),
    (" anew", "again"),
];

fn all_help(program: &Usage, command: &Usage, path: &[String]) -> String {
    let inner = |inner: &Usage| all_help(program, inner, &[path, &[inner.name.to_owned()]].concat());
    program.help(path) + &command.commands.iter().map(inner).collect::<String>()
}

#[test]
fn no_text_paraphrases_a_standard_term() {
    let manual = pages().into_iter().map(|page| (fs::read_to_string(&page.path).unwrap(), page.path));
    let usages = proa_applets::APPLETS.iter().map(|applet| (applet.usage)());
    for (text, place) in
        manual.chain(usages.map(|usage| (all_help(&usage, &usage, &[]), usage.name.to_owned())))
    {
        // These are the names of settings.
        let text = text.replace("boot-folder", "").replace("state-folder", "");
        for (paraphrase, term) in PARAPHRASES {
            assert!(!text.contains(paraphrase), "{place} says {paraphrase:?}; write {term:?}");
        }
    }
}
