//! Mutation tests: valid samples are damaged at random and passed to a parser.
//!
//! `PROA_SEED` reproduces a run. `PROA_MUTATION_S` extends each test to that many seconds.

use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Delimiters, numbers at their limits, and characters that break byte offsets or case conversion.
#[rustfmt::skip]
const TOKENS: &[&str] = &[
    "\n", "\r\n", "\r", "\t", " ", "\0", "\"", "'", "`", "\\", "\\n", "$", "${", "{", "}", "[", "]", "(", ")",
    ":", ",", ";", "=", "-", "+", "#", "%", "&", "*", "|", ".", "/", "/../", "null", "\"\"", "[]", "{}",
    "0", "-1", "256", "65536", "4294967295", "9223372036854775807", "18446744073709551615", "1e999",
    "м", "İ", "٣", "\u{a0}", "\u{2028}", "\u{feff}", "🦀",
];
const INTEGERS: [u32; 8] = [0, 1, 4, 0x80, 0xffff, 0x7fff_ffff, 0x8000_0000, u32::MAX];

/// A SplitMix64 generator.
pub struct Random(u64);

impl Random {
    /// A generator with the seed in `PROA_SEED`, or else a new one. It prints the seed.
    pub fn seeded() -> Self {
        let seed = variable("PROA_SEED").unwrap_or_else(|| RandomState::new().hash_one(0));
        println!("PROA_SEED={seed}");
        Self(seed)
    }

    /// A number below `limit`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % limit
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn edit(&mut self, input: &mut Vec<u8>, donor: &[u8]) {
        let at = self.below(input.len() + 1);
        let (byte, length) = (input.get(at).copied().unwrap_or(0), self.pick(&[1, 1, 2, 4, 8, 32]));
        let word = input[at..].iter().take_while(|it| it.is_ascii_alphanumeric()).count();
        let (removed, inserted) = match self.below(12) {
            0 | 1 => (1, vec![byte ^ (1 << self.below(8))]),
            2 => (1, vec![self.below(256) as u8]),
            3 => (1, vec![byte.wrapping_add(self.pick(&[1, 2, 3, 254, 255]))]),
            4 => (4, self.pick(&INTEGERS).to_le_bytes().into()),
            5 => (length, Vec::new()),
            6 => (input.len(), Vec::new()),
            7 => (0, donor.iter().skip(self.below(donor.len() + 1)).take(length).copied().collect()),
            8 => (0, input[at..input.len().min(at + length)].repeat(self.pick(&[1, 2, 70]))),
            9 => (0, self.pick(TOKENS).into()),
            _ => (word, self.pick(TOKENS).into()),
        };
        input.splice(at..input.len().min(at + removed), inserted);
    }
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}: expected a number, not {text:?}")))
}

/// Passes `samples` and at least `count` mutants to `accepts`, which parses its input and asserts properties.
///
/// # Panics
/// If `accepts` panics, rejects a sample, or has the same outcome for all mutants.
pub fn check_bytes(count: usize, samples: &[impl AsRef<[u8]>], accepts: impl Fn(&[u8]) -> bool) {
    let mut mutator = Random::seeded();
    let seed = mutator.0;
    let run = |input: &[u8]| {
        catch_unwind(AssertUnwindSafe(|| accepts(input)))
            .unwrap_or_else(|_| panic!("PROA_SEED={seed} fails on b\"{}\"", input.escape_ascii()))
    };
    let samples: Vec<&[u8]> = samples.iter().map(AsRef::as_ref).collect();
    for sample in &samples {
        assert!(run(sample), "the sample b\"{}\" is rejected", sample.escape_ascii());
    }
    let deadline = Instant::now() + Duration::from_secs(variable("PROA_MUTATION_S").unwrap_or(0));
    let (mut total, mut accepted) = (0, 0);
    while total < count || Instant::now() < deadline {
        let (mut input, donor) = (mutator.pick(&samples).to_vec(), mutator.pick(&samples));
        for _ in 0..mutator.pick(&[1, 1, 2, 4]) {
            mutator.edit(&mut input, donor);
        }
        if !samples.contains(&input.as_slice()) {
            total += 1;
            accepted += usize::from(run(&input));
        }
    }
    println!("{accepted} of {total} mutants were accepted");
    assert!((1..total).contains(&accepted), "PROA_SEED={seed}: all mutants have the same outcome");
}

/// Like [`check_bytes`], for a parser of text. Invalid UTF-8 becomes U+FFFD.
pub fn check_text(count: usize, samples: &[impl AsRef<[u8]>], accepts: impl Fn(&str) -> bool) {
    check_bytes(count, samples, |input| accepts(&String::from_utf8_lossy(input)));
}
