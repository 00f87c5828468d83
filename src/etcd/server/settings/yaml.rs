//! A YAML file as a tree, each part with its line.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle};

/// Values that a file may hold, those that aliases repeat counted each time.
/// There are some 150 settings; a file of a few lines could ask for billions.
const MOST_VALUES: usize = 10_000;
/// Lists and maps in each other. Settings have three.
const DEEPEST: usize = 16;

/// What is wrong with a file, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct BadFile {
    /// Counted from 1.
    pub line: usize,
    /// What is wrong, and what would be right.
    pub what: String,
}

impl BadFile {
    pub(super) fn new(line: usize, what: impl Into<String>) -> Self {
        Self { line, what: what.into() }
    }
}

/// One part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Value {
    /// Counted from 1.
    pub(super) line: usize,
    pub(super) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Nothing at all, `null` or `~`.
    Nothing,
    /// One value, as it is meant: without quotes, folded.
    Text(String),
    List(Vec<Value>),
    /// Keys with their lines, in the file's order.
    Map(Vec<(String, usize, Value)>),
}

/// A list or a map that is not whole yet.
struct Open {
    line: usize,
    anchor: usize,
    items: Vec<Value>,
    is_map: bool,
}

/// The first document of a file.
///
/// # Errors
/// The first line that is no YAML, or that asks for too much.
pub(super) fn read(text: &str) -> Result<Value, BadFile> {
    let mut parser = Parser::new_from_str(text);
    let mut open: Vec<Open> = Vec::new();
    let mut anchors: BTreeMap<usize, Value> = BTreeMap::new();
    let mut count = 0;
    let mut whole = None;
    loop {
        let Some(event) = parser.next_event() else {
            return Ok(whole.unwrap_or(Value { line: 1, content: Content::Nothing }));
        };
        let (event, span) = event.map_err(|error| not_yaml(text, error.marker().line(), error.info()))?;
        let line = span.start.line();
        let (anchor, value) = match event {
            Event::Scalar(text, style, anchor, _) => (anchor, Value { line, content: scalar(&text, style) }),
            Event::Alias(anchor) => match anchors.get(&anchor) {
                Some(known) => (0, Value { line, ..known.clone() }),
                None => return Err(BadFile::new(line, "an alias refers to the node that contains it")),
            },
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                if open.len() == DEEPEST {
                    return Err(BadFile::new(
                        line,
                        format!("lists and maps are nested more than {DEEPEST} levels deep"),
                    ));
                }
                let is_map = matches!(event, Event::MappingStart(..));
                open.push(Open { line, anchor, items: Vec::new(), is_map });
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => match open.pop() {
                Some(whole) => (whole.anchor, close(whole)?),
                None => continue,
            },
            // Only the first document counts, as for Go's reader. A second one must be meant as such: lines that are
            // indented less than the first one are a fault.
            Event::DocumentStart(_) => match whole {
                Some(whole) => return Ok(whole),
                None => continue,
            },
            Event::Nothing | Event::StreamStart | Event::DocumentEnd | Event::StreamEnd => continue,
        };
        count += size(&value);
        if count > MOST_VALUES {
            return Err(BadFile::new(
                line,
                format!("more than {MOST_VALUES} values after expanding aliases"),
            ));
        }
        if anchor > 0 {
            anchors.insert(anchor, value.clone());
        }
        match open.last_mut() {
            Some(outer) => outer.items.push(value),
            None => whole = Some(value),
        }
    }
}

fn size(value: &Value) -> usize {
    1 + match &value.content {
        Content::Nothing | Content::Text(_) => 0,
        Content::List(items) => items.iter().map(size).sum(),
        Content::Map(pairs) => pairs.iter().map(|(_, _, value)| size(value)).sum(),
    }
}

fn scalar(text: &str, style: ScalarStyle) -> Content {
    let is_plain = matches!(style, ScalarStyle::Plain);
    match text {
        "" | "~" | "null" | "Null" | "NULL" if is_plain => Content::Nothing,
        // A block ends with a line break that nobody means.
        text => Content::Text(text.trim_end_matches('\n').to_owned()),
    }
}

fn close(open: Open) -> Result<Value, BadFile> {
    let Open { line, items, is_map, .. } = open;
    if !is_map {
        return Ok(Value { line, content: Content::List(items) });
    }
    let mut pairs: Vec<(String, usize, Value)> = Vec::new();
    let mut merged = Vec::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        match (key.content, value.content) {
            (Content::Text(name), Content::Map(inherited)) if name == "<<" => merged.extend(inherited),
            (Content::Text(name), content) => {
                pairs.push((name, key.line, Value { line: value.line, content }))
            }
            (Content::Nothing | Content::List(_) | Content::Map(_), _) => {
                return Err(BadFile::new(key.line, "a key must be a scalar: expected KEY: VALUE"));
            }
        }
    }
    // What is merged in is weaker than what stands there.
    merged.retain(|(name, _, _)| !pairs.iter().any(|(own, _, _)| own == name));
    merged.extend(pairs);
    Ok(Value { line, content: Content::Map(merged) })
}

/// What a part of the parser's words comes from most often, and what would be right then.
const ADVICE: [(&str, &str); 7] = [
    ("simple key", "expected KEY: VALUE"),
    (
        "mapping values",
        "the keys of a section must have the same indentation, and a value that contains \": \" \
         must be quoted",
    ),
    ("<document start>", "the keys of a section must have the same indentation"),
    ("escape", "invalid escape sequence in double quotes; use single quotes for values that contain \\"),
    ("quoted scalar", "unterminated quote, or text after the closing quote"),
    ("unexpected character", "the value starts with a YAML special character; put it in quotes"),
    ("anchor or alias", "the value starts with a YAML special character; put it in quotes"),
];

