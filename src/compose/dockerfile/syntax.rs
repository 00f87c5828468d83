//! The instructions of a Dockerfile. Source: the Dockerfile reference, "Format" and "Here-Documents".

use std::fmt;

/// One instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instruction {
    /// The number of its first line.
    pub line: usize,
    /// Its keyword, in upper case.
    pub keyword: String,
    /// Its flags, each with its dashes.
    pub flags: Vec<String>,
    /// The rest, with continuation lines joined.
    pub arguments: String,
    /// The here-documents that follow it.
    pub heredocs: Vec<Heredoc>,
}

/// A here-document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heredoc {
    /// Its operator as it is written, such as `<<-"END"`.
    pub operator: String,
    /// Its delimiter.
    pub name: String,
    /// Its lines, with their line breaks.
    pub body: String,
}

impl Instruction {
    /// An instruction without flags.
    pub fn new(keyword: &str, arguments: String) -> Self {
        Self { keyword: keyword.to_owned(), arguments, ..Self::default() }
    }

    /// The value of a flag; empty if it has none.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().find_map(|it| value_of(it, name))
    }

    /// Its arguments, from the JSON form or separated by spaces.
    pub fn words(&self) -> Vec<String> {
        let split = || words(&self.arguments).into_iter().map(str::to_owned).collect();
        serde_json::from_str(&self.arguments).unwrap_or_else(|_| split())
    }
}

impl fmt::Display for Instruction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.keyword)?;
        self.flags.iter().try_for_each(|it| write!(f, " {it}"))?;
        writeln!(f, " {}", self.arguments)?;
        self.heredocs.iter().try_for_each(|it| writeln!(f, "{}{}", it.body, it.name))
    }
}

/// The value of `--NAME[=VALUE]`.
pub fn value_of<'a>(flag: &'a str, name: &str) -> Option<&'a str> {
    let rest = flag.strip_prefix("--")?.strip_prefix(name)?;
    if rest.is_empty() { Some("") } else { rest.strip_prefix('=') }
}

/// Splits at the spaces that are neither quoted nor escaped. Quotes stay.
pub fn words(text: &str) -> Vec<&str> {
    let (mut quote, mut is_escaped) = (None, false);
    let separates = |letter: char| {
        match (std::mem::take(&mut is_escaped), quote, letter) {
            (true, ..) => {}
            (_, None | Some('"'), '\\') => is_escaped = true,
            (_, None, '"' | '\'') => quote = Some(letter),
            (_, Some(open), _) if open == letter => quote = None,
            (_, None, _) => return letter.is_whitespace(),
            (_, Some(_), _) => {}
        }
        false
    };
    text.split(separates).filter(|it| !it.is_empty()).collect()
}

/// The delimiter of a word such as `<<END`, `3<<-END` or `<<"END"`.
fn delimiter(word: &str) -> Option<String> {
    let rest = word.trim_start_matches(|it: char| it.is_ascii_digit()).strip_prefix("<<")?;
    let name = rest.strip_prefix('-').unwrap_or(rest).replace(['"', '\''], "");
    (!name.is_empty() && !name.contains('<')).then_some(name)
}

/// Reads all instructions.
///
/// # Errors
/// A line number and the reason.
pub fn parse(text: &str) -> Result<Vec<Instruction>, (usize, String)> {
    let is_blank = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    let (mut lines, mut all) =
        ((1..).zip(text.trim_start_matches('\u{feff}').split_inclusive('\n')), Vec::new());
    while let Some((line, first)) = lines.next() {
        if all.is_empty() && first.to_lowercase().replace([' ', '\t'], "").starts_with("#escape=`") {
            return Err((line, "podman does not support another escape character; use backslashes".into()));
        }
        if is_blank(first) {
            continue;
        }
        let mut joined = first.trim().to_owned();
        while joined.ends_with('\\') {
            joined.pop();
            joined += lines.find(|it| !is_blank(it.1)).map_or(" ", |it| it.1.trim_end());
        }
        let (keyword, mut rest) =
            joined.trim().split_once(char::is_whitespace).unwrap_or((joined.trim(), ""));
        let mut instruction = Instruction { line, keyword: keyword.to_uppercase(), ..Instruction::default() };
        while let Some(flag) = words(rest).first().filter(|it| it.starts_with("--")) {
            instruction.flags.push((*flag).to_owned());
            rest = &rest.trim_start()[flag.len()..];
        }
        instruction.arguments = rest.trim().to_owned();
        let has_heredocs = matches!(&*instruction.keyword, "RUN" | "COPY" | "ADD" | "ONBUILD")
            && serde_json::from_str::<Vec<String>>(rest).is_err();
        for (operator, name) in
            words(rest).into_iter().filter(|_| has_heredocs).filter_map(|it| Some((it, delimiter(it)?)))
        {
            let (mut body, tabs) = (String::new(), if operator.contains("<<-") { &['\t'][..] } else { &[] });
            loop {
                let (_, next) =
                    lines.next().ok_or_else(|| (line, format!("the here-document {name} has no end")))?;
                if next.trim_end_matches(['\r', '\n']).trim_start_matches(tabs) == name {
                    break;
                }
                body += next;
            }
            instruction.heredocs.push(Heredoc { operator: operator.to_owned(), name, body });
        }
        all.push(instruction);
    }
    Ok(all)
}
