//! Watching: who wants which events, and how each gets every one of them.

pub mod answer;
mod batches;
pub mod deliveries;
pub mod groups;
pub mod hub;
pub mod past;
mod quiet;

#[cfg(test)]
mod tests;
