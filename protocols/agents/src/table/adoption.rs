//! Changes the table so that agents have the ids that they have in a backup. An id depends on when
//! the agent was added, and states and messages contain it in addresses, where a restore could not
//! rewrite it.

use super::{Table, TableEntry};
use crate::backup_format::Manifest;

impl Table {
    /// Returns the next version of a table without a running reconfiguration. In that version the
    /// backup's agents have their saved ids. Returns `None` if nothing must change. An agent whose
    /// id changes gets new, empty replica groups.
    pub(crate) fn adopt_ids(&self, backup: &Manifest) -> Option<Self> {
        let mut next = self.clone();
        let version = self.version + 1;
        next.removed.extend(&backup.removed);
        for agent in &mut next.agents {
            let saved = backup
                .agents
                .iter()
                .find(|saved| saved.name == agent.spec.name);
            if let Some(saved) = saved.filter(|saved| saved.id != agent.id) {
                next.removed.insert(agent.id);
                *agent = TableEntry {
                    id: saved.id,
                    ..TableEntry::new(&agent.spec, &self.zones, version)
                };
                for group in &mut agent.groups {
                    group.is_spare = false;
                    group.must_begin = false;
                }
            }
            next.removed.remove(&agent.id);
        }
        if next == *self {
            return None;
        }
        next.version = version;
        next.settled = version;
        // Routes contain ids, so every group must log its settings again.
        for group in next.agents.iter_mut().flat_map(|agent| &mut agent.groups) {
            group.version = version;
        }
        Some(next)
    }
}
