//! MIME messages (RFC 2045 and 2046), in which cloud-init combines several files.

use crate::encoding;

/// The body of a message.
pub enum Body<'a> {
    /// Nested messages.
    Multipart(Vec<&'a str>),
    /// The lowercase media type and the decoded content.
    Single(String, Vec<u8>),
}

pub fn is_message(text: &str) -> bool {
    let headers = text.lines().take_while(|it| !it.is_empty() && !it.starts_with(['#', '{']));
    headers.filter_map(|it| it.split_once(':')).any(|(name, _)| name.eq_ignore_ascii_case("content-type"))
}

pub fn parse(text: &str) -> Result<Body<'_>, String> {
    let lines = text.split_inclusive('\n').take_while(|line| !line.trim().is_empty());
    let (headers, rest) = text.split_at(lines.map(str::len).sum());
    let body = rest.split_once('\n').unwrap_or_default().1;
    let headers = headers.replace("\n ", " ").replace("\n\t", " ");
    if headers.lines().any(|line| line.starts_with('#') || !line.contains(':')) {
        return Err("expected an empty line after the MIME headers".to_owned());
    }
    let header = |wanted: &str| {
        let mut pairs = headers.lines().filter_map(|line| line.split_once(':'));
        pairs.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map_or("", |(_, value)| value.trim())
    };
    let mut attributes = header("content-type").split(';').map(str::trim);
    let media_type = attributes.next().unwrap_or_default().to_ascii_lowercase();
    if media_type.starts_with("multipart/") {
        let boundary =
            attributes.filter_map(|it| it.split_once('=')).find(|it| it.0.eq_ignore_ascii_case("boundary"));
        return split(body, boundary.ok_or("Content-Type has no boundary")?.1.trim_matches('"'))
            .map(Body::Multipart);
    }
    let content = match header("content-transfer-encoding").to_ascii_lowercase().as_str() {
        "" | "7bit" | "8bit" | "binary" => body.into(),
        "base64" => encoding::base64(body.as_bytes())?,
        "quoted-printable" => percent_encoding::percent_decode_str(
            &body.replace("=\n", "").replace('%', "%25").replace('=', "%"),
        )
        .collect(),
        _ => {
            return Err(
                "Content-Transfer-Encoding: expected 7bit, 8bit, base64 or quoted-printable".to_owned()
            );
        }
    };
    Ok(Body::Single(media_type, content))
}

fn split<'a>(body: &'a str, boundary: &str) -> Result<Vec<&'a str>, String> {
    let (mut parts, mut start, mut offset) = (Vec::new(), None, 0);
    for line in body.split_inclusive('\n') {
        if let Some(end @ ("" | "--")) =
            line.trim_end().strip_prefix("--").and_then(|it| it.strip_prefix(boundary))
        {
            parts.extend(start.map(|start| &body[start..offset]));
            // Handwritten messages often end with an ordinary boundary.
            if body[offset + line.len()..].trim_start().is_empty() {
                return Ok(parts);
            } else if end == "--" {
                return Err("there is text after the closing MIME boundary".to_owned());
            }
            start = Some(offset + line.len());
        }
        offset += line.len();
    }
    Err("the closing MIME boundary is missing; the file may be truncated".to_owned())
}
