//! Errors and warnings with their source position, and the limit on a project's expanded size.

use std::{collections::BTreeSet, fmt, sync::Arc};

use proa_base::text::printable;

/// The limit for all that aliases, variables, port ranges, `include` and `extends` produce.
/// It allows up to 400,000 values; a large real project has 10,000.
const MAX_EXPANDED_BYTES: usize = 32 << 20;

pub(crate) type Result<T, E = Diagnostic> = std::result::Result<T, E>;

/// A line of a file. The default is no position, for command-line options.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The file's name.
    pub file: Arc<str>,
    /// The line, from 1.
    pub line: usize,
    /// The column, from 1, or 0 if it is not tracked.
    pub column: usize,
}

impl Position {
    /// A message about this position.
    pub fn diagnostic(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic { at: self.clone(), message: message.into() }
    }

    pub(crate) fn on_line(&self, line: usize) -> Self {
        Self { file: self.file.clone(), line, column: 0 }
    }
}

/// An error or a warning, displayed as `FILE:LINE[:COLUMN]: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    at: Position,
    message: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.at.file.is_empty() {
            let column = if self.at.column == 0 { String::new() } else { format!(":{}", self.at.column) };
            write!(f, "{}:{}{column}: ", printable(&self.at.file), self.at.line)?;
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