/// The parser speaks of tokens, and notices some faults in the line after theirs.
fn not_yaml(text: &str, line: usize, why: &str) -> BadFile {
    let tab = text.lines().position(|line| line.trim_start_matches(' ').starts_with('\t'));
    if let Some(at) = tab.filter(|at| *at < line) {
        return BadFile::new(at + 1, "YAML does not allow tabs for indentation; use spaces");
    }
    let is_text = |line: &str| !line.trim().is_empty() && !line.trim().starts_with('#');
    let before = text.lines().take(line.saturating_sub(1)).enumerate();
    let is_late = why.contains("simple key") || line > text.lines().count();
    let last = before.filter(|(_, line)| is_text(line)).last().filter(|_| is_late);
    let line = last.map_or(line, |(at, _)| at + 1);
    match ADVICE.iter().find(|(part, _)| why.contains(part)) {
        Some((_, right)) => BadFile::new(line, *right),
        None => BadFile::new(line, format!("invalid YAML: {why}")),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// As JSON without quotes.
    fn show(value: &Value) -> String {
        let join = |parts: Vec<String>| parts.join(",");
        match &value.content {
            Content::Nothing => "null".to_owned(),
            Content::Text(text) => text.clone(),
            Content::List(items) => format!("[{}]", join(items.iter().map(show).collect())),
            Content::Map(pairs) => {
                let pair = |(name, _, value): &(String, usize, Value)| format!("{name}:{}", show(value));
                format!("{{{}}}", join(pairs.iter().map(pair).collect()))
            }
        }
    }

    #[test]
    fn every_way_to_write_a_value_is_read() {
        #[rustfmt::skip]
        let rows = [
            ("nothing",            "",                                          "null"),
            ("comments",           "# a\n---\n# b\n",                           "null"),
            ("quotes",             "a: 'it''s # x' # y\nb: \"c # \\\" d\"",     "{a:it's # x,b:c # \" d}"),
            ("no value",           "a:\nb: null\nc: ~\nd: ''",                  "{a:null,b:null,c:null,d:}"),
            ("next line",          "a:\n  b c\nd: e",                           "{a:b c,d:e}"),
            ("folded",             "a: >-\n  b=1,\n  c=2\nd: e",                "{a:b=1, c=2,d:e}"),
            ("kept",               "a: |\n  b\n",                               "{a:b}"),
            ("list in one line",   "a: [b, 'c', ]",                             "{a:[b,c]}"),
            ("list over lines",    "a: [\n  b,\n  c\n]\nd: e",                  "{a:[b,c],d:e}"),
            ("list of lines",      "a:\n- b\n- c\nd: e",                        "{a:[b,c],d:e}"),
            ("map in one line",    "a: {b: c, d: }",                            "{a:{b:c,d:null}}"),
            ("json",               "{\"a\": {\"b\": true}, \"c\": [1, 2]}",     "{a:{b:true},c:[1,2]}"),
            ("anchor",             "a: &x b\nc: *x",                            "{a:b,c:b}"),
            ("merged",             "a: &x {b: 1, c: 2}\nd:\n  <<: *x\n  b: 3",  "{a:{b:1,c:2},d:{c:2,b:3}}"),
            ("a # in a word",      "a: m=http://h#1:2380",                      "{a:m=http://h#1:2380}"),
            ("lines of windows",   "a: b\r\nc: d\r\n",                          "{a:b,c:d}"),
            ("second document",    "a: b\n---\nc: d",                           "{a:b}"),
        ];
        for (name, text, want) in rows {
            assert_eq!(show(&read(text).unwrap()), want, "{name}");
        }
    }

    #[test]
    fn what_is_no_yaml_is_told_with_its_line() {
        #[rustfmt::skip]
        let rows = [
            ("a:\n\tb: c",                "line 2: YAML does not allow tabs for indentation; use spaces"),
            ("a: b\nc\n\n# d",             "line 2: expected KEY: VALUE"),
            ("a: b\n  c: d",              "line 2: the keys of a section must have the same indentation, and a value that contains \": \" must be quoted"),
            ("  a: b\nc: d",              "line 2: the keys of a section must have the same indentation"),
            ("a: \"b\nc: d",              "line 1: unterminated quote, or text after the closing quote"),
            ("a: 'b' c",                  "line 1: unterminated quote, or text after the closing quote"),
            ("a: \"C:\\data\"",           "line 1: invalid escape sequence in double quotes; use single quotes for values that contain \\"),
            ("a: *",                      "line 1: the value starts with a YAML special character; put it in quotes"),
            ("a: @b",                     "line 1: the value starts with a YAML special character; put it in quotes"),
            ("a: {b: c",                  "line 1: invalid YAML: while parsing a flow mapping, did not find expected ',' or '}'"),
            ("a: b\n[c]: d",              "line 2: a key must be a scalar: expected KEY: VALUE"),
            ("a: &x [*x]",                "line 1: an alias refers to the node that contains it"),
        ];
        for (text, want) in rows {
            assert_eq!(read(text).unwrap_err().to_string(), want, "{text}");
        }
    }

    #[test]
    fn a_short_file_cannot_ask_for_all_memory() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..12 {
            let items = vec![format!("*a{}", level - 1); 10].join(", ");
            bomb.push_str(&format!("a{level}: &a{level} [{items}]\n"));
        }
        assert!(read(&bomb).unwrap_err().what.starts_with("more than 10000 values"));
        assert!(
            read(&"[".repeat(DEEPEST + 1))
                .unwrap_err()
                .what
                .starts_with("lists and maps are nested more than 16")
        );
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "(?s)[ -~\n\t\u{e4}'\"\\[\\]{}&*:#-]{0,200}") {
            let _ = read(&text);
        }
    }
}
