//! The layout of a group's state in a snapshot. The agent's own data, which may be large, is left to
//! a [`Writer`] or a [`Reader`], which work in chunks.

use super::backlog::{Backlog, timer_size};
use super::mailbox::Mailboxes;
use super::restoration::Restoration;
use super::{Audit, Bucket, Moves, Reader, Rehash, Scope, Sessions, State, Writer};
use crate::bounds::Bounds;
use crate::codec::{Read, Write};
use crate::keys::BUCKETS;
use crate::log_rules::LogRules;
use crate::settings::{Assignment, Settings};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl State {
    /// Starts a point-in-time snapshot of the state, prefixed with `head`.
    pub(crate) fn writer(&self, head: Vec<u8>) -> Writer {
        let mut writer = Writer::after(head);
        let out = &mut writer.frame;
        for number in [self.now, self.epoch, self.timers_set, self.assigned_at] {
            out.number(number);
        }
        self.settings.write(out);
        self.assignment.write(out);
        self.moves.write(out);
        out.number(self.timers.len() as u64);
        for ((at, order), (bucket, message)) in &self.timers {
            out.number(*at);
            out.number(*order);
            out.number((*bucket).into());
            out.bytes(message);
        }
        out.number(self.buckets.len() as u64);
        for (id, bucket) in &self.buckets {
            writer.frame.number((*id).into());
            bucket.write(&mut writer);
        }
        if self.rules.is_recorded() {
            self.rules.write(&mut writer.frame);
            self.audit.write(&mut writer.frame);
            self.rehash.write(&mut writer.frame);
            writer
                .frame
                .list(&self.bounds, |out, bounds| bounds.write(out));
            self.mailboxes.write(&mut writer.frame);
        }
        if self.rules.has_sessions() {
            self.sessions.write(&mut writer.frame);
            writer
                .frame
                .list(&self.restoration, |out, latest| latest.write(out));
        }
        writer
    }

    /// Reads the start of a snapshot's state, which needs none of the agent's code.
    pub(crate) fn read_header(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            now: from.number()?,
            epoch: from.number()?,
            timers_set: from.number()?,
            assigned_at: from.number()?,
            settings: Arc::new(Settings::read(from)?),
            assignment: Assignment::read(from)?,
            ..Self::default()
        })
    }

    /// Starts to restore a state from `end`, which must extend to the end of the snapshot. The
    /// returned reader restores the agent's own data in chunks.
    pub(crate) fn reader(scope: Scope<'_>, mut end: &[u8]) -> Option<Reader> {
        let from = &mut end;
        let mut agents = VecDeque::new();
        let mut state = Self::read_header(from)?;
        state.moves = Moves::read(from)?;
        for _ in 0..from.number()? {
            let key = (from.number()?, from.number()?);
            let message = (from.small()?, from.bytes()?.to_vec());
            state.timers.insert(key, message);
        }
        for _ in 0..from.number()? {
            let id = from.small().filter(|id| *id < BUCKETS)?;
            let length = from.bytes()?.len();
            agents.push_back((id, length, from.len()));
            let bucket = Bucket::read(scope.directory.kind(&state.settings.kind)?, from)?;
            state.waiting += bucket.waiting();
            state.buckets.insert(id, bucket);
        }
        if !from.is_empty() {
            state.rules = LogRules::read(from)?;
            state.audit = Audit::read(from)?;
            state.rehash = Rehash::read(from)?;
            state.bounds = from.list(Bounds::read)?.pop();
            state.mailboxes = Mailboxes::read(from)?;
        }
        if state.rules.has_sessions() {
            state.sessions = Sessions::read(from)?;
            state.restoration = from.list(Restoration::read)?.pop();
        }
        state.backlog = state.count_backlog();
        from.is_empty().then(|| Reader::new(state, agents))
    }

    /// Computes the backlog's sizes, which snapshots don't store.
    pub(crate) fn count_backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        let held = self
            .audit
            .unconfirmed
            .iter()
            .flat_map(|batch| &batch.outgoing);
        let sent = self.buckets.values().flat_map(Bucket::outbox_entries);
        for (to, outgoing) in sent.chain(held.map(|(_, to, outgoing)| (*to, outgoing))) {
            backlog.add(to, outgoing);
        }
        backlog.timers = self
            .timers
            .values()
            .map(|(_, message)| timer_size(message))
            .sum();
        backlog
    }
}
