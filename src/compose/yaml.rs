//! YAML parsing with anchors, merge keys and limits, in the dialect of Docker Compose's parser.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, ScanError, Span};

use crate::diagnostic::{Diagnostic, Position, Report, Result};
use crate::files::Source;
use crate::node::{Map, Node, Tag, Value};

/// Bounds the recursion of every later step. The Compose schema needs 9 levels.
const MAX_DEPTH: usize = 64;
const MAX_ALIASES: usize = 10_000;
/// The total input that is parsed again after [`repair`]: 100 repairs in a file of 20 KiB.
const MAX_REPARSED_BYTES: usize = 2 << 20;
/// More indentation than any real key has.
const REPAIR_INDENT: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Compose,
    Untyped,
}

impl Dialect {
    fn position(self, start: &Position, marker: &Marker) -> Position {
        Position {
            column: if self == Self::Untyped { marker.col() + 1 } else { 0 },
            ..start.on_line(marker.line())
        }
    }
}

/// The documents of a Compose file.
pub(crate) fn parse(source: &Source, report: &mut Report) -> Result<Vec<Node>> {
    parse_as(Dialect::Compose, source, report)
}

/// The documents and warnings of any YAML text with LF line endings.
///
/// Scalars other than null stay text, positions have columns, and the last of duplicate keys applies.
///
/// # Errors
/// The syntax is invalid, or a limit on nesting or aliases is exceeded.
pub fn parse_untyped(start: &Position, text: &str) -> Result<(Vec<Node>, Vec<Diagnostic>)> {
    let (source, mut report) = (Source { text: text.to_owned(), start: start.clone() }, Report::default());
    let documents = parse_as(Dialect::Untyped, &source, &mut report)?;
    Ok((documents, report.warnings.into_iter().collect()))
}

fn parse_as(dialect: Dialect, source: &Source, report: &mut Report) -> Result<Vec<Node>> {
    let mut text = source.text.clone();
    let mut reparsed_bytes = 0;
    loop {
        let error = match events(&text) {
            Ok(mut events) => {
                trim_final_block(&text, &mut events);
                let (events, anchors) = (events.into_iter(), BTreeMap::new());
                return Builder { dialect, events, anchors, aliases: 0, start: &source.start, report }
                    .documents();
            }
            Err(error) => error,
        };
        reparsed_bytes += text.len();
        if repair(&mut text, &error).is_none() || reparsed_bytes + text.len() > MAX_REPARSED_BYTES {
            let at = dialect.position(&source.start, error.marker());
            return Err(at.diagnostic(match error.info().contains("recursion limit") {
                true => too_deep(),
                false => format!("invalid YAML: {}{}", error.info(), whitespace_hint(&text)),
            }));
        }
    }
}

/// The parser's events. They end shortly after a limit is exceeded, which [`Builder`] then reports.
fn events(text: &str) -> Result<Vec<(Event<'_>, Span)>, ScanError> {
    let (mut depth, mut aliases) = (0, 0);
    let within_limits = Parser::new_from_str(text).take_while(|event| {
        match event {
            Ok((Event::SequenceStart(..) | Event::MappingStart(..), _)) => depth += 1,
            Ok((Event::SequenceEnd | Event::MappingEnd, _)) => depth -= 1,
            Ok((Event::Alias(_), _)) => aliases += 1,
            _ => {}
        }
        depth <= MAX_DEPTH + 2 && aliases <= MAX_ALIASES + 1
    });
    within_limits.collect()
}

/// Text that was copied from a web page often has no-break spaces, which editors do not show.
fn whitespace_hint(text: &str) -> String {
    let line = text.lines().position(|line| line.contains('\u{a0}'));
    line.map(|index| format!("; line {} contains a no-break space (U+00A0)", index + 1)).unwrap_or_default()
}

/// Removes the line feed that the parser adds to a block scalar at the end of a file that has none.
fn trim_final_block(text: &str, events: &mut [(Event, Span)]) {
    let last_line = text.rsplit('\n').next().unwrap_or_default().trim_start();
    if let Some((Event::Scalar(value, ScalarStyle::Literal | ScalarStyle::Folded, ..), _)) =
        events.iter_mut().rfind(|(event, _)| matches!(event, Event::Scalar(..)))
        && !last_line.is_empty()
        && value.ends_with(&format!("{last_line}\n"))
    {
        value.to_mut().pop();
    }
}

