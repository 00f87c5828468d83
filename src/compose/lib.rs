//! Reads Compose files as Docker Compose does, and translates them to Proa's services.
//!
//! [`load`] takes each YAML document through interpolation, conversion to the long syntax, `include` and
//! `extends`, merges the documents, and resolves and validates the result. [`translate()`] turns that
//! [`Project`] into a stack. Every value keeps its file and line throughout.
//!
//! Any value may contain an interpolated password, so messages quote only keys, names and paths.

mod canonical;
mod diagnostic;
mod discovery;
pub mod dockerfile;
pub mod dockerignore;
mod dotenv;
mod files;
mod interpolate;
mod loader;
mod merge;
mod node;
mod output;
mod quantity;
mod resolve;
mod schema;
mod shell_words;
mod short_syntax;
#[cfg(test)]
mod tests;
mod translate;
mod validate;
mod yaml;

pub use diagnostic::{Diagnostic, Position};
pub use discovery::{FILE_NAMES, Options, Paths, project_name, project_paths};
pub use files::{FileKind, Files, Metadata, STDIN};
pub use loader::{Project, load};
pub use node::{Node, Tag, Value};
pub use quantity::parse_bytes;
pub use shell_words::split as split_words;
pub use translate::build::{Build, Dockerfile, Secret};
pub use translate::{Translation, translate};
pub use yaml::parse_untyped;
