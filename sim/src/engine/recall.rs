//! Lets clients send ids that servers chose, which a plan cannot know in advance.
//!
//! If a plan has the line `note recall lease session`, a `say` can contain the placeholder
//! `{lease 2/0}`. It expands to the second word of the last reply beginning with `lease` that
//! client 0 of host 2 received. If there is no such reply yet, nothing is sent.

use crate::names::Client;
use crate::plan::Plan;
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Recall {
    /// The first words of the replies to remember.
    kinds: Vec<String>,
    /// The incomplete last line of each connection, by its number.
    unfinished: BTreeMap<u64, Vec<u8>>,
    /// The value of each placeholder.
    values: BTreeMap<String, String>,
}

impl Recall {
    pub(super) fn new(plan: &Plan) -> Self {
        let note = plan.notes.get("recall").map_or("", String::as_str);
        Self {
            kinds: note.split_whitespace().map(str::to_owned).collect(),
            ..Self::default()
        }
    }

    /// Remembers the ids in bytes that a client received.
    pub(super) fn record(&mut self, client: Client, link: u64, bytes: &[u8]) {
        if self.kinds.is_empty() {
            return;
        }
        let line = self.unfinished.entry(link).or_default();
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(chunk);
            if !line.ends_with(b"\n") {
                break;
            }
            let mut words = str::from_utf8(line).unwrap_or_default().split_whitespace();
            if let (Some(kind), Some(value)) = (words.next(), words.next())
                && self.kinds.iter().any(|wanted| wanted == kind)
            {
                self.values
                    .insert(format!("{kind} {client}"), value.to_owned());
            }
            line.clear();
        }
    }

    /// Replaces all placeholders, or returns `None` if one has no value yet.
    pub(super) fn fill<'a>(&self, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if self.kinds.is_empty() {
            return Some(bytes.into());
        }
        let Ok(mut rest) = str::from_utf8(bytes) else {
            return Some(bytes.into());
        };
        let mut filled = String::new();
        while let Some((before, inside)) = rest.split_once('{')
            && let Some((name, after)) = inside.split_once('}')
        {
            filled.extend([before, self.values.get(name)?]);
            rest = after;
        }
        Some((filled + rest).into_bytes().into())
    }
}