fn too_deep() -> String {
    format!("YAML is nested more than {MAX_DEPTH} levels deep")
}

/// Rewrites a construct that YAML 1.2 forbids but Docker Compose accepts. Line numbers do not change.
fn repair(text: &mut String, error: &ScanError) -> Option<()> {
    let lines = text.split_inclusive('\n').take(error.marker().line().checked_sub(1)?);
    let line: usize = lines.map(str::len).sum();
    let at = line + text[line..].char_indices().nth(error.marker().col())?.0;
    let indented = |range: std::ops::Range<usize>| {
        let lines = &text[range.clone()];
        (lines.matches('\n').count() * REPAIR_INDENT < MAX_REPARSED_BYTES)
            .then(|| (range, lines.replace('\n', &format!("\n{:REPAIR_INDENT$}", ""))))
    };
    let (range, replacement) = match error.info() {
        "invalid indentation" | "invalid indentation in flow construct" => {
            indented(line.checked_sub(1)?..at + text[at..].find([']', '}'])?)?
        }
        "invalid indentation in quoted scalar" => indented(at..at + closing_quote(&text[at..])?)?,
        "comments must be separated from other tokens by whitespace" => (at..at, " ".to_owned()),
        "':' must be followed by a valid YAML whitespace" => {
            let tab = text[..at].rfind(":\t")? + 1;
            (tab..tab + 1, " ".to_owned())
        }
        "plain scalar cannot start with '-' followed by ,[]{}"
            if text[at..].starts_with('-') && text[..at].trim_end().ends_with([',', '[', ':']) =>
        {
            (at..at + 1, "'-'".to_owned())
        }
        _ => return None,
    };
    text.replace_range(range, &replacement);
    Some(())
}

/// The offset of the quote that closes the scalar at the start of `text`.
fn closing_quote(text: &str) -> Option<usize> {
    let (bytes, mut at) = (text.as_bytes(), 1);
    loop {
        match (bytes.first()?, bytes.get(at)?, bytes.get(at + 1)) {
            (b'"', b'\\', _) | (b'\'', b'\'', Some(b'\'')) => at += 2,
            (quote, byte, _) if quote == byte => return Some(at),
            _ => at += 1,
        }
    }
}

struct Builder<'a> {
    dialect: Dialect,
    events: std::vec::IntoIter<(Event<'a>, Span)>,
    anchors: BTreeMap<usize, Node>,
    aliases: usize,
    start: &'a Position,
    report: &'a mut Report,
}

