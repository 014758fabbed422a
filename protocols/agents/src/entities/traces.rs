//! The caller and the trace that a call passes on, its [`Lineage`].
//!
//! A trace is a W3C `traceparent`, `00-TRACE-PARENT-FLAGS`. What a client or a worker has not given
//! is derived from the call's id, so it takes no room and is the same in each attempt.

use crate::codec::{Read, Write};
use crate::keys::{hash, mix};
use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::{Effect, Lineage};
use core::ops::Range;

const LENGTH: usize = 55;
const PARENT: Range<usize> = 36..52;

pub(super) fn is_valid(trace: &str) -> bool {
    let is_hex = |part: &str| {
        part.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |part: &str| part.bytes().any(|byte| byte != b'0');
    trace.len() == LENGTH
        && trace.split('-').map(str::len).eq([2, 32, 16, 2])
        && trace.split('-').all(is_hex)
        && trace.split('-').skip(1).take(2).all(is_id)
        && !trace.starts_with("ff")
}

/// Returns the trace of the call `id`, which has come with the trace `given`.
///
/// In a new trace the parent repeats the end of the trace's id, which tells a worker that no such
/// span exists.
pub(crate) fn trace_of<'a>(id: &str, given: &'a str) -> Cow<'a, str> {
    if is_valid(given) {
        return given.into();
    }
    let hashed = hash(id.as_bytes());
    let [high, low] = [1, 2].map(|half| hex(mix(hashed, half)));
    ["00-", &high, &low, "-", &low, "-01"].concat().into()
}

/// Like `{:016x}`, at a fraction of its cost.
fn hex(number: u64) -> String {
    let digit = |place: u32| b"0123456789abcdef"[(number >> (4 * place)) as usize % 16];
    String::from_utf8((0..16).rev().map(digit).collect()).expect("digits are ASCII")
}

/// Returns the id of the span of the call `id`. `own` is the text of its effect `trace`.
pub(crate) fn span_of(id: &str, own: Option<&str>) -> String {
    match own.filter(|own| is_valid(own)) {
        Some(own) => own[PARENT].into(),
        None => hex(mix(hash(id.as_bytes()), 0)),
    }
}

/// Returns the trace that the call `id` passes on with these effects.
pub(super) fn passed_on(id: &str, given: &str, effects: &[Effect<'_>]) -> String {
    for effect in effects {
        if let Effect::Trace(own) = *effect
            && is_valid(own)
        {
            return own.into();
        }
    }
    let mut trace = trace_of(id, given).into_owned();
    trace.replace_range(PARENT, &span_of(id, None));
    trace
}

pub(super) fn write_lineage(out: &mut Vec<u8>, lineage: Lineage<'_>) {
    out.bytes(lineage.caller.as_bytes());
    out.bytes(lineage.trace.as_bytes());
}

pub(super) fn read_lineage<'a>(from: &mut &'a [u8]) -> Option<Lineage<'a>> {
    Some(Lineage {
        caller: from.text()?,
        trace: from.text()?,
    })
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn hex_agrees_with_the_formatter(number: u64, shift in 0..64_u32) {
        assert_eq!(hex(number >> shift), alloc::format!("{:016x}", number >> shift));
    }
}
