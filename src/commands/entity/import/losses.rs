//! Refuses an import that would lose data, before anything has changed.

use super::lines::{End, Row};
use super::sorter::Sorter;
use super::{Input, Progress, request_failure, unsortable};
use crate::commands::backup::EntityBackup;
use crate::commands::client_options::ClientOptions;
use crate::commands::entity::counted;
use crate::people::escape::escape_untrusted;
use chatroom_agents::backup::saved::{Entry, SavedEntities};
use chatroom_client::entities::Entities;
use chatroom_host::failure::Failure;
use std::io;

impl Input {
    pub(super) fn add_end(&mut self, mut end: End) {
        if let Some(earlier) = &self.end {
            end.is_complete &= earlier.is_complete;
            end.is_old &= earlier.is_old;
            end.lines = end
                .lines
                .zip(earlier.lines)
                .map(|(one, other)| one.saturating_add(other));
        }
        self.end = Some(end);
    }

    /// Returns why the input may lack lines, unless it is known to be complete. `grep` may have
    /// removed them on purpose. Fails if the export itself has left something out.
    pub(super) fn doubt(&self) -> Result<Option<String>, Failure> {
        let Some(end) = &self.end else {
            return Ok(Some("the input has no `end` line".into()));
        };
        if !end.is_complete {
            return Err(Failure::denied(
                "nothing was imported: the `end` line says that the export lacks some shards",
                "export again while all shards are up, or from another backup; to import only these lines, remove the `end` line",
            ));
        }
        let found = counted(self.lines, "line");
        let expected = end.lines.filter(|lines| *lines != self.lines);
        Ok(expected
            .map(|lines| format!("the input has {found}, but its `end` line counts {lines}")))
    }

    /// Fails if an entity of the input has a stored state or item that the input lacks. `doubt` says
    /// why that may be an accident.
    pub(super) fn check_deletions(
        &mut self,
        client: &Entities,
        options: &ClientOptions,
        doubt: &str,
    ) -> Result<(), Failure> {
        if !self.may_delete(client)? {
            return Ok(());
        }
        let mut stored = list_stored(options, push_place)?;
        let mut rows = self.rows.sorted().map_err(unsortable)?;
        let mut before = String::new();
        let mut next = rows.next().transpose().map_err(unsortable)?;
        for text in stored.sorted().map_err(unsortable)? {
            let text = text.map_err(unsortable)?;
            let wanted = place(&text);
            while let Some(row) = next.take_if(|row| place(row) < wanted) {
                before = row;
                next = rows.next().transpose().map_err(unsortable)?;
            }
            let after = place(next.as_deref().unwrap_or_default());
            let is_imported = wanted[..2] == after[..2] || wanted[..2] == place(&before)[..2];
            if is_imported && wanted != after {
                return Err(deletion(&Row::decode(&text), doubt));
            }
        }
        Ok(())
    }

    /// Returns whether an entity has stored items, or a state that the input lacks. Only a backup
    /// lists items, so this spares one where it can.
    fn may_delete(&mut self, client: &Entities) -> Result<bool, Failure> {
        let mut progress = Progress::new();
        let mut previous = String::new();
        for text in self.rows.sorted().map_err(unsortable)? {
            let text = text.map_err(unsortable)?;
            let row = Row::decode(&text);
            if !row.has_entity_of(&Row::decode(&previous)) {
                let name = format!("{} {}", row.entity_type, row.key);
                let summary = client.show(row.entity_type, row.key);
                let summary = summary.map_err(|error| request_failure(&name, &error))?;
                if !summary.maps.is_empty() || (summary.state.is_some() && !row.is_state()) {
                    return Ok(true);
                }
                progress.report(|| {
                    escape_untrusted(&format!("compared the keys up to {name}")).to_string()
                });
            }
            previous = text;
        }
        Ok(false)
    }
}

/// Returns the fields by which encoded rows are sorted. The first two name the entity.
pub(super) fn place(text: &str) -> [&str; 4] {
    let row = Row::decode(text);
    [row.entity_type, row.key, row.map, row.item]
}

/// Adds a row without a value, if the entry is a state or an item.
fn push_place(rows: &mut Sorter, entity_type: &str, key: &str, entry: Entry<'_>) -> io::Result<()> {
    let (map, item) = match entry {
        Entry::State(_) => ("", ""),
        Entry::Item { map, key, .. } => (map, key),
        Entry::Event { .. } | Entry::Timer(_) | Entry::DeadLetter(_) | Entry::Work(_) | _ => {
            return Ok(());
        }
    };
    rows.push([entity_type, key, map, item].join("\t"))
}

/// Returns the rows that `push` adds for the entries of a fresh backup of the grid.
pub(super) fn list_stored(
    options: &ClientOptions,
    push: fn(&mut Sorter, &str, &str, Entry<'_>) -> io::Result<()>,
) -> Result<Sorter, Failure> {
    let unusable = |why: &str| {
        Failure::denied(
            escape_untrusted(&format!(
                "can't tell what the import would lose: the grid's backup {why}"
            )),
            "`chatroom status` shows which servers are up",
        )
    };
    let mut backup = EntityBackup::take(options)?;
    if backup.manifest.has_gaps {
        return Err(unusable("lacks shards of which no replica was up"));
    }
    let mut rows = Sorter::default();
    let listed = backup.read(|manifest, parts| {
        SavedEntities::export(manifest, parts, |entity_type, key, entry| {
            let pushed = push(&mut rows, entity_type, key, entry);
            pushed.map_err(|error| format!("can't be sorted in $TMPDIR: {error}"))
        })
    })?;
    listed.map_err(|why: String| unusable(&why))?;
    Ok(rows)
}

fn deletion(row: &Row<'_>, doubt: &str) -> Failure {
    let Row {
        entity_type,
        key,
        map,
        item,
        ..
    } = row;
    let what = if row.is_state() {
        "the state".into()
    } else {
        format!("the item {item:?} in {map}")
    };
    Failure::denied(
        escape_untrusted(&format!(
            "nothing was imported: --overwrite would delete {what} of {entity_type} {key}, and {doubt}"
        )),
        r#"export again; or, if the input is complete, make {"kind":"end","complete":true} its only `end` line"#,
    )
}
