//! Forms and queries, read as Go's `net/url` reads them.

use memchr::{memchr, memchr_iter, memchr2};
use prost::bytes::Bytes;

use super::{V2Code, V2Error};

/// The fields of a form, in order; the body's come before the query's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form(Vec<(Bytes, Bytes)>);

impl Form {
    /// Reads `key=value&key=value` of the body and of the query.
    ///
    /// # Errors
    /// [`V2Code::InvalidForm`] with Go's words.
    pub fn parse(body: &Bytes, query: &Bytes) -> Result<Self, V2Error> {
        let mut fields = Vec::new();
        for part in [body, query] {
            let mut next = 0;
            let ends = memchr_iter(b'&', part).chain([part.len()]);
            let pairs = ends.map(|end| &part[std::mem::replace(&mut next, end + 1)..end]);
            for pair in pairs.filter(|pair| !pair.is_empty()) {
                fields.push(field(part, pair).map_err(|why| V2Error::of_request(V2Code::InvalidForm, why))?);
            }
        }
        Ok(Self(fields))
    }

    /// The first value of a field.
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.0.iter().find(|(key, _)| key == name.as_bytes()).map(|(_, value)| value)
    }

    /// A switch; absent is off.
    ///
    /// # Errors
    /// [`V2Code::InvalidField`].
    pub fn switch(&self, name: &str) -> Result<bool, V2Error> {
        let why = || V2Error::of_request(V2Code::InvalidField, format!("invalid value for \"{name}\""));
        Ok(self.tristate(name, why)?.unwrap_or(false))
    }

    /// A switch that may be absent.
    ///
    /// # Errors
    /// `refusal` if it cannot be read.
    pub fn tristate(&self, name: &str, refusal: impl FnOnce() -> V2Error) -> Result<Option<bool>, V2Error> {
        // Source: Go's `strconv.ParseBool`.
        match self.get(name).map(|value| &value[..]) {
            None => Ok(None),
            Some(b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True") => Ok(Some(true)),
            Some(b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False") => Ok(Some(false)),
            Some(_) => Err(refusal()),
        }
    }

    /// A number; absent is 0.
    ///
    /// # Errors
    /// `code` if it is not one.
    pub fn number(&self, name: &str, code: V2Code) -> Result<u64, V2Error> {
        let Some(value) = self.get(name) else { return Ok(0) };
        let text = std::str::from_utf8(value).ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
        text.and_then(|text| text.parse().ok())
            .ok_or_else(|| V2Error::of_request(code, format!("invalid value for \"{name}\"")))
    }
}

/// Reads a pair of `part`. A value without escapes stays where it is.
fn field(part: &Bytes, pair: &[u8]) -> Result<(Bytes, Bytes), String> {
    if memchr(b';', pair).is_some() {
        return Err("invalid semicolon separator in query".to_owned());
    }
    let (key, value) = match pair.iter().position(|byte| *byte == b'=') {
        Some(at) => (&pair[..at], &pair[at + 1..]),
        None => (pair, &b""[..]),
    };
    let unescaped = |text: &[u8]| match plain_bytes(text, Plus::IsSpace) == text.len() {
        true => Ok(part.slice_ref(text)),
        false => unescape(text, Plus::IsSpace).map(Bytes::from),
    };
    Ok((unescaped(key)?, unescaped(value)?))
}

/// What a `+` stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plus {
    /// A space, in forms and queries.
    IsSpace,
    /// Itself, in paths.
    IsPlus,
}

/// How many bytes at the beginning stand for themselves.
fn plain_bytes(text: &[u8], plus: Plus) -> usize {
    let escape = match plus {
        Plus::IsSpace => memchr2(b'%', b'+', text),
        Plus::IsPlus => memchr(b'%', text),
    };
    escape.unwrap_or(text.len())
}

/// Turns `%41` into `A`.
///
/// # Errors
/// Go's words about the first escape that is none.
pub fn unescape(text: &[u8], plus: Plus) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    loop {
        // Most text is plain from one end to the other.
        let plain = plain_bytes(rest, plus);
        out.extend_from_slice(&rest[..plain]);
        rest = &rest[plain..];
        let digit = |at: usize| rest.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        match (rest.first(), digit(1), digit(2)) {
            (None, ..) => return Ok(out),
            (Some(b'%'), Some(high), Some(low)) => {
                out.push((high * 16 + low) as u8);
                rest = &rest[3..];
            }
            (Some(b'%'), ..) => {
                let shown = String::from_utf8_lossy(&rest[..rest.len().min(3)]).into_owned();
                return Err(format!("invalid URL escape {shown:?}"));
            }
            (Some(_), ..) => {
                out.push(b' ');
                rest = &rest[1..];
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn parse(body: &'static str, query: &'static str) -> Result<Form, V2Error> {
        Form::parse(&body.into(), &query.into())
    }

    #[test]
    fn the_body_wins_over_the_query() {
        let form = parse("value=a+b%2B&&x", "&value=c&ttl=5&").unwrap();
        assert_eq!(form.get("value"), Some(&Bytes::from_static(b"a b+")));
        assert_eq!((form.get("x"), form.get("y")), (Some(&Bytes::new()), None));
        assert_eq!(form.number("ttl", V2Code::TtlNotANumber), Ok(5));
    }

    #[test]
    #[rustfmt::skip]
    fn bad_forms_are_refused_in_gos_words() {
        let rows = [
            ("value=%zz",       "invalid URL escape \"%zz\""),
            ("value=%4",        "invalid URL escape \"%4\""),
            ("value=%",         "invalid URL escape \"%\""),
            ("a=1;b=2",         "invalid semicolon separator in query"),
        ];
        for (body, why) in rows {
            assert_eq!(parse(body, ""), Err(V2Error::of_request(V2Code::InvalidForm, why)));
        }
    }

    #[test]
    fn numbers_have_digits_only() {
        for text in ["", "+1", "-1", "1_0", "0x1", "18446744073709551616", " 1"] {
            let form = Form(vec![("n".into(), text.into())]);
            assert!(form.number("n", V2Code::IndexNotANumber).is_err(), "{text:?}");
        }
    }
}
