//! Finds the events, pending work and dead letters that an import would lose. It can't carry any,
//! but it leaves alone those that the grid has, so only the others are lost.

use super::lines::Line;
use super::losses::{list_stored, place};
use super::sorter::Sorter;
use super::{Input, MAX_DESCRIBED, unsortable};
use crate::commands::client_options::ClientOptions;
use crate::commands::entity::counted;
use crate::commands::entity::export::for_each_line;
use crate::people::escape::escape_untrusted;
use chatroom_agents::backup::saved::Entry;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_error;
use std::collections::BTreeMap;
use std::{fmt, io};

/// The number of lines of each kind.
#[derive(Clone, Default)]
pub(super) struct Kinds(BTreeMap<String, u64>);

impl Kinds {
    pub(super) fn add(&mut self, kind: &str) {
        *self.0.entry(kind.into()).or_default() += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn sum(&self) -> u64 {
        self.0.values().sum()
    }
}

impl fmt::Display for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = self.0.iter();
        let kinds = kinds.map(|(kind, count)| format!("{kind} ({})", counted(*count, "line")));
        f.write_str(&kinds.collect::<Vec<_>>().join(", "))
    }
}

impl Input {
    /// Fails if work would be lost. Returns what an old export loses all the same.
    pub(super) fn check_pending(&mut self, options: &ClientOptions) -> Result<Kinds, Failure> {
        if self.others.is_empty() {
            return Ok(Kinds::default());
        }
        let mut stored = list_stored(options, push_identities)?;
        let (lost, has_data) = self.describe_lost(&mut stored).map_err(unsortable)?;
        if lost.is_empty() {
            return Ok(lost);
        }
        // Stored exports of 0.1.6 must load without an option, unless that would part a state or
        // items from their pending work.
        if self.end.as_ref().is_some_and(|end| end.is_old) && !has_data {
            let warning = format!(
                "warning: the import leaves these out: {lost}. Start that work again, or restore a backup instead\n"
            );
            print_error(warning.as_bytes());
            return Ok(lost);
        }
        Err(Failure::denied(
            format!("nothing was imported, since these would be lost: {lost}"),
            "--drop-pending imports the states and items without them; a backup restores everything",
        ))
    }

    /// Names the first lines that are not stored. Returns the kinds of all of them, and whether the
    /// input has a state or an item for the key of any.
    fn describe_lost(&mut self, stored: &mut Sorter) -> io::Result<(Kinds, bool)> {
        let mut lost = Kinds::default();
        let mut has_data = false;
        let mut stored = stored.sorted()?.peekable();
        let mut rows = self.rows.sorted()?.peekable();
        for identity in self.pending.sorted()? {
            let identity = identity?;
            // An error is taken too, so that it is reported.
            let mut is_stored = false;
            while !is_stored
                && let Some(next) =
                    stored.next_if(|next| !matches!(next, Ok(next) if *next > identity))
            {
                is_stored = next? == identity;
            }
            if is_stored {
                continue;
            }
            let [entity_type, key, kind, handler] = place(&identity);
            let order = |row: &str| place(row)[..2].cmp(&[entity_type, key]);
            while let Some(row) = rows.next_if(|row| !matches!(row, Ok(row) if order(row).is_gt()))
            {
                has_data |= order(&row?).is_eq();
            }
            lost.add(kind);
            if lost.sum() <= MAX_DESCRIBED {
                let line = format!("not in the grid: {entity_type} {key}: {kind} {handler}");
                print_error(format!("{}\n", escape_untrusted(line.trim_end())).as_bytes());
            }
        }
        Ok((lost, has_data))
    }
}

fn push_identities(
    identities: &mut Sorter,
    entity_type: &str,
    key: &str,
    entry: Entry<'_>,
) -> io::Result<()> {
    if matches!(entry, Entry::State(_) | Entry::Item { .. }) {
        return Ok(());
    }
    for_each_line(entity_type, key, entry, |line| {
        if let Ok(Line::Other { identity, .. }) = Line::parse(line.as_bytes(), 0) {
            identities.push(identity)?;
        }
        Ok(())
    })
}
