//! Answers and errors as JSON, byte for byte as Go's encoder writes them.

use super::path;
use super::{V2Code, V2Error};
use crate::command::{V2Event, V2Node, v2_event::Action};

/// An answer, with the newline at its end; paths are told without `prefix`.
///
/// With `without_nodes` only the action is told (`noValueOnSuccess`).
pub fn event(event: &V2Event, prefix: &[u8], without_nodes: bool) -> Vec<u8> {
    let values = [&event.node, &event.prev_node].into_iter().flatten().filter_map(|node| node.value.as_ref());
    let mut out = Vec::with_capacity(256 + values.map(|value| value.len()).sum::<usize>());
    out.extend_from_slice(b"{\"action\":\"");
    out.extend_from_slice(action(event.action()).as_bytes());
    out.push(b'"');
    if !without_nodes {
        for (name, node) in [("node", &event.node), ("prevNode", &event.prev_node)] {
            if let Some(node) = node {
                push_node(Fields { out: &mut out, next: b',' }.field(name), node, prefix);
            }
        }
    }
    out.extend_from_slice(b"}\n");
    out
}

/// The body of a refusal, with the newline at its end.
pub fn error(error: &V2Error, prefix: &[u8]) -> Vec<u8> {
    let (number, text) = (error.code.number(), error.code.text());
    let mut out = format!("{{\"errorCode\":{number},\"message\":\"{text}\"").into_bytes();
    let cause = match error.code {
        // The only cause that is no path and may begin like one.
        V2Code::RaftInternal => error.cause.as_slice(),
        _ => error.cause.strip_prefix(prefix).unwrap_or(&error.cause),
    };
    if !cause.is_empty() {
        out.extend_from_slice(b",\"cause\":");
        push_text(&mut out, cause);
    }
    out.extend_from_slice(format!(",\"index\":{}}}\n", error.index).as_bytes());
    out
}

/// The name of an action in answers.
pub fn action(action: Action) -> &'static str {
    match action {
        Action::Get => "get",
        Action::Create => "create",
        Action::Set => "set",
        Action::Update => "update",
        Action::Delete => "delete",
        Action::CompareAndSwap => "compareAndSwap",
        Action::CompareAndDelete => "compareAndDelete",
        Action::Expire => "expire",
    }
}

fn push_node(out: &mut Vec<u8>, node: &V2Node, prefix: &[u8]) {
    let mut fields = Fields { out, next: b'{' };
    let key = node.key.strip_prefix(prefix).unwrap_or(&node.key);
    if !key.is_empty() {
        push_text(fields.field("key"), key);
    }
    if let Some(value) = &node.value {
        push_text(fields.field("value"), value);
    }
    if node.dir {
        fields.field("dir").extend_from_slice(b"true");
    }
    if node.expires_ns != 0 {
        let time = time(node.expires_ns);
        push_text(fields.field("expiration"), time.as_bytes());
    }
    if node.ttl_s != 0 {
        fields.field("ttl").extend_from_slice(itoa::Buffer::new().format(node.ttl_s).as_bytes());
    }
    if !node.nodes.is_empty() {
        let out = fields.field("nodes");
        for (number, child) in node.nodes.iter().enumerate() {
            out.push(if number == 0 { b'[' } else { b',' });
            push_node(out, child, prefix);
        }
        out.push(b']');
    }
    for (name, index) in [("modifiedIndex", node.modified_index), ("createdIndex", node.created_index)] {
        if index != 0 {
            fields.field(name).extend_from_slice(itoa::Buffer::new().format(index).as_bytes());
        }
    }
    fields.end();
}

struct Fields<'a> {
    out: &'a mut Vec<u8>,
    next: u8,
}

impl Fields<'_> {
    fn field(&mut self, name: &str) -> &mut Vec<u8> {
        self.out.push(self.next);
        self.next = b',';
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    fn end(self) {
        if self.next == b'{' {
            self.out.push(b'{');
        }
        self.out.push(b'}');
    }
}

/// A string in quotes.
///
/// Source: Go's encoding/json: what HTML could take for markup and the line
/// ends of JavaScript are escaped, each byte that is no UTF-8 becomes `\ufffd`.
pub fn push_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    // Most text is plain from one end to the other.
    let plain = plain_bytes(text);
    out.extend_from_slice(&text[..plain]);
    for chunk in text[plain..].utf8_chunks() {
        for piece in chunk.valid().split_inclusive(is_escaped) {
            let plain = piece.trim_end_matches(is_escaped);
            out.extend_from_slice(plain.as_bytes());
            match piece[plain.len()..].chars().next() {
                None => {}
                Some('"') => out.extend_from_slice(b"\\\""),
                Some('\\') => out.extend_from_slice(b"\\\\"),
                Some('\n') => out.extend_from_slice(b"\\n"),
                Some('\r') => out.extend_from_slice(b"\\r"),
                Some('\t') => out.extend_from_slice(b"\\t"),
                Some(char) => out.extend_from_slice(format!("\\u{:04x}", u32::from(char)).as_bytes()),
            }
        }
        for _ in chunk.invalid() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
    out.push(b'"');
}

/// How many bytes at the beginning are ASCII and are written as they are.
fn plain_bytes(text: &[u8]) -> usize {
    let in_words =
        8 * text.as_chunks().0.iter().take_while(|word| is_plain(u64::from_ne_bytes(**word))).count();
    let rest = text[in_words..].iter().take_while(|byte| byte.is_ascii() && !is_escaped(char::from(**byte)));
    in_words + rest.count()
}

