//! The images that a Dockerfile names, and its adaptation to podman.

use std::collections::{BTreeMap, BTreeSet};

/// The instructions without comments, each on one line.
fn instructions(text: &str) -> String {
    let lines =
        text.lines().map(str::trim_end).filter(|it| !it.is_empty() && !it.trim_start().starts_with('#'));
    lines.map(|line| line.strip_suffix('\\').map_or_else(|| format!("{line}\n"), str::to_owned)).collect()
}

/// Removes quotes, and replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`.
fn expand(word: &str, variables: &BTreeMap<&str, String>) -> String {
    let unquoted = word.replace(['"', '\''], "");
    let mut parts = unquoted.split('$');
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
        let (reference, rest) = braced.unwrap_or(part.split_at(end));
        let (name, default) = reference.split_once(":-").unwrap_or((reference, ""));
        result
            .extend([variables.get(name).filter(|it| !it.is_empty()).map_or(default, String::as_str), rest]);
    }
    result
}

/// The images after `FROM` and `--from=` that are not stages, by their names as written and as expanded. podman looks
/// up either. `options` are those of `podman build`.
pub fn images(text: &str, options: &[String]) -> BTreeMap<String, String> {
    let given =
        BTreeMap::from_iter(options.iter().filter_map(|it| it.strip_prefix("--build-arg=")?.split_once('=')));
    let (text, mut variables, mut is_global) = (instructions(text), BTreeMap::new(), true);
    let (mut stages, mut found) = (BTreeSet::new(), BTreeMap::new());
    for line in text.lines() {
        let (flags, words): (Vec<&str>, Vec<&str>) =
            line.split_whitespace().partition(|it| it.starts_with("--"));
        let is = |keyword| words.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword));
        is_global &= !is("from");
        for word in words.iter().skip(1).filter(|_| is_global && is("arg")) {
            let (name, default) = word.split_once('=').unwrap_or((word, ""));
            let value = given.get(name).map_or_else(|| expand(default, &variables), |it| (*it).to_owned());
            variables.insert(name, value);
        }
        let mounted = flags.iter().filter_map(|it| it.strip_prefix("--mount=")).flat_map(|it| it.split(','));
        let copied = flags.iter().map(|it| &it[2..]).chain(mounted).filter_map(|it| it.strip_prefix("from="));
        let names = words.get(1).copied().filter(|_| is("from")).into_iter().chain(copied);
        for (written, image) in names.map(|it| (it, expand(it, &variables))) {
            if !stages.contains(&image.to_lowercase()) {
                found.extend([(written.to_owned(), image.clone()), (image.clone(), image)]);
            }
        }
        stages.extend(words.get(3).filter(|_| is("from")).map(|it| it.to_lowercase()));
    }
    found
}

/// Removes `--link` from `COPY` and `ADD`. It only helps BuildKit's cache, and podman refuses it.
pub fn without_link(text: &str) -> String {
    let adapt = |line: &str| {
        let mut words = line.split_whitespace();
        let copies =
            words.next().is_some_and(|it| it.eq_ignore_ascii_case("copy") || it.eq_ignore_ascii_case("add"));
        let link =
            words.take_while(|it| it.starts_with("--")).find(|it| it.split('=').next() == Some("--link"));
        link.filter(|_| copies).map_or_else(|| line.to_owned(), |flag| line.replacen(flag, "", 1))
    };
    text.split_inclusive('\n').map(adapt).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_as_the_builder_names_them() {
        #[rustfmt::skip]
        let rows = [
            ("# FROM no\nfrom --platform=$P go:1 as Make\r\nFROM make\nCOPY --from=make a b\nCOPY --from=tools a b", "go:1 tools"),
            ("FROM \\\r\n# why\n\n  base\nRUN --mount=type=bind,from=tools true",                                    "base tools"),
            ("ARG B=other T=\"1\"\nARG I=$B:$T\nFROM ${I}\nARG T=2\nFROM a:$T-slim\nFROM b:${U:-3}",                 "a:1-slim b:3 given:1"),
        ];
        for (text, want) in rows {
            assert_eq!(
                Vec::from_iter(BTreeSet::from_iter(
                    images(text, &["--build-arg=B=given".into()]).into_values()
                ))
                .join(" "),
                want,
                "{text}"
            );
        }
    }

    #[test]
    fn only_the_flag_link_is_removed() {
        let text = "COPY --from=a --link a b\r\nadd --link=true a b\nRUN cp --link a b\nCOPY a --link\n";
        assert_eq!(without_link(text), "COPY --from=a  a b\r\nadd  a b\nRUN cp --link a b\nCOPY a --link\n");
    }
}
