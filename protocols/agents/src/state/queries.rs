//! Reads a replica group's state outside the log.
//!
//! A user-defined agent's `Agent::changes` may classify a message as a read although handling it
//! needs the log: the handler sends, sets a timer, changes the state, or replies with something
//! that only a log entry fixes, such as the time. Such a message is declined here, and its server
//! submits it to the log.

use super::audit::Checksum;
use super::{Bucket, Scope, State, bucket_address};
use crate::agent::{Address, Origin, Output, Turn};
use crate::agent_type::{AgentType, AnyAgent, Outcome};
use crate::epoch::first_id;
use crate::query::{Observation, QueryResult, ReadReply};
use crate::types::Store;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use chatroom_store::replica::StateMachine;
use chatroom_store::{KeyValue, Scan, ScanPage};
use core::any::Any;
use core::hash::Hasher;

/// How many different commands are tried on a copy of the state. An agent type with more has no
/// fixed set of commands, so further ones count as reads only if all the tried ones were.
const MAX_TRIALS: usize = 64;
/// How many bytes of a message's first word name its command.
const MAX_NAME: usize = 32;

/// Whether each command left the state unchanged when it was first tried, on a copy. Copying the
/// state for every read would cost more than the log does.
#[derive(Debug, Default)]
pub(crate) struct Trials {
    kind: &'static str,
    is_pure: BTreeMap<Vec<u8>, bool>,
}

impl Trials {
    fn is_pure(
        &mut self,
        kind: &'static str,
        message: &[u8],
        trial: impl FnOnce() -> bool,
    ) -> bool {
        if core::mem::replace(&mut self.kind, kind) != kind {
            self.is_pure.clear();
        }
        let name = &message[..message
            .iter()
            .take(MAX_NAME)
            .take_while(|byte| **byte != b' ')
            .count()];
        match self.is_pure.get(name) {
            Some(is_pure) => *is_pure,
            None if self.is_pure.len() == MAX_TRIALS => {
                self.is_pure.values().all(|is_pure| *is_pure)
            }
            None => *self.is_pure.entry(name.into()).or_insert(trial()),
        }
    }
}

fn checksum(agent: &dyn AnyAgent) -> u64 {
    let mut hasher = Checksum(0);
    agent.hash_state(&mut hasher);
    hasher.finish()
}

/// Joins the replies to `sender` among a handler's outputs. Returns `None` if there is no such
/// reply, or if there is any other output.
fn only_reply(outputs: Vec<Output>, sender: &Address) -> Option<Vec<u8>> {
    let mut lines = outputs.into_iter().map(|output| match output {
        Output::Answer(to, text) if to == *sender => Some(text),
        Output::Answer(..) | Output::Send(..) | Output::Wake(..) => None,
    });
    let mut reply = lines.next()??;
    for line in lines {
        reply.push(b'\n');
        reply.extend(line?);
    }
    Some(reply)
}

impl State {
    pub(crate) fn takes_queries(&self) -> bool {
        self.has_begun()
            && self.rules.are_latest()
            && !self.rehash.is_migrating()
            && !self.is_restoring()
    }

