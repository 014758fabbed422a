//! Encodes a message or record as a keyword and space-separated fields. `core::fmt` is several
//! times slower, which would add to the latency of every command.

use crate::value::OVERHEAD;
use alloc::vec::Vec;
use chatroom_store::replica::numbers::push_number;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Field<'a> {
    Number(u64),
    Ballot(chatroom_consensus::Ballot),
    Bytes(&'a [u8]),
}

/// Encodes a line, with one allocation unless a field before the last one is long.
pub(crate) fn line(word: &str, fields: &[Field<'_>]) -> Vec<u8> {
    let body = match fields.last() {
        Some(Field::Bytes(bytes)) => bytes.len(),
        Some(Field::Number(_) | Field::Ballot(_)) | None => 0,
    };
    let mut out = Vec::with_capacity(OVERHEAD + body);
    out.extend_from_slice(word.as_bytes());
    out.push(b' ');
    for field in fields {
        match *field {
            Field::Number(number) => push_number(&mut out, number),
            Field::Ballot(ballot) => {
                push_number(&mut out, ballot.round);
                out.pop();
                out.push(b'.');
                push_number(&mut out, ballot.server.into());
            }
            Field::Bytes(bytes) => {
                out.extend_from_slice(bytes);
                out.push(b' ');
            }
        }
    }
    out.pop();
    out
}
