//! Container logs in conmon's `k8s-file` format: one `TIME STREAM F|P TEXT` record a line.

use crate::timestamp;
use std::time::Duration;

/// The default number of log files of a container: the current one and the previous one.
pub const DEFAULT_FILES: usize = 2;
/// The most log files of a container. A reader opens all of them.
const MAX_FILES: usize = 1000;

/// Parses the log option `max-file`.
///
/// # Errors
/// What is expected instead.
pub fn max_files(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=MAX_FILES).contains(count));
    count
        .ok_or_else(|| format!("invalid log option max-file={text}: expected a number from 1 to {MAX_FILES}"))
}

/// One line of output, or a part of one.
#[derive(Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// When it was written, in RFC 3339.
    pub time: &'a str,
    /// Whether the stream was standard error.
    pub is_stderr: bool,
    /// The output, with a newline unless the line continues in the next record.
    pub text: &'a [u8],
}

impl<'a> Record<'a> {
    /// Parses a line of the file, including its newline.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let (time, stream, tag, text) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        let text = if tag == b"P" { text.strip_suffix(b"\n")? } else { text };
        Some(Self { time: str::from_utf8(time).ok()?, is_stderr: stream == b"stderr", text })
    }
}

/// The options of `docker logs`.
#[derive(Debug, Default)]
pub struct Query {
    /// Whether to wait for more output until the container exits.
    pub follow: bool,
    /// Whether each line starts with its time.
    pub timestamps: bool,
    /// The number of existing lines to show; `None` for all.
    pub tail: Option<usize>,
    /// The earliest time to show.
    pub since: Option<Duration>,
    /// The latest time to show.
    pub until: Option<Duration>,
}

impl Query {
    /// Builds it from the switches and values of a command line or an API request. Returns `None` if a
    /// time cannot be parsed.
    pub fn new<'a>(
        is_on: impl Fn(&str) -> bool,
        value: impl Fn(&str) -> Option<&'a str>,
        parse_time: impl Fn(&str) -> Option<Duration>,
    ) -> Option<Self> {
        let time = |name| match value(name) {
            None | Some("" | "0") => Some(None),
            Some(text) => parse_time(text).map(Some),
        };
        Some(Self {
            follow: is_on("follow"),
            timestamps: is_on("timestamps"),
            tail: value("tail").and_then(|count| count.parse().ok()),
            since: time("since")?,
            until: time("until")?,
        })
    }

    /// Whether a record is in the time range.
    pub fn includes(&self, record: &Record) -> bool {
        let time = || timestamp::rfc3339(record.time, 0).unwrap_or_default();
        self.since.is_none_or(|since| time() >= since) && self.until.is_none_or(|until| time() <= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_record_has_no_newline() {
        let record = |is_stderr, text| Some(Record { time: "T", is_stderr, text });
        assert_eq!(Record::parse(b"T stdout F a b\n"), record(false, b"a b\n"));
        assert_eq!(Record::parse(b"T stderr P \xff\n"), record(true, b"\xff"));
        assert_eq!(Record::parse(b"T std\n"), None);
    }
}
