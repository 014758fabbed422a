//! Applies a decided value to a replica's state, and acts on its effects.

use super::{Duties, Here, Log, Replica, Wishes};
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::letter::Party;
use crate::parcel::{Content, Parcel};
use crate::state::Effects;
use crate::table::TABLE;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Replica {
    pub(super) fn apply(&mut self, here: Here<'_>, slot: u64, value: &[u8], wishes: &mut Wishes) {
        if self.repair.is_some() {
            return;
        }
        let agent = here.scope.agent;
        let accepts_replay = slot < self.recovered_end
            && agent
                .kind
                .supervisor
                .is_some_and(|supervisor| supervisor.accepts_replay(&agent.name));
        let mut effects = Effects {
            is_replayable: matches!(self.log, Log::Decided(_)),
            accepts_replay,
            observed: (here.observes && *here.scope.agent.name != *TABLE).then(Vec::new),
            server: here.server,
            answers: core::mem::take(&mut wishes.answers),
            ..Effects::default()
        };
        self.size += value.len() as u64;
        let (kind, had_begun) = (
            Arc::clone(&self.state.settings.kind),
            self.state.has_begun(),
        );
        let is_unaudited = self.state.format == Format::V0;
        let log = self.state.audit.log;
        let applied = self.state.apply(here.scope, slot, value, &mut effects);
        if self.state.audit.log != log && self.proposals.is_overtaken_by(self.state.audit.log) {
            // Senders repeat what the skipped values contained.
            self.proposals.reset();
            self.duties = Duties::default();
        }
        match applied {
            Ok(true) => self.proposals.follow_log(here.now, self.state.now),
            Ok(false) => {}
            Err(reason) => self.stop(here, slot, reason, wishes),
        }
        if effects.ran_user_code {
            self.compare_states(here, slot, &effects, wishes);
        }
        if effects.ran_user_code || is_unaudited {
            self.user_code_end = slot + 1;
        }
        // A replay would need the old type, or have no checksums to go by.
        let is_upgraded = kind != self.state.settings.kind
            || is_unaudited && self.state.format > Format::V0 && !agent.kind.is_built_in;
        if self.is_stored && (accepts_replay || had_begun && is_upgraded) {
            self.checkpoint_due = slot + 1;
        }
        if let Some(warning) = effects.warning {
            here.warn(warning, wishes);
        }
        wishes.answers = effects.answers;
        for observed in effects.observed.into_iter().flatten() {
            wishes.events.push(AgentsEvent::Handled {
                agent: Arc::clone(&here.scope.agent.name),
                shard: here.scope.shard,
                observed,
            });
        }
        for conflict in effects.conflicts {
            here.warn(conflict, wishes);
        }
        if effects.resumed {
            self.proposals.forget_all();
        }
        if effects.unreadable {
            let agent = Arc::clone(&here.scope.agent.name);
            wishes.events.push(AgentsEvent::Unreadable { agent });
        }
        if effects.panicked {
            let agent = Arc::clone(&here.scope.agent.name);
            wishes.events.push(AgentsEvent::Panicked { agent });
        }
        if self.leads() {
            for stream in effects.took {
                self.confirm(here, stream, wishes);
            }
            self.touched.extend(effects.touched);
            for bucket in effects.taken {
                self.adopt(here, bucket, wishes);
            }
            for (giver, moved, arrived) in effects.arrived {
                let (to, content) = (Party::Group(giver), Content::Arrived(moved, arrived));
                wishes.parcels.push(Parcel { to, content });
            }
        }
    }
}
