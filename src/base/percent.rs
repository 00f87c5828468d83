//! Percent-encoding for the parts of a URL and for forms.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};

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
}
