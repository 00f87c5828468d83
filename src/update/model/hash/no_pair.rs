//! Replaces `pair.rs` on other architectures than x86-64, where messages are hashed one at a time.

/// A block of SHA-256.
pub type Chunk = [u8; 64];

/// The state between two blocks.
pub type State = [u32; 8];

/// Proof that the CPU has the instructions. No value exists.
#[derive(Clone, Copy, Debug)]
pub enum Pair {}

impl Pair {
    pub fn of_this_processor() -> Option<Self> {
        None
    }

    pub fn compress<'a, 'b>(
        self,
        _: [&mut State; 2],
        _: &'a [Chunk],
        _: &'b [Chunk],
    ) -> (&'a [Chunk], &'b [Chunk]) {
        match self {}
    }
}
