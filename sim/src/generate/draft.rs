//! Stores the input for a trial run in a note of the plan. This is necessary because the generator
//! knows the workload but not the servers, while the subject has the servers but sees only the
//! plan.

use super::faults::Kind;
use crate::plan::{MAX_NOTE, MAX_NOTES, Plan};
use crate::random::Choice;

/// The note's words are the plan's fingerprint, the kinds, and one for each request.
pub(super) const NOTE: &str = "trial-run";

/// What a trial run may add to a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Draft {
    pub(super) kinds: Vec<Kind>,
    /// Requests, each with the number of the client that may send it.
    pub(super) requests: Vec<(u8, Vec<u8>)>,
}

impl Draft {
    /// Writes the note, with as many requests as fit.
    pub(super) fn attach(&self, plan: &mut Plan) {
        let mut note = fingerprint(plan);
        push_word(&mut note, self.kinds.iter().map(|&kind| kind as u8));
        for (number, bytes) in &self.requests {
            if !bytes.is_empty() && NOTE.len() + note.len() + 2 * bytes.len() + 4 <= MAX_NOTE {
                push_word(&mut note, [*number].iter().chain(bytes).copied());
            }
        }
        if plan.notes.len() < MAX_NOTES {
            plan.notes.insert(NOTE.to_owned(), note);
        }
    }

    /// Removes the note. Returns `None` if the plan was edited: whoever took faults out of it, or
    /// rewrote its requests, does not want more of the original ones.
    pub(super) fn take(plan: &mut Plan) -> Option<Self> {
        let note = plan.notes.remove(NOTE)?;
        let mut words = note.split(' ');
        if words.next()? != fingerprint(plan) {
            return None;
        }
        let kind = |index: u8| Kind::ALL.get(usize::from(index)).copied();
        let request = |word| {
            let bytes = parse_word(word)?;
            let (number, request) = bytes.split_first()?;
            Some((*number, request.to_vec()))
        };
        let kinds = parse_word(words.next()?)?.into_iter().map(kind);
        Some(Self {
            kinds: kinds.collect::<Option<_>>()?,
            requests: words.map(request).collect::<Option<_>>()?,
        })
    }
}

fn fingerprint(plan: &Plan) -> String {
    let mut hash = Choice::seed(plan.phases.heal.as_micros()).at(plan.hosts.into());
    for event in &plan.events {
        hash = hash.at(event.at.as_micros()).on(&event.change.to_string());
    }
    hash.bits().to_string()
}

fn push_word(note: &mut String, bytes: impl Iterator<Item = u8>) {
    note.push_str(" x");
    let digits = bytes.flat_map(|byte| [byte >> 4, byte & 15]);
    note.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
}

fn parse_word(word: &str) -> Option<Vec<u8>> {
    let digits = word.strip_prefix('x')?;
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}
