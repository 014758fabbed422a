//! Scripts for a running grid of agents and entities. No script may make a server panic or break
//! its contract with the driver.
//!
//! Each line of a script is a step, and its first byte says which:
//! - `0` to `3`: that client sends the rest as one message. Client 3 sends lines, the others frames.
//! - `x`, then a client: it reconnects.
//! - `+`, then a digit: that many half seconds pass.
//! - `-`: the links of the last server break.
//! - `!`, if edits are allowed: a later frame between servers is changed. The step has the fields of
//!   an [`Edit`], a byte each and then the bytes.
//!
//! In a step, `\n` is a newline, and `\$` is the id in the latest reply that had one.

use super::grid::{Edit, Grid};
use chatroom_machine::Duration;

/// These limits keep one run short.
const MAX_STEPS: usize = 64;
const MAX_HALF_SECONDS: u64 = 30;
/// The time after each step.
pub(crate) const MOMENT: Duration = Duration::from_millis(20);

/// Plays a script, and returns whether all servers still run. The clients from the number
/// `first_of_entities` on use the protocol of entities.
pub(crate) fn play(grid: &mut Grid, script: &[u8], first_of_entities: u8, edits: bool) -> bool {
    let connect = |grid: &mut Grid, number: u8| {
        let client = grid.connect(usize::from(number % 2), number != 3);
        if number >= first_of_entities {
            grid.send(client, b"@grid entities");
        }
        client
    };
    let mut clients = [0, 1, 2, 3].map(|number| connect(grid, number));
    let mut id = Vec::new();
    let mut time_left = MAX_HALF_SECONDS;
    for line in script.split(|byte| *byte == b'\n').take(MAX_STEPS) {
        match unescape(line, &id)[..] {
            [number @ b'0'..=b'3', ref message @ ..] => {
                grid.send(clients[usize::from(number % 4)], message);
            }
            [b'x', number, ..] => {
                let client = &mut clients[usize::from(number % 4)];
                grid.disconnect(*client);
                *client = connect(grid, number % 4);
            }
            [b'+', digit, ..] => {
                let count = u64::from(digit % 16).min(time_left);
                time_left -= count;
                grid.run(Duration::from_millis(500 * count));
            }
            [b'-', ..] => grid.break_links(),
            [b'!', skip, offset, inserted, ref bytes @ ..] if edits => {
                grid.edits.push_back(Edit {
                    skip,
                    offset: offset.into(),
                    inserted: inserted.into(),
                    bytes: bytes.into(),
                });
                continue;
            }
            _ => continue,
        }
        grid.run(MOMENT);
        if grid.has_halted() {
            return false;
        }
        for reply in clients.iter().flat_map(|client| grid.take_replies(*client)) {
            id = id_in(&reply).map_or(id, Vec::from);
        }
    }
    for client in clients {
        grid.disconnect(client);
    }
    grid.run(MOMENT);
    !grid.has_halted()
}

/// Returns a number that a script can't guess: the id of a call, session or lease, a token, or the
/// epoch and the ticket of a job.
fn id_in(reply: &[u8]) -> Option<&[u8]> {
    if reply.starts_with(b"task\t") {
        let fields: Vec<_> = reply.split(|byte| *byte == b'\t').collect();
        let start = |field| {
            fields
                .iter()
                .take(field)
                .map(|text| text.len() + 1)
                .sum::<usize>()
        };
        return match fields.get(7) {
            Some(&b"task") => reply.get(start(16)..start(18) - 1),
            _ => fields.get(4).copied(),
        };
    }
    let prefixes = ["session ", "lease ", "token ", "revision "];
    prefixes
        .iter()
        .find_map(|prefix| reply.strip_prefix(prefix.as_bytes()))
}

fn unescape(line: &[u8], id: &[u8]) -> Vec<u8> {
    let mut step = Vec::new();
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            step.push(byte);
            continue;
        }
        match bytes.next() {
            Some(b'n') => step.push(b'\n'),
            Some(b'$') => step.extend(id),
            other => step.extend(other),
        }
    }
    step
}