impl Builder<'_> {
    fn documents(mut self) -> Result<Vec<Node>> {
        let mut documents = Vec::new();
        while let Some((event, _)) = self.events.next() {
            if matches!(event, Event::DocumentStart(_)) {
                documents.extend(self.node(0)?);
            }
        }
        Ok(documents)
    }

    /// The next node, or `None` at the end of a collection.
    fn node(&mut self, depth: usize) -> Result<Option<Node>> {
        let Some((event, span)) = self.events.next() else { return Ok(None) };
        let at = self.dialect.position(self.start, &span.start);
        let is_compose = self.dialect == Dialect::Compose;
        if depth > MAX_DEPTH {
            return Err(at.diagnostic(too_deep()));
        }
        let (value, anchor, tag) = match event {
            Event::Alias(anchor) => return self.alias(anchor, &at, depth).map(Some),
            Event::Scalar(text, style, anchor, tag) => {
                let is_typed = match tag.as_ref().map(|tag| tag.suffix.as_str()) {
                    None | Some("override") => style == ScalarStyle::Plain,
                    Some(suffix) => matches!(suffix, "int" | "float" | "bool" | "null"),
                };
                let typed = is_typed
                    .then(|| plain_scalar(&text))
                    .filter(|it| is_compose || matches!(it, Value::Null));
                (typed.unwrap_or_else(|| Value::from(&*text)), anchor, tag)
            }
            Event::SequenceStart(anchor, tag) => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                (Value::List(items.collect::<Result<_>>()?), anchor, tag)
            }
            Event::MappingStart(anchor, tag) => (Value::Map(self.mapping(depth + 1)?), anchor, tag),
            _ => return Ok(None),
        };
        let mut node = Node::new(&at, value);
        match tag.as_ref().map(|tag| tag.suffix.as_str()) {
            Some("binary") if !is_compose => node.tag = Some(Tag::Binary),
            Some("reset") if is_compose => (node.tag, node.value) = (Some(Tag::Reset), Value::Null),
            Some("override") if is_compose => node.tag = Some(Tag::Override),
            None | Some("str" | "int" | "float" | "bool" | "null" | "seq" | "map" | "merge") => {}
            Some(_) => {
                self.report.warn(&at, "unknown YAML tag has no effect; quote a value that starts with !")
            }
        }
        if anchor != 0 {
            self.charge(&at, node.size_bytes())?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn alias(&mut self, anchor: usize, at: &Position, depth: usize) -> Result<Node> {
        self.aliases += 1;
        if self.aliases > MAX_ALIASES {
            return Err(at.diagnostic(format!("the file has more than {MAX_ALIASES} aliases")));
        }
        let node =
            self.anchors.get(&anchor).ok_or_else(|| at.diagnostic("alias is inside its own anchor"))?;
        let node = node.clone();
        self.charge(at, node.size_bytes())?;
        if depth + node.depth() > MAX_DEPTH {
            return Err(at.diagnostic(too_deep()));
        }
        Ok(node)
    }

    fn charge(&mut self, at: &Position, bytes: usize) -> Result<()> {
        self.report.charge(at, bytes).map_err(|error| match self.dialect {
            Dialect::Compose => error,
            Dialect::Untyped => at.diagnostic("the file is too large after expanding its aliases"),
        })
    }

    fn mapping(&mut self, depth: usize) -> Result<Map> {
        let mut map = Map::new();
        while let Some(key) = self.node(depth)? {
            let name = key.as_text().ok_or_else(|| key.diagnostic("a key must be a string; add quotes"))?;
            let value = Node { at: key.at.clone(), ..self.node(depth)?.unwrap_or_default() };
            if let Some(first) = map.insert(name.to_owned(), value) {
                if self.dialect == Dialect::Untyped {
                    self.report.warn(
                        &first.at,
                        format!("{name} has no effect: it is defined again on line {}", key.at.line),
                    );
                    continue;
                }
                return Err(
                    key.diagnostic(format!("key {name} is already defined on line {}", first.at.line))
                );
            }
        }
        let Some(merged) = map.remove("<<") else { return Ok(map) };
        let at = merged.at.clone();
        for source in if let Value::List(items) = merged.value { items } else { vec![merged] } {
            let Value::Map(entries) = source.value else {
                return Err(at.diagnostic("<<: expected a mapping or a list of mappings"));
            };
            for (key, value) in entries {
                map.entry(key).or_insert(value);
            }
        }
        Ok(map)
    }
}

fn plain_scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => number(text).or_else(|| timestamp(text)).unwrap_or_else(|| text.into()),
    }
}

/// A number, with the underscores and the octal form `0644` of YAML 1.1.
fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let (digits, radix) =
        [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
            Some((unsigned.strip_prefix(prefix).filter(|it| !it.is_empty())?, radix))
        })?;
    if text != "-0" && !digits.starts_with(['+', '-']) {
        if let Ok(value) = i64::from_str_radix(digits, radix) {
            return Some(Value::Int(if text.starts_with('-') { -value } else { value }));
        }
        if let Ok(value) = text.parse::<u64>()
            && radix == 10
        {
            return Some(Value::Text(value.to_string()));
        }
    }
    text.parse().ok().filter(|value: &f64| value.is_finite()).map(Value::Float)
}

fn timestamp(text: &str) -> Option<Value> {
    fn triple(text: &str, separator: char) -> Option<[u16; 3]> {
        text.split(separator).map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
    }
    if text.as_bytes().get(4) != Some(&b'-') {
        return None;
    }
    let zoned = text.strip_suffix('Z').and_then(|text| text.split_once('T'));
    let (date, time) = zoned.or(text.split_once(' ')).unwrap_or((text, "0:0:0"));
    let ([year, month @ 1..=12, day @ 1..=31], [hour @ ..24, minute @ ..60, second @ ..60]) =
        (triple(date, '-')?, triple(time, ':')?)
    else {
        return None;
    };
    Some(Value::Timestamp(format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")))
}