    /// Runs a read-only message, or returns `None` if it needs the log. `leader_time` is the
    /// timestamp that the leader would have given the message in the log.
    pub(crate) fn query(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        message: &[u8],
        leader_time: u64,
        trials: &mut Trials,
    ) -> Option<ReadReply> {
        let kind = self.kind(scope);
        let name = &*scope.agent.name;
        let is_timer_due =
            !kind.is_built_in && self.next_timer().is_some_and(|at| at <= leader_time);
        if !self.holds(scope, id)
            || self.assignment.version != scope.group.version
            || is_timer_due
            || !kind.is_read(name, message)
        {
            return None;
        }
        // All replicas must create a bucket at the same log position, so an unused one is not kept.
        let mut unused = None;
        let bucket = match self.buckets.get_mut(&id) {
            Some(bucket) => bucket,
            None => unused.insert(scope.call("default", || Bucket::new(kind, self.epoch))?),
        };
        let epoch = bucket.epoch;
        let index = bucket.handled;
        let offset = bucket.offset;
        let bucket_time = |log_time: u64| Duration::from_micros(log_time.wrapping_add(offset));
        let now = bucket_time(self.now);
        let reply = |text| ReadReply {
            text,
            epoch,
            version: self.assignment.version,
            index,
            now,
        };
        if let Some(store) = bucket.agent_as::<Store>() {
            return store.query(message).map(reply);
        }
        let run = |agent: &mut dyn AnyAgent, index, now| {
            let sender = &Address::new(Origin::Client {
                server: 0,
                incarnation: 0,
                request: index,
            });
            let mut outputs = Vec::new();
            let mut turn = Turn {
                rules: self.rules,
                address: bucket_address(scope, id),
                epoch,
                index,
                now,
                used_by_others: 0,
                buckets: 1,
                port: "",
                sender,
                attributes: &self.settings.attributes,
                routes: &self.settings.routes,
                outputs: &mut outputs,
                declared: None,
                warning: None,
            };
            (kind.handle(name, agent, &mut turn, message) == Outcome::Done)
                .then(|| only_reply(outputs, sender))?
        };
        let trial = || {
            let mut copy = scope.call("clone", || bucket.agent.duplicate())?;
            let copy = Arc::get_mut(&mut copy)?;
            let before = scope.call("hash", || checksum(copy))?;
            run(copy, index, now);
            scope.call("hash", || checksum(copy) == before)
        };
        if !trials.is_pure(kind.name, message, || trial() == Some(true)) {
            return None;
        }
        bucket.unshare(scope).ok()?;
        let text = run(bucket.agent_mut(), index, now)?;
        // The leader's clock is not committed, and its successor's may be behind it. So the reply
        // stands only if it is the same at both times, and for another sender and turn id.
        let later = run(
            bucket.agent_mut(),
            index + 1,
            bucket_time(leader_time.max(self.now)),
        )?;
        (text == later).then(|| reply(text))
    }

    /// Returns the state of an unsharded key-value store, unless it has never had a message.
    pub(crate) fn watched_store(&mut self) -> Option<&KeyValue> {
        if self.is_restoring() {
            return None;
        }
        let bucket = self.buckets.get_mut(&0)?;
        let first_id = first_id(bucket.epoch);
        let store = bucket.agent_as_mut::<Store>()?.key_value_mut();
        // `watch 0` starts from this number, which snapshots don't store.
        store.set_first_id(first_id);
        Some(store)
    }

    /// Scans those `buckets` of a store or an entity type that this group holds.
    pub(crate) fn scan(&self, scope: Scope<'_>, scan: &Scan, mut buckets: Vec<u16>) -> QueryResult {
        buckets.retain(|id| self.holds(scope, *id));
        let mut page = ScanPage::default();
        for bucket in buckets.iter().filter_map(|id| self.buckets.get(id)) {
            if let Some(store) = bucket.agent_as::<Store>() {
                page.add_store(store.key_value(), scan);
            } else if let Some(extension) = bucket.agent.extension() {
                extension.scan(scan, &mut page);
            } else {
                return QueryResult::Declined;
            }
        }
        QueryResult::Pairs { page, buckets }
    }

    /// Runs an encoded `find` in the buckets that this group holds.
    pub(crate) fn find(
        &self,
        scope: Scope<'_>,
        request: &str,
        after: &[u8],
        deployed: u64,
    ) -> QueryResult {
        let (Some(extension), Some(usage)) = (scope.agent.kind.extension(), self.usage(scope))
        else {
            return QueryResult::Declined;
        };
        let buckets = extension.buckets(scope.agent.is_sharded);
        let buckets: Vec<_> = buckets.filter(|id| self.holds(scope, *id)).collect();
        let states = buckets
            .iter()
            .filter_map(|id| Some(&*self.buckets.get(id)?.agent as &dyn Any));
        let Some((findings, work)) = extension.find(states, request, after, deployed, usage) else {
            return QueryResult::Declined;
        };
        QueryResult::Found {
            findings,
            buckets,
            work,
        }
    }

    /// Reads the value that a client's `command` names, in a bucket that this group holds.
    pub(crate) fn sight(
        &self,
        kind: &AgentType,
        id: u16,
        command: &str,
        leader_time: u64,
    ) -> Option<Observation> {
        let bucket = self.buckets.get(&id);
        let agent = bucket.map(|bucket| &*bucket.agent as &dyn Any);
        let (state, is_logged) = kind.extension()?.observe(agent, command)?;
        Some(Observation {
            state,
            is_logged,
            epoch: bucket.map_or(self.epoch, |bucket| bucket.epoch),
            handled: bucket.map_or(0, |bucket| bucket.handled),
            now: self
                .now
                .max(leader_time)
                .wrapping_add(bucket.map_or(0, |bucket| bucket.offset)),
        })
    }
}
