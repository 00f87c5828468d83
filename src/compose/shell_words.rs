//! Splits a `command` string into arguments as Docker Compose does.
//!
//! This is not POSIX splitting: `#` starts no comment, `\n` and `\t` are escapes, a command substitution
//! stays one literal word, and an unquoted operator ends the command.

#[derive(Default)]
pub struct Split {
    pub words: Vec<String>,
    /// The shell operator at which the rest of the string was dropped.
    pub operator: Option<char>,
}

/// `None` for unbalanced quotes or an unquoted parenthesis.
pub fn split(text: &str) -> Option<Split> {
    let mut split = Split::default();
    let mut word: Option<String> = None;
    let mut closer = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let mut literal = Some(c);
        match (closer, c) {
            (Some('\''), '\'') | (Some('"'), '"') => (closer, literal) = (None, None),
            (Some('`'), '`') | (Some(')'), ')') => closer = None,
            (Some('\''), _) => {}
            (_, '\\') => {
                literal = Some(match chars.next()? {
                    'n' => '\n',
                    't' => '\t',
                    escaped => escaped,
                });
            }
            (None, '\'' | '"') => (closer, literal) = (Some(c), None),
            (None, '`') => closer = Some(c),
            (None, '(') if word.as_ref().is_some_and(|word| word.ends_with('$')) => closer = Some(')'),
            (None, '(' | ')') => return None,
            (None, ' ' | '\t' | '\r' | '\n') => {
                split.words.extend(word.take());
                continue;
            }
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The file descriptor in `2>` belongs to the operator.
                word.take_if(|word| c == '>' && word.starts_with(|first: char| first.is_ascii_digit()));
                split.operator = Some(c);
                break;
            }
            _ => {}
        }
        word.get_or_insert_default().extend(literal);
    }
    split.words.extend(word);
    closer.is_none().then_some(split)
}
