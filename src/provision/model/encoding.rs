//! Removes gzip, base64 and Windows text encodings from an input, within size limits.

use std::io::Read;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use proa_compose::Position;

use crate::Result;

/// The limit for one provisioning file, before and after decompression. Typical files have a few KiB.
pub const MAX_INPUT_BYTES: usize = 4 << 20;
/// Allows gzip inside base64, twice.
const MAX_LAYERS: usize = 4;

/// Decodes base64 with any line breaks and optional padding.
pub fn base64(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut compact: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    while compact.pop_if(|byte| *byte == b'=').is_some() {}
    BASE64_STANDARD_NO_PAD.decode(compact).map_err(|_| "invalid base64".to_owned())
}

pub fn gunzip(bytes: &[u8], max_bytes: usize) -> Result<Vec<u8>, String> {
    let mut output = Vec::new();
    let mut decoder = flate2::bufread::MultiGzDecoder::new(bytes).take((max_bytes as u64).saturating_add(1));
    decoder.read_to_end(&mut output).map_err(|error| format!("invalid gzip data: {error}"))?;
    if output.len() > max_bytes {
        return Err(format!("the data is larger than {max_bytes} bytes after decompression"));
    }
    Ok(output)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn is_gzip(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0x1f, 0x8b])
}

/// The text of an input, with LF line endings.
pub fn text(start: &Position, bytes: &[u8]) -> Result<String> {
    if bytes.len() > MAX_INPUT_BYTES {
        return Err(start.diagnostic(format!("the file is larger than {} MiB", MAX_INPUT_BYTES >> 20)));
    }
    let mut bytes = bytes.to_vec();
    for _ in 0..=MAX_LAYERS {
        if is_gzip(&bytes) {
            bytes = gunzip(&bytes, MAX_INPUT_BYTES).map_err(|error| start.diagnostic(error))?;
            continue;
        }
        let text = unicode(start, &bytes)?;
        // Every format has `#`, `:` or `{`, so none is valid base64.
        match base64(text.as_bytes()) {
            Ok(inner) if !inner.is_empty() && (is_gzip(&inner) || unicode(start, &inner).is_ok()) => {
                bytes = inner
            }
            _ => return Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
        }
    }
    Err(start.diagnostic(format!("the file has more than {MAX_LAYERS} layers of gzip and base64")))
}

fn unicode(start: &Position, bytes: &[u8]) -> Result<String> {
    let text = match bytes {
        // PowerShell's `[Text.Encoding]::Unicode` writes no byte order mark.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => proa_base::text::from_utf_16(bytes),
        _ => proa_base::text::decode(bytes).map_err(|error| {
            let mut lines = bytes[..error.valid_up_to()].rsplit(|byte| *byte == b'\n');
            let column = lines.next().map_or(0, <[u8]>::len) + 1;
            Position { line: lines.count() + 1, column, ..start.clone() }
                .diagnostic("invalid UTF-8; save the file as UTF-8")
        })?,
    };
    // Hypervisors pad with NUL, and DOS tools append Ctrl-Z.
    let text = text.trim_end_matches(['\0', '\x1a']).trim_start_matches('\u{feff}');
    if text.contains('\0') {
        return Err(start.diagnostic("the file contains NUL characters; save it as UTF-8"));
    }
    Ok(text.to_owned())
}
