//! Errors and warnings with their source position, and the limit on a project's expanded size.

use std::{collections::BTreeSet, fmt, rc::Rc};

use proa_base::text::printable;

/// The limit for all that aliases, variables, port ranges, `include` and `extends` produce.
/// It allows up to 400,000 values; a large real project has 10,000.
const MAX_EXPANDED_BYTES: usize = 32 << 20;

pub(crate) type Result<T, E = Diagnostic> = std::result::Result<T, E>;

/// A line of a file. The default is no position, for command-line options.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub file: Rc<str>,
    pub line: usize,
}

impl Position {
    pub fn diagnostic(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic { at: self.clone(), message: message.into() }
    }

    pub fn on_line(&self, line: usize) -> Self {
        Self { file: self.file.clone(), line }
    }
}

/// An error or a warning, displayed as `FILE:LINE: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    at: Position,
    message: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.at.file.is_empty() {
            write!(f, "{}:{}: ", printable(&self.at.file), self.at.line)?;
        }
        f.write_str(&printable(&self.message))
    }
}

impl std::error::Error for Diagnostic {}

/// The warnings and resource usage of one load.
#[derive(Default)]
pub(crate) struct Report {
    pub warnings: BTreeSet<Diagnostic>,
    expanded_bytes: usize,
}

impl Report {
    pub fn warn(&mut self, at: &Position, message: impl Into<String>) {
        self.warnings.insert(at.diagnostic(message));
    }

    /// Counts `bytes` against the limit. Every step that multiplies its input must call this.
    pub fn charge(&mut self, at: &Position, bytes: usize) -> Result<()> {
        self.expanded_bytes += bytes;
        if self.expanded_bytes > MAX_EXPANDED_BYTES {
            return Err(at.diagnostic(format!(
                "the project exceeds {} MiB after expanding aliases, variables, port ranges, include and extends",
                MAX_EXPANDED_BYTES >> 20
            )));
        }
        Ok(())
    }
}
