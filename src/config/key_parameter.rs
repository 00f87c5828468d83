//! Recognizes a cluster key among kernel parameters.

use proa_base::cmdline::Word;
use proa_key::Keys;

/// Whether a parameter is named like `proa.key` or contains a valid key.
pub fn holds_key(word: &Word) -> bool {
    let letters: String = word.key.chars().filter(char::is_ascii_alphanumeric).collect();
    letters.eq_ignore_ascii_case("proakey") || valid_key_in(word).is_some()
}

/// The key in a parameter. Keys have a 32-bit checksum, so no other value is mistaken for one.
pub fn valid_key_in(word: &Word) -> Option<String> {
    let last = word.value.as_ref().unwrap_or(&word.key).rsplit(['=', ':']).next()?;
    let bare = last.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    bare.parse::<Keys>().is_ok().then(|| bare.to_owned())
}
