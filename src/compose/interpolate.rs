//! Substitution of `$VARIABLE` and `${VARIABLE}`, with defaults, alternatives and required values.

use std::collections::BTreeMap;

use crate::diagnostic::{Position, Report, Result};
use crate::node::{Node, Value};

const MAX_NESTING: usize = 16;

pub type Environment = BTreeMap<String, String>;

/// Interpolates all string values of a tree. Keys stay as they are.
pub fn tree(node: &mut Node, environment: &Environment, report: &mut Report) -> Result<()> {
    if let Value::Text(value) = &mut node.value
        && value.contains('$')
    {
        node.is_local = ["$PWD/", "$PWD:", "${PWD}", "${PWD:"].iter().any(|start| value.starts_with(start));
        node.is_interpolated = true;
        *value = text(value, &[environment], &node.at, report)?;
    }
    node.children_mut().into_iter().try_for_each(|child| tree(child, environment, report))
}

/// Interpolates one string. The first of `scopes` that has a variable provides it.
pub fn text(template: &str, scopes: &[&Environment], at: &Position, report: &mut Report) -> Result<String> {
    Interpolation { scopes, at, report }.expand(template, 0)
}

struct Interpolation<'a> {
    scopes: &'a [&'a Environment],
    at: &'a Position,
    report: &'a mut Report,
}

impl Interpolation<'_> {
    fn lookup(&self, name: &str) -> Option<String> {
        self.scopes.iter().find_map(|scope| scope.get(name)).cloned()
    }

    fn expand(&mut self, mut rest: &str, nesting: usize) -> Result<String> {
        if nesting > MAX_NESTING {
            return Err(self
                .at
                .diagnostic(format!("variables are nested more than {MAX_NESTING} levels deep")));
        }
        let mut expanded = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            let (name, after_name) = split_name(after);
            let value;
            (value, rest) = if let Some(inner) = after.strip_prefix('{') {
                let end = closing_brace(inner).ok_or_else(|| {
                    self.at.diagnostic("invalid interpolation: ${ is not closed; write $$ for a literal $")
                })?;
                (self.braced(&inner[..end], nesting)?, &inner[end + 1..])
            } else if name.is_empty() {
                ("$".to_owned(), after.strip_prefix('$').unwrap_or(after))
            } else {
                // In a password such as `pa$sword`, the name is a part of the secret.
                let is_accidental =
                    before.ends_with(char::is_alphanumeric) || name.contains(char::is_lowercase);
                let label = if is_accidental { "after $ (write $$ for a literal $)" } else { name };
                (self.lookup(name).unwrap_or_else(|| self.unset(label)), after_name)
            };
            self.report.charge(self.at, value.len())?;
            expanded.extend([before, &value]);
        }
        Ok(expanded + rest)
    }

    fn unset(&mut self, name: &str) -> String {
        self.report.warn(self.at, format!("variable {name} is not set; using an empty string"));
        String::new()
    }

    fn braced(&mut self, expression: &str, nesting: usize) -> Result<String> {
        let (name, modifier) = split_name(expression);
        let value = self.lookup(name).filter(|value| !(value.is_empty() && modifier.starts_with(':')));
        if modifier.is_empty() && !name.is_empty() {
            return Ok(value.unwrap_or_else(|| self.unset(name)));
        }
        let operation = modifier.strip_prefix(':').unwrap_or(modifier).split_at_checked(1);
        match (operation.filter(|_| !name.is_empty()), value) {
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", word)), None) | (Some(("+", word)), Some(_)) => self.expand(word, nesting + 1),
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", hint)), None) => {
                let hint = if hint.is_empty() { "set it in the environment or in .env" } else { hint };
                Err(self.at.diagnostic(format!("required variable {name} has no value: {hint}")))
            }
            _ => Err(self.at.diagnostic(
                "invalid interpolation: expected ${NAME}, ${NAME:-default}, ${NAME:+alternative} or \
                 ${NAME:?error}; write $$ for a literal $",
            )),
        }
    }
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// The offset of the brace that balances `${`, or else of the line's last closing brace.
fn closing_brace(text: &str) -> Option<usize> {
    let (mut open, mut last) = (1, None);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'\n' => break,
            b'{' => open += 1,
            b'}' if open == 1 => return Some(at),
            b'}' => (open, last) = (open - 1, Some(at)),
            _ => {}
        }
    }
    last
}
