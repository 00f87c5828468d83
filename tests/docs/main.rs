//! The manual, the help texts, the binary and the source tree, checked against each other.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod binary;
mod help;
mod licenses;
mod manual;
mod pages;
mod setup;
mod shell_blocks;
mod terms;
mod tidy;
mod typed_elsewhere;
