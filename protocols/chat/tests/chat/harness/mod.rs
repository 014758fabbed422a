//! What the tests share: a driver for one server, and helpers for times and bytes.
#![allow(dead_code, unreachable_pub, missing_docs)]

pub mod solo;

use chatroom_machine::{Duration, Instant};

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn us(us: u64) -> Duration {
    Duration::from_micros(us)
}

pub fn at_ms(ms: u64) -> Instant {
    Instant::from_micros(ms * 1000)
}

/// Splits `bytes` at `cuts`, each taken modulo `bytes.len() + 1`.
pub fn cut<'a>(bytes: &'a [u8], cuts: &[usize]) -> Vec<&'a [u8]> {
    let mut cuts: Vec<usize> = cuts.iter().map(|c| c % (bytes.len() + 1)).collect();
    cuts.sort_unstable();
    let mut chunks = vec![];
    let mut from = 0;
    for cut in cuts {
        chunks.push(&bytes[from..cut]);
        from = cut;
    }
    chunks.push(&bytes[from..]);
    chunks
}
