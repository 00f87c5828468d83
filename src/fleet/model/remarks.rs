//! What in a unit file has no effect, although somebody wrote it.

use crate::requirements::unknown_keys;
use crate::unit_file::UnitFile;

/// One line for each word of a unit file that does nothing. The file is taken all the same, as fleet and
/// systemd take it; a text that is no unit file has none.
pub fn remarks(text: &str) -> Vec<String> {
    let Ok(file) = UnitFile::parse(text) else { return Vec::new() };
    let is_text = |line: &&str| !line.is_empty() && !line.starts_with(['#', ';']);
    let before =
        text.trim_start_matches('\u{feff}').lines().map(str::trim).take_while(|line| !line.starts_with('['));
    let stray =
        before.filter(is_text).map(|line| format!("{line:?} precedes the first section and is ignored"));
    let cut =
        file.options().iter().filter(|option| option.name.starts_with('-') || option.name.contains(' '));
    let cut = cut.map(|option| {
        let name = &option.name;
        format!(
            "systemd ignores {name:?}, which is not an option; is a backslash missing from the \
             previous line?"
        )
    });
    let unknown = unknown_keys(&file).map(|key| format!("unknown option {key} in [X-Fleet] is ignored"));
    stray.chain(cut).chain(unknown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_nothing_is_named() {
        #[rustfmt::skip]
        let cases = [
            ("[Service]\nExecStart=/bin/a\n[X-Fleet]\nGlobal=true\n", ""),
            ("# a\nhello\n[Service]\nExecStart=/bin/a\n",           "\"hello\" precedes the first section and is ignored"),
            ("[Service]\nExecStart=/bin/a\n  -e MODE=all b\n",      "systemd ignores \"-e MODE\", which is not an option; is a backslash missing from the previous line?"),
            ("[Service]\nExecStart=/bin/a\n[X-Fleet]\nDescription=b\n", "unknown option Description in [X-Fleet] is ignored"),
            ("no unit file",                                         ""),
        ];
        for (text, want) in cases {
            assert_eq!(remarks(text).join("\n"), want, "{text}");
        }
    }
}
