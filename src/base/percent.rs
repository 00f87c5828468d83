//! Percent-encoding for the parts of a URL and for forms.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode};

/// Everything but the unreserved characters. Source: RFC 3986, section 2.3.
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &COMPONENT.remove(b'/');
/// Source: Go's `url.shouldEscape` for paths.
const GO_PATH: &AsciiSet = &PATH
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Encodes one path segment, or one value of a query or form.
pub fn component(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT).to_string()
}

/// Encodes like [`component`] but keeps slashes. The result is valid as a path and as a form value.
pub fn path(text: &str) -> String {
    utf8_percent_encode(text, PATH).to_string()
}

/// Encodes a path exactly as Go's `url.URL` prints it.
pub fn go_path(path: &[u8]) -> String {
    percent_encode(path, GO_PATH).to_string()
}

/// Encodes a value exactly as Go's `url.QueryEscape` does: a space becomes `+`.
pub fn go_query(text: &str) -> String {
    text.split(' ').map(component).collect::<Vec<_>>().join("+")
}

/// Decodes a path or a part of it. Source: RFC 3986, section 2.1.
///
/// # Errors
/// A `%` lacks its two digits, or the result is not UTF-8.
pub fn decode(text: &str) -> Result<String, String> {
    let has_digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).nth(1).is_some();
    let decoded =
        percent_decode_str(text).decode_utf8().ok().filter(|_| text.split('%').skip(1).all(has_digits));
    decoded.map(Into::into).ok_or_else(|| format!("{text:?} is not valid percent-encoded UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_keeps_only_its_own_characters() {
        let text = "aZ0-._~/ +@%?#é";
        assert_eq!(component(text), "aZ0-._~%2F%20%2B%40%25%3F%23%C3%A9");
        assert_eq!(path(text), "aZ0-._~/%20%2B%40%25%3F%23%C3%A9");
        assert_eq!(go_path(text.as_bytes()), "aZ0-._~/%20+@%25%3F%23%C3%A9");
        assert_eq!(go_query(text), "aZ0-._~%2F+%2B%40%25%3F%23%C3%A9");
    }

    #[test]
    fn only_complete_escapes_of_utf_8_are_decoded() {
        assert_eq!(decode("a%2Fb+%c3%a9").as_deref(), Ok("a/b+é"));
        for text in ["%", "%2", "%zz", "%%41", "%ff"] {
            assert!(decode(text).is_err(), "{text}");
        }
    }
}
