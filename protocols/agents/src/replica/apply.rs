//! Applies a decided value to a replica's state, and acts on its effects.

use super::{Log, Outputs, Reconfiguration, Replica, ReplicaEnv};
use crate::envelope::{Content, Envelope};
use crate::event::AgentsEvent;
use crate::message::Endpoint;
use crate::state::Effects;
use crate::table::TABLE;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Replica {
    pub(super) fn apply(
        &mut self,
        env: ReplicaEnv<'_>,
        slot: u64,
        value: &[u8],
        outputs: &mut Outputs,
    ) {
        if self.repair.is_some() {
            return;
        }
        let agent = env.scope.agent;
        let accepts_replay = slot < self.recovered_end
            && agent
                .kind
                .supervisor
                .is_some_and(|supervisor| supervisor.accepts_replay(&agent.name));
        let mut effects = Effects {
            is_replayable: matches!(self.log, Log::Decided(_)),
            accepts_replay,
            observed: (env.observes && *env.scope.agent.name != *TABLE).then(Vec::new),
            server: env.server,
            answers: core::mem::take(&mut outputs.answers),
            ..Effects::default()
        };
        self.size += value.len() as u64;
        let kind = Arc::clone(&self.state.settings.kind);
        let had_begun = self.state.has_begun();
        let is_unaudited = !self.state.rules.has_audits();
        let log = self.state.audit.log;
        let applied = self.state.apply(env.scope, slot, value, &mut effects);
        if self.state.audit.log != log && self.proposals.is_overtaken_by(self.state.audit.log) {
            // Senders repeat what the skipped values contained.
            self.proposals.reset();
            self.reconfiguration = Reconfiguration::default();
        }
        self.proposals.review_linger(&self.state);
        self.uncounted_messages += effects.turns;
        match applied {
            Ok(true) => self.proposals.follow_log(env.now, self.state.now),
            Ok(false) => {}
            Err(reason) => self.stop(env, slot, reason, outputs),
        }
        self.garbage.append(&mut effects.garbage);
        if effects.ran_user_code {
            self.compare_states(env, slot, &effects, outputs);
        }
        if effects.ran_user_code || is_unaudited {
            self.user_code_end = slot + 1;
        }
        // Checkpoint after an upgrade: a replay would need the old type, or have no checksums to
        // verify.
        let is_upgraded = kind != self.state.settings.kind
            || is_unaudited && self.state.rules.has_audits() && !agent.kind.is_built_in;
        if self.is_stored && (accepts_replay || had_begun && is_upgraded) {
            self.checkpoint_due = slot + 1;
        }
        if let Some(warning) = effects.warning {
            env.warn(warning, outputs);
        }
        outputs.answers = effects.answers;
        for observed in effects.observed.into_iter().flatten() {
            outputs.events.push(AgentsEvent::Handled {
                agent: Arc::clone(&env.scope.agent.name),
                shard: env.scope.shard,
                observed,
            });
        }
        for conflict in effects.conflicts {
            env.warn(conflict, outputs);
        }
        if effects.resumed {
            self.proposals.forget_all();
        }
        if effects.unreadable {
            let agent = Arc::clone(&env.scope.agent.name);
            outputs.events.push(AgentsEvent::Unreadable { agent });
        }
        if effects.panicked {
            let agent = Arc::clone(&env.scope.agent.name);
            outputs.events.push(AgentsEvent::Panicked { agent });
        }
        if self.leads() {
            for stream in effects.acks {
                self.send_ack(env, stream, outputs);
            }
            self.touched.extend(effects.touched);
            for bucket in effects.acquired {
                self.adopt(env, bucket, outputs);
            }
            for (source, moved, arrived) in effects.arrived {
                let to = Endpoint::Group(source);
                let content = Content::ChunkAck { moved, arrived };
                outputs.envelopes.push(Envelope { to, content });
            }
        }
    }
}
