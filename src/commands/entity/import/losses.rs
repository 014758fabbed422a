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
use std::cmp::Ordering;

impl Input {
    pub(super) fn add_end(&mut self, mut end: End) {
        if let Some(earlier) = &self.end {
            end.is_complete &= earlier.is_complete;
            end.has_format |= earlier.has_format;
            end.lines = end
                .lines
                .zip(earlier.lines)
                .map(|(one, other)| one.saturating_add(other));
        }
        self.end = Some(end);
    }

    /// Fails if the input is not the whole export that its `end` line describes.
    pub(super) fn check_end(&self) -> Result<(), Failure> {
        let Some(end) = &self.end else {
            return Ok(());
        };
        if !end.is_complete {
            return Err(Failure::denied(
                "nothing was imported: the `end` line says that the export lacks some shards",
                "export again while all shards are up, or from another backup; to import only these lines, remove the `end` line",
            ));
        }
        if let Some(expected) = end.lines.filter(|lines| *lines != self.lines) {
            let found = counted(self.lines, "line");
            return Err(Failure::denied(
                format!(
                    "nothing was imported: the input has {found}, but its `end` line counts {expected}"
                ),
                "export it or copy it again; if you have removed or added lines on purpose, remove the `end` line too",
            ));
        }
        Ok(())
    }

    pub(super) fn describe_others(&self) -> String {
        let kinds = self.others.iter();
        let kinds = kinds.map(|(kind, count)| format!("{kind} ({})", counted(*count, "line")));
        kinds.collect::<Vec<_>>().join(", ")
    }

    /// Fails if the input has lines that can't be imported.
    pub(super) fn check_pending(&mut self) -> Result<(), Failure> {
        // Stored exports of 0.1.6 must load without an option, unless that would part a state or
        // items from their pending work.
        let is_old = self.end.as_ref().is_some_and(|end| !end.has_format);
        if self.others.is_empty() || (is_old && !self.has_data_of_an_owner()?) {
            return Ok(());
        }
        Err(Failure::denied(
            format!(
                "nothing was imported, since these would be lost: {}",
                self.describe_others()
            ),
            "--drop-pending imports the states and items without them; a backup restores everything",
        ))
    }

    fn has_data_of_an_owner(&mut self) -> Result<bool, Failure> {
        let mut owners = self.owners.sorted().map_err(unsortable)?;
        let mut owner = owners.next().transpose().map_err(unsortable)?;
        for text in self.rows.sorted().map_err(unsortable)? {
            let text = text.map_err(unsortable)?;
            while let Some(entity) = &owner {
                match place(entity)[..2].cmp(&place(&text)[..2]) {
                    Ordering::Less => owner = owners.next().transpose().map_err(unsortable)?,
                    Ordering::Equal => return Ok(true),
                    Ordering::Greater => break,
                }
            }
        }
        Ok(false)
    }

    /// Fails if an entity of the input has a stored state or item that the input lacks.
    pub(super) fn check_deletions(
        &mut self,
        client: &Entities,
        options: &ClientOptions,
    ) -> Result<(), Failure> {
        if !self.may_delete(client)? {
            return Ok(());
        }
        let mut stored = stored_rows(options)?;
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
                return Err(deletion(&Row::decode(&text)));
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
fn place(text: &str) -> [&str; 4] {
    let row = Row::decode(text);
    [row.entity_type, row.key, row.map, row.item]
}

/// Returns a row without a value for each state and item of the grid.
fn stored_rows(options: &ClientOptions) -> Result<Sorter, Failure> {
    let unusable = |why: &str| {
        Failure::denied(
            escape_untrusted(&format!(
                "can't tell what --overwrite would delete: the grid's backup {why}"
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
            let (map, item) = match entry {
                Entry::State(_) => ("", ""),
                Entry::Item { map, key, .. } => (map, key),
                Entry::Event { .. }
                | Entry::Timer(_)
                | Entry::DeadLetter(_)
                | Entry::Work(_)
                | _ => return Ok(()),
            };
            let pushed = rows.push([entity_type, key, map, item].join("\t"));
            pushed.map_err(|error| format!("can't be sorted in $TMPDIR: {error}"))
        })
    })?;
    listed.map_err(|why: String| unusable(&why))?;
    Ok(rows)
}

fn deletion(row: &Row<'_>) -> Failure {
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
            "nothing was imported: --overwrite would delete {what} of {entity_type} {key}, and the input has no `end` line"
        )),
        r#"export again; or, if the input is complete, add the line {"kind":"end","complete":true}"#,
    )
}
