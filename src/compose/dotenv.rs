//! The syntax of `.env`, `env_file` and `label_file`.

use crate::diagnostic::{Report, Result};
use crate::files::Source;
use crate::interpolate::{self, Environment};

/// Adds a file's variables to `variables`. References resolve in `scopes` first, then in `variables`.
pub fn parse(
    source: &Source,
    scopes: &[&Environment],
    variables: &mut Environment,
    report: &mut Report,
) -> Result<()> {
    let mut rest = source.text.as_str();
    let mut at = source.start.clone();
    while !rest.is_empty() {
        let (assignment, next) = statement(rest).map_err(|message| at.diagnostic(message))?;
        if let Some(Assignment { name, template }) = assignment {
            let scopes = [scopes, &[&*variables]].concat();
            let value = match template {
                Some(template) => Some(interpolate::text(&template, &scopes, &at, report)?),
                None => scopes.iter().find_map(|scope| scope.get(name)).cloned(),
            };
            report.charge(&at, value.as_ref().map_or(0, String::len))?;
            variables.extend(value.map(|value| (name.to_owned(), value)));
        }
        at.line += rest[..rest.len() - next.len()].matches('\n').count();
        rest = next;
    }
    Ok(())
}

/// Adds the variables of a file with `format: raw`, which has no quoting or interpolation.
pub fn parse_raw(source: &Source, environment: &Environment, variables: &mut Environment) {
    for line in source.text.lines().map(str::trim_start).filter(|line| !line.starts_with('#')) {
        let pair = line.split_once('=').or_else(|| Some((line, environment.get(line)?)));
        variables.extend(pair.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}

struct Assignment<'a> {
    name: &'a str,
    /// The value before interpolation. `None` inherits the variable.
    template: Option<String>,
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The first assignment, comment or blank line, and the text after it.
fn statement(text: &str) -> Result<(Option<Assignment<'_>>, &str), &'static str> {
    let is_blank = |c: char| c.is_whitespace() && c != '\n';
    let text = text.trim_start_matches(is_blank);
    if text.is_empty() || text.starts_with(['#', '\n']) {
        return Ok((None, split_line(text).1));
    }
    let text = text.strip_prefix("export").filter(|rest| rest.starts_with(is_blank)).unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        return Err(
            "invalid variable name: expected NAME=VALUE, with letters, digits, '_', '.' or '-' in NAME",
        );
    }
    let Some(value) = rest.strip_prefix(['=', ':']).map(|value| value.trim_start_matches(is_blank)) else {
        return Ok((Some(Assignment { name, template: None }), rest));
    };
    let (template, rest) = if value.starts_with(['"', '\'']) {
        quoted(value).ok_or("the quoted value is not closed")?
    } else {
        let (line, rest) = split_line(value);
        (line.split_once(" #").map_or(line, |(value, _)| value).trim_end().to_owned(), rest)
    };
    Ok((Some(Assignment { name, template: Some(template) }), rest))
}

/// The quoted value at the start of `text`, with `$$` for each literal `$`, and the text after it.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let quote = chars.next()?;
    let mut value = String::new();
    loop {
        match chars.next()? {
            '\'' if quote == '\'' => return Some((value.replace('$', "$$"), chars.as_str())),
            '"' if quote == '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                c if c == quote => value.push(c),
                c if quote == '\'' => value.extend(['\\', c]),
                '$' => value.push_str("$$"),
                '0' => match chars.as_str().get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
                    Some(code) => {
                        value.push(code.into());
                        chars.nth(2);
                    }
                    None => value.push_str("\\0"),
                },
                c => match "abfnrtv\\".find(c) {
                    Some(index) => value.push(b"\x07\x08\x0c\n\r\t\x0b\\"[index].into()),
                    None => value.extend(['\\', c]),
                },
            },
            c => value.push(c),
        }
    }
}
