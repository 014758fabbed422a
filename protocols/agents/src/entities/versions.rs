//! Keeps `find` from judging a state by the fields of another version.
//!
//! An index has what is stored, and code sees what its `upgrade` makes of that. So a search waits
//! until no state is older than the code, which the index of the version tells. That includes a
//! state whose [upgrade](super::upgrades) fails, since nothing tells whether it would match.

use super::collation::sort_key;
use super::indexes::{Definition, read_entry};
use super::search::still_building;
use super::{Entities, json};
use alloc::format;
use alloc::string::ToString;
use chatroom_entity_protocol::descriptions::VERSION_FIELD;
use chatroom_entity_protocol::read::Direction;
use chatroom_entity_protocol::{Code, Failure};

impl Entities {
    /// Fails unless the `searched` indexes are right about all states.
    /// `versions` is the index of the version. The asking server has code of the version `deployed`,
    /// of which this bucket may not know yet.
    pub(super) fn check_versions(
        &self,
        searched: &[&Definition],
        versions: Option<&Definition>,
        deployed: u64,
    ) -> Result<(), Failure> {
        if searched.is_empty() || self.count_keys() == 0 {
            return Ok(());
        }
        let declared = searched.iter().map(|index| index.version());
        let version = declared.fold(deployed, u64::max);
        match versions.filter(|index| index.is_built()) {
            Some(versions) => {
                // Without a description, nothing tells which states are newer than the code.
                if versions.description.is_some() {
                    self.check_newest(searched, versions)?;
                }
                self.check_older(versions, version)
            }
            None if version > 1 => Err(still_building(VERSION_FIELD)),
            None => Ok(()),
        }
    }

    /// Returns whether the index of the version lists a state below `version` whose upgrade has not
    /// failed.
    pub(crate) fn awaits_upgrade(&self, version: u64) -> bool {
        self.definitions()
            .find(|index| index.field == VERSION_FIELD && index.is_built())
            .is_some_and(|versions| {
                self.older_keys(&versions, version)
                    .any(|key| !self.has_failed_upgrade(key))
            })
    }

    /// Returns the keys of the states below `version`.
    fn older_keys(&self, versions: &Definition, version: u64) -> impl Iterator<Item = &str> {
        let ranks = self.records.rank(&versions.prefix())..self.rank_of(versions, version);
        let entries = self.records.ranked(ranks, Direction::Ascending);
        entries.map(|entry| read_entry(entry).1)
    }

    fn check_older(&self, versions: &Definition, version: u64) -> Result<(), Failure> {
        let Some(key) = self.older_keys(versions, version).next() else {
            return Ok(());
        };
        // The gateway passes the reason on, so it names no key.
        let reason = if self.has_failed_upgrade(key) {
            format!(
                "a state can't be upgraded to version {version}, so the answer could lack keys: expected code that reads the states which `chatroom entity keys --stuck` lists"
            )
        } else {
            format!("states are still being upgraded to version {version}")
        };
        Err(Failure::new(Code::Unavailable, reason))
    }

    /// Fails if a later version has dropped a field, whose index then lists all states of that
    /// version under its default. Workers store every field, so one such state tells.
    fn check_newest(&self, searched: &[&Definition], versions: &Definition) -> Result<(), Failure> {
        let end = self.rank_of(versions, u64::MAX);
        for index in searched {
            let field = &index.field;
            let version = index.version();
            let newer = self.rank_of(versions, version.saturating_add(1))..end;
            if let Some(newest) = self.records.ranked(newer, Direction::Descending).next()
                && json::member(self.state(read_entry(newest).1), field).is_none()
            {
                let reason = format!(
                    "{field:?} is a field of version {version}, and states of a later version lack it: expected code that reads those, and one of its fields"
                );
                return Err(Failure::new(Code::Unavailable, reason));
            }
        }
        Ok(())
    }

    /// Returns whether `index` is that of the version, and lists a state above `version`. After a
    /// rollback no code declares it, but searches still need it to notice such states.
    pub(crate) fn shows_newer_states(&self, index: &Definition, version: u64) -> bool {
        index.field == VERSION_FIELD
            && self.rank_of(index, version.saturating_add(1)) < self.rank_of(index, u64::MAX)
    }

    /// Returns the rank at which the entries of a version begin.
    fn rank_of(&self, versions: &Definition, version: u64) -> usize {
        let key = sort_key(versions.collation, &version.to_string()).expect("it is a number");
        self.records.rank(&[versions.prefix(), key].concat())
    }
}
