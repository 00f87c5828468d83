//! The expansion of a Dockerfile's variables, as far as their values are known without the base image.

use std::collections::BTreeMap;

use proa_fleet_model::glob::Glob;

/// The longest value that a pattern is matched against. Each of its prefixes is tried.
const MAX_MATCHED_BYTES: usize = 1024;

/// Variables by name; `None` for one that depends on the base image.
pub type Variables = BTreeMap<String, Option<String>>;

fn is_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// The names after each `$`.
pub fn references(text: &str) -> impl Iterator<Item = &str> {
    text.split('$').skip(1).filter_map(|it| it.trim_start_matches('{').split(|it| !is_name(it)).next())
}

/// Removes quotes, and replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`. `None` if a value is unknown.
pub fn expand(word: &str, value_of: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let unquoted = word.replace(['"', '\''], "");
    let mut parts = unquoted.split('$');
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
        let (reference, rest) =
            braced.unwrap_or(part.split_at(part.find(|it| !is_name(it)).unwrap_or(part.len())));
        let (name, default) = reference.split_once(":-").unwrap_or((reference, ""));
        let value = value_of(Some(name).filter(|it| it.chars().all(is_name))?)?;
        result.extend([if value.is_empty() { default } else { &value }, rest]);
    }
    Some(result)
}

/// The result of `#`, `##`, `%`, `%%`, `/` or `//` with its operands.
fn modify(value: &str, modifier: &str) -> Option<String> {
    let operator = modifier.chars().next()?;
    let (is_greedy, operand) =
        modifier[1..].strip_prefix(operator).map_or((false, &modifier[1..]), |it| (true, it));
    if operator == '/' {
        let (old, new) =
            operand.split_once('/').filter(|it| !it.0.is_empty() && !it.0.contains(['*', '?', '\\']))?;
        return Some(value.replacen(old, new, if is_greedy { usize::MAX } else { 1 }));
    }
    // In a glob, `*` does not match a slash.
    let unslashed = |text: &str| text.replace('/', "\u{1}");
    let pattern = Glob::new(&unslashed(operand)).ok().filter(|_| value.len() <= MAX_MATCHED_BYTES)?;
    let cuts = (0..=value.len()).filter_map(|at| value.split_at_checked(at));
    let parts = cuts.map(|(head, tail)| if operator == '#' { (head, tail) } else { (tail, head) });
    let kept = parts.filter(|(removed, _)| pattern.matches(&unslashed(removed))).map(|it| it.1);
    let kept = if is_greedy { kept.min_by_key(|it| it.len()) } else { kept.max_by_key(|it| it.len()) };
    Some(kept.unwrap_or(value).to_owned())
}

/// Replaces the references with a pattern, which podman evaluates wrongly, and checks those with `:?`.
///
/// # Errors
/// The value is unknown, or would need quotes.
pub fn evaluate_modifiers(text: &str, value_of: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, (reference, after))) =
        rest.split_once("${").and_then(|(before, it)| Some((before, it.split_once('}')?)))
    {
        result += before;
        let (name, modifier) =
            reference.split_at(reference.find(|it| !is_name(it)).unwrap_or(reference.len()));
        let is_literal = result.ends_with('\\') || result.matches('\'').count() % 2 == 1;
        if !is_literal && modifier.starts_with(":?") && value_of(name).is_some_and(|it| it.is_empty()) {
            return Err(format!("{name} is not set: {}", &modifier[2..]));
        }
        if !is_literal && modifier.starts_with(['#', '%', '/']) {
            let is_plain = |it: &String| it.chars().all(|it| is_name(it) || "./:@+,=-".contains(it));
            let value =
                value_of(name).filter(|_| !modifier.contains('$')).and_then(|it| modify(&it, modifier));
            result += &value.filter(is_plain).ok_or_else(|| {
                format!("podman cannot evaluate ${{{reference}}}; pass the result as an argument, or compute it in RUN")
            })?;
        } else {
            result += &format!("${{{reference}}}");
        }
        rest = after;
    }
    Ok(result + rest)
}
