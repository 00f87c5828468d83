//! Text of files as people's editors and shells write it, and text that is safe to print.

use std::borrow::Cow;

/// `text` with its control characters escaped, for one table cell or one line of a message.
///
/// The escapes are JSON's (`\n`, `\u001b`), so a compact JSON document keeps its meaning.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape(text, &[])
}

/// [`printable`] for a document: line feeds and tabs are kept.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escape(text, &['\n', '\t'])
}

fn escape<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    // Unicode's line separators and bidirectional overrides also rearrange a terminal's output.
    let is_escaped = |c: char| {
        (c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
            && !kept.contains(&c)
    };
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if !is_escaped(c) => escaped.push(c),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            c => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(escaped)
}

/// [`printable_lines`] for a byte stream, whose chunks may end inside a character.
#[derive(Debug, Default)]
pub struct PrintableStream {
    incomplete: Vec<u8>,
}

impl PrintableStream {
    /// The printable form of the next chunk. Invalid UTF-8 becomes U+FFFD.
    pub fn push(&mut self, chunk: &[u8]) -> String {
        let bytes = [std::mem::take(&mut self.incomplete).as_slice(), chunk].concat();
        let tail = bytes.utf8_chunks().last().map_or(&[][..], |last| last.invalid());
        if std::str::from_utf8(tail).is_err_and(|error| error.error_len().is_none()) {
            self.incomplete = tail.to_vec();
        }
        let complete = &bytes[..bytes.len() - self.incomplete.len()];
        printable_lines(&String::from_utf8_lossy(complete)).into_owned()
    }
}

/// The text of little-endian UTF-16.
pub fn from_utf_16(bytes: &[u8]) -> String {
    wide(bytes, u16::from_le_bytes)
}

fn wide(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    String::from_utf16_lossy(&units.collect::<Vec<_>>())
}

/// The text of a file without its byte order mark. Windows' shells write UTF-16, and say so at its
/// beginning.
///
/// # Errors
/// Where a file without such a mark is no UTF-8 text.
pub fn decode(bytes: &[u8]) -> Result<String, std::str::Utf8Error> {
    Ok(match bytes {
        [0xff, 0xfe, rest @ ..] => from_utf_16(rest),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest)?.to_owned(),
    })
}

/// As [`decode`], whatever it is: a letter that is none becomes a mark.
pub fn decode_any(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}

/// Reads `key=value` and `key: value` lines; `#` and `;` start a comment, ` #` behind a value does,
/// too, `[sections]` are skipped, quotes of either kind around a value are taken off.
pub fn read_file(text: &str) -> Vec<(String, String)> {
    let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim);
    let meaningful = lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';', '[']));
    let pair = |line: &str| {
        let at = line.find(['=', ':']).unwrap_or(line.len());
        let (key, value) = line.split_at(at);
        (key.trim().to_owned(), bare(value.get(1..).unwrap_or("").trim()).to_owned())
    };
    meaningful.map(pair).collect()
}

/// A value without its quotes, and without a remark behind it.
fn bare(value: &str) -> &str {
    let quoted = |quote: char| {
        let inner = value.strip_prefix(quote)?;
        let is_end = |(at, _): &(usize, &str)| {
            let behind = inner[at + 1..].trim_start();
            behind.is_empty() || behind.starts_with('#')
        };
        inner.match_indices(quote).find(is_end).map(|(at, _)| &inner[..at])
    };
    let remark = value.match_indices('#').find(|(at, _)| value[..*at].ends_with(char::is_whitespace));
    let plain = || remark.map_or(value, |(at, _)| value[..at].trim_end());
    quoted('"').or_else(|| quoted('\'')).unwrap_or_else(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_however_it_was_saved() {
        #[rustfmt::skip]
        let cases: [(&str, &[u8], Option<&str>); 6] = [
            ("plain",        b"a=1",                Some("a=1")),
            ("with a mark",  b"\xef\xbb\xbfa=1",    Some("a=1")),
            ("wide",         b"\xff\xfea\0=\0",     Some("a=")),
            ("wide, turned", b"\xfe\xff\0a\0=",     Some("a=")),
            ("half a letter", b"\xff\xfea\0=",      Some("a")),
            ("no text",      b"a\xff",              None),
        ];
        for (name, bytes, want) in cases {
            assert_eq!(decode(bytes).ok().as_deref(), want, "{name}");
        }
    }

    #[test]
    fn values_of_a_file_are_read_in_every_spelling() {
        #[rustfmt::skip]
        let cases = [
            ("a=b",                     "b"),
            ("a = \"b c\"",             "b c"),
            ("a='b=c,d=e'",             "b=c,d=e"),
            ("a=b # why",               "b"),
            ("a='b # c' # why",         "b # c"),
            ("a=\"b\"   # it's \"x\"",  "b"),
            ("a=b#c",                   "b#c"),
            ("a='",                     "'"),
            ("a=\"b\",\"c\"",           "b\",\"c"),
            ("a=",                      ""),
            ("\u{feff}a: b",            "b"),
            ("# CR alone\ra=b\r",       "b"),
        ];
        for (text, want) in cases {
            assert_eq!(read_file(text), [("a".to_owned(), want.to_owned())], "{text}");
        }
    }

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        #[rustfmt::skip]
        let cases = [
            ("zoë C:\\ \"日本\"",       "zoë C:\\ \"日本\""),
            ("r1\nr2\tx\r",             r"r1\nr2\tx\r"),
            ("\x1b[2J\x07\0\x7f",       r"\u001b[2J\u0007\u0000\u007f"),
            ("\u{9b}2J\u{202e}\u{2028}", r"\u009b2J\u202e\u2028"),
        ];
        for (text, want) in cases {
            assert_eq!(printable(text), want);
        }
    }

    #[test]
    fn a_stream_is_escaped_wherever_its_chunks_end() {
        let bytes = ["a\t日\u{9b}\x1b\n".as_bytes(), b"\x9bz"].concat();
        for size in 1..=bytes.len() {
            let mut stream = PrintableStream::default();
            let printed: String = bytes.chunks(size).map(|chunk| stream.push(chunk)).collect();
            assert_eq!(printed, "a\t日\\u009b\\u001b\n\u{fffd}z", "{size}");
        }
    }
}