/// Whether that holds for all eight bytes of a word. A build for size compares no bytes at once by itself.
fn is_plain(word: u64) -> bool {
    let each = |byte| u64::from_ne_bytes([byte; 8]);
    // Among bytes of ASCII a difference has a top bit only if one of them is too small.
    let below = |word: u64, limit| word.wrapping_sub(each(limit));
    let equal = |byte| below(word ^ each(byte), 1);
    let marks =
        word | below(word, b' ') | equal(b'"') | equal(b'\\') | equal(b'<') | equal(b'>') | equal(b'&');
    marks & each(0x80) == 0
}

fn is_escaped(char: char) -> bool {
    matches!(char, '"' | '\\' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\x1F')
}

/// A point in time in UTC, as Go's `RFC3339Nano`: nanoseconds without the
/// zeros at their end.
pub fn time(unix_ns: i64) -> String {
    let time = time::UtcDateTime::from_unix_timestamp_nanos(unix_ns.into())
        .expect("64 bits end before the year 9999");
    let (hour, minute, second, nanos) = time.as_hms_nano();
    let mut text = format!("{}T{hour:02}:{minute:02}:{second:02}", time.date());
    if nanos != 0 {
        let digits = format!(".{nanos:09}");
        text.push_str(digits.trim_end_matches('0'));
    }
    text.push('Z');
    text
}

/// The answer to a read or write of keys, as clients see it.
pub fn keys_event(answer: &V2Event, without_nodes: bool) -> Vec<u8> {
    event(answer, path::KEYS, without_nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> String {
        String::from_utf8_lossy(bytes).into_owned()
    }

    #[test]
    #[rustfmt::skip]
    fn times_are_written_as_go_does() {
        let rows = [
            (0,                             "1970-01-01T00:00:00Z"),
            (951_827_696_000_000_000,       "2000-02-29T12:34:56Z"),
            (1_795_486_863_962_837_957,     "2026-11-24T02:21:03.962837957Z"),
            (1_795_486_863_962_800_000,     "2026-11-24T02:21:03.9628Z"),
            (-1,                            "1969-12-31T23:59:59.999999999Z"),
            (i64::MAX,                      "2262-04-11T23:47:16.854775807Z"),
        ];
        for (ns, want) in rows {
            assert_eq!(time(ns), want);
        }
    }

    #[test]
    fn text_is_escaped_as_go_does() {
        let mut out = Vec::new();
        push_text(&mut out, "<a&b>\"\\é\n\t\r\u{1}\u{7f}\u{2028}".as_bytes());
        assert_eq!(text(&out), r#""\u003ca\u0026b\u003e\"\\é\n\t\r\u0001"#.to_owned() + "\u{7f}\\u2028\"");
        out.clear();
        push_text(&mut out, b"\xff\xfea\xe2\x82");
        assert_eq!(text(&out), r#""\ufffd\ufffda\ufffd\ufffd""#);
    }

    #[test]
    fn each_byte_that_needs_a_look_is_found_at_any_place() {
        for (byte, place) in (0..=u8::MAX).flat_map(|byte| (0..40).map(move |place| (byte, place))) {
            let mut text = [b'a'; 40];
            text[place] = byte;
            let is_plain = byte.is_ascii() && !is_escaped(char::from(byte));
            assert_eq!(plain_bytes(&text), if is_plain { 40 } else { place }, "{byte} at {place}");
            assert_eq!(
                super::is_plain(u64::from_ne_bytes(text.as_chunks().0[place / 8])),
                is_plain,
                "{byte}"
            );
        }
    }

    #[test]
    fn answers_are_written_as_etcd_does() {
        let key = |text: &'static str| text.as_bytes().into();
        let file = V2Node {
            key: key("/1/a"),
            value: Some(key("")),
            created_index: 4,
            modified_index: 5,
            expires_ns: 951_827_696_000_000_000,
            ttl_s: 3,
            ..V2Node::default()
        };
        let root = V2Node { key: key("/1"), dir: true, nodes: vec![file.clone()], ..V2Node::default() };
        let get = V2Event { action: Action::Get as i32, node: Some(root), ..V2Event::default() };
        let want = r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"","expiration":"2000-02-29T12:34:56Z","ttl":3,"modifiedIndex":5,"createdIndex":4}]}}"#;
        assert_eq!(text(&keys_event(&get, false)), want.to_owned() + "\n");
        let set = V2Event { action: Action::Set as i32, node: Some(file), prev_node: None, refresh: true };
        assert_eq!(text(&keys_event(&set, true)), "{\"action\":\"set\"}\n");
    }

    #[test]
    fn refusals_are_written_as_etcd_does() {
        let refusal = |cause: &str| V2Error { code: V2Code::NotFile, cause: cause.into(), index: 10 };
        let row = |cause: &str| text(&error(&refusal(cause), path::KEYS));
        assert_eq!(row("/1"), "{\"errorCode\":102,\"message\":\"Not a file\",\"index\":10}\n");
        assert_eq!(
            row("/1/a"),
            "{\"errorCode\":102,\"message\":\"Not a file\",\"cause\":\"/a\",\"index\":10}\n"
        );
        assert_eq!(row("/"), "{\"errorCode\":102,\"message\":\"Not a file\",\"cause\":\"/\",\"index\":10}\n");
    }
}
