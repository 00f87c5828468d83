//! The HTTP/1.1 framing of the API. A connection carries one request, and may become a raw stream.

use proa_docker_model::request::Head;
use serde_json::Value;
use std::io::{self, BufRead, Read, Write};

/// The longest head of a message. Source: Go's net/http accepts 1 MiB; no client sends a tenth.
const MAX_HEAD_BYTES: u64 = 64 << 10;
/// The longest description of a container.
const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The longest response that is translated: a list of some 30,000 containers.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Reads up to and including the next empty line.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let (mut reader, mut head) = (reader.take(MAX_HEAD_BYTES), Vec::new());
    while head != b"\r\n" && !head.ends_with(b"\r\n\r\n") {
        if reader.read_until(b'\n', &mut head)? == 0 {
            return Err(invalid("the headers are incomplete or too large"));
        }
    }
    Ok(head)
}

fn append(reader: &mut impl Read, body: &mut Vec<u8>, length: usize, limit: usize) -> io::Result<()> {
    let start = body.len();
    if length > limit - start {
        return Err(invalid(format!("the body is larger than {limit} bytes")));
    }
    body.resize(start + length, 0);
    reader.read_exact(&mut body[start..])
}

fn read_chunked(reader: &mut impl BufRead, limit: usize) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        reader.take(MAX_HEAD_BYTES).read_line(&mut line)?;
        let size = usize::from_str_radix(line.split(';').next().unwrap_or_default().trim(), 16);
        match size.map_err(|_| invalid("malformed chunk size"))? {
            0 => return read_head(reader).map(|_trailers| body),
            size => append(reader, &mut body, size, limit)?,
        }
        if read_head(reader)? != b"\r\n" {
            return Err(invalid("a chunk is longer than its size"));
        }
    }
}

/// Reads the body of a request.
pub fn read_body(reader: &mut impl BufRead, head: &Head) -> io::Result<Vec<u8>> {
    if head.has("transfer-encoding", "chunked") {
        return read_chunked(reader, MAX_REQUEST_BYTES);
    }
    let mut body = Vec::new();
    append(reader, &mut body, head.body_bytes.unwrap_or(0), MAX_REQUEST_BYTES).map(|()| body)
}

/// Copies podman's response, and changes its body if that is JSON.
pub fn translate(
    mut from: impl BufRead,
    mut to: impl Write,
    change: impl FnOnce(&mut Value),
) -> io::Result<()> {
    let head = String::from_utf8_lossy(&read_head(&mut from)?).into_owned();
    let mut body = Vec::new();
    if head.to_ascii_lowercase().contains("\ntransfer-encoding: chunked") {
        body = read_chunked(&mut from, MAX_RESPONSE_BYTES)?;
    } else {
        from.take(MAX_RESPONSE_BYTES as u64).read_to_end(&mut body)?;
    }
    if let Ok(mut json) = serde_json::from_slice(&body) {
        change(&mut json);
        body = format!("{json}\n").into_bytes();
    }
    let is_kept = |line: &&str| {
        let line = line.to_ascii_lowercase();
        !["content-length:", "transfer-encoding:", "\r"].iter().any(|start| line.starts_with(start))
    };
    let head: String = head.split_inclusive('\n').filter(is_kept).collect();
    to.write_all(&[format!("{head}Content-Length: {}\r\n\r\n", body.len()).into_bytes(), body].concat())
}

/// Responds with an error in Docker's format.
pub fn refuse(mut client: impl Write, status: &str, why: &str) -> io::Result<()> {
    let body = serde_json::json!({ "message": why }).to_string();
    let head = "Content-Type: application/json\r\nConnection: close\r\nContent-Length:";
    write!(client, "HTTP/1.1 {status}\r\n{head} {}\r\n\r\n{body}", body.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_headers_are_case_insensitive() {
        for rest in ["content-length: 2\r\n\r\n{}", "transfer-encoding: Chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n"]
        {
            let mut response = Vec::new();
            translate(format!("HTTP/1.1 200 OK\r\n{rest}").as_bytes(), &mut response, |_| ()).expect(rest);
            assert_eq!(response, b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}\n");
        }
    }

    #[test]
    fn chunks_are_joined_up_to_the_limit() {
        #[rustfmt::skip]
        let cases = [
            ("2;a=b\r\nab\r\n1\r\nc\r\n0\r\nTrailer: x\r\n\r\n", Some("abc")),
            ("2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n",                  None),
            ("ffffffffffffffff\r\n",                             None),
            ("1\r\nab\r\n0\r\n\r\n",                             None),
            ("1\r\na\r\n",                                       None),
        ];
        for (text, want) in cases {
            assert_eq!(
                read_chunked(&mut text.as_bytes(), 3).ok().as_deref(),
                want.map(str::as_bytes),
                "{text}"
            );
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod mutation {
    use super::*;

    fn read_request(mut bytes: &[u8]) -> Option<(Head, Vec<u8>)> {
        let head = Head::read(&read_head(&mut bytes).ok()?)?;
        let body = read_body(&mut bytes, &head).ok()?;
        Some((head, body))
    }

    fn content_lengths(head: &[u8]) -> Vec<Option<usize>> {
        let head = String::from_utf8_lossy(head).to_ascii_lowercase();
        head.lines()
            .filter_map(|line| line.strip_prefix("content-length:"))
            .map(|it| it.trim().parse().ok())
            .collect()
    }

    #[test]
    fn forwarded_requests_keep_their_meaning() {
        let samples = [
            "POST /v1.41/containers/create?name=a HTTP/1.1\r\nHost: d\r\nContent-Length: 2\r\n\r\n{}",
            "POST /build HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n",
            "POST /containers/a/attach?stream=1 HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n",
        ];
        proa_test_mutation::check_bytes(5000, &samples, |bytes| {
            let Some((head, body)) = read_request(bytes) else { return false };
            assert!(
                content_lengths(&head.render(None)).iter().all(|it| it.is_some() && *it == head.body_bytes)
            );
            let (forwarded, same) =
                read_request(&[head.render(Some(body.len())), body.clone()].concat()).unwrap();
            assert_eq!(forwarded.query("name"), head.query("name"));
            assert_eq!((forwarded.kind, same), (head.kind, body));
            true
        });
    }

    #[test]
    fn translated_responses_state_their_length_once() {
        let samples = [
            "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n{\"Id\":\"a\"}",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n[\r\n1\r\n]\r\n0\r\n\r\n",
        ];
        proa_test_mutation::check_bytes(5000, &samples, |bytes| {
            let mut response = Vec::new();
            if translate(bytes, &mut response, |_| ()).is_err() {
                assert!(response.is_empty());
                return false;
            }
            let mut body = response.as_slice();
            let head = read_head(&mut body).unwrap();
            assert_eq!(content_lengths(&head), [Some(body.len())]);
            true
        });
    }
}
