//! What a replica group does for entities beside applying their messages.
//!
//! A *bucket* holds the entities whose keys hash to it.

use super::{Bucket, Scope, State};
use crate::agent::BucketAddress;
use crate::entities::quota::MESSAGE_LIMIT;
use crate::entities::{Entities, RETENTION};
use crate::message::{AgentMessage, Endpoint, OutboxEntry};
use crate::settings::Settings;
use crate::types::Store;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use chatroom_entity_protocol::{AgentCall, Code, Outcome, Wakeup, reply};

impl Bucket {
    pub(super) fn has_delays(&self) -> bool {
        self.agent_as().is_none_or(Entities::has_delays)
    }
}

impl State {
    pub(crate) fn entities(&self, bucket: u16) -> Option<&Entities> {
        self.buckets.get(&bucket)?.agent_as()
    }

    /// Returns the buckets of entities that may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<u16> {
        let changed = self.changed.replace(BTreeSet::new());
        changed.unwrap_or_else(|| self.buckets.keys().copied().collect())
    }

    /// Replaces a bucket's unacknowledged replies before an erasure. Those for a server that is down
    /// stay until it returns, and don't say which key they are from. A client that has not got its
    /// reply yet asks again.
    pub(super) fn withdraw_replies(&mut self, bucket: u16) {
        let Some(bucket) = self.buckets.get_mut(&bucket) else {
            return;
        };
        let withdrawn = Outcome::Error(Code::Uncertain, "the reply was dropped in an erasure");
        for (to, stream) in &mut bucket.outbox {
            for outgoing in &mut stream.waiting {
                self.backlog.remove(*to, outgoing);
                if let OutboxEntry::Answer {
                    text: Some(text), ..
                } = outgoing
                    && text != reply::OK.as_bytes()
                {
                    *text = withdrawn.encode().into();
                }
                self.backlog.add(*to, outgoing);
            }
        }
    }

    /// Returns the reply that has an erasure repeated, if the bucket has sent `key` a call that may yet
    /// arrive. An entity that calls itself would otherwise come back.
    pub(super) fn unfinished_erasure(&self, own: BucketAddress, key: &str) -> Option<Vec<u8>> {
        let outbox = &self.buckets.get(&own.bucket)?.outbox;
        let stream = outbox.get(&Endpoint::Agent(own))?;
        let is_called = stream.waiting.iter().any(|outgoing| {
            matches!(outgoing, OutboxEntry::Message { body, .. }
                if AgentCall::parse(body).is_ok_and(|call| call.key == key))
        });
        let left = Outcome::Ok("a call is on its way to the entity");
        is_called.then(|| left.encode().into())
    }

    /// Lets entities act on what has changed since the settings `before`.
    pub(super) fn notify_entities(&mut self, before: &Settings) {
        let buckets = self.buckets.keys().copied();
        let buckets: Vec<_> = buckets
            .filter(|bucket| self.entities(*bucket).is_some())
            .collect();
        if self.format.has_configurable_retention()
            && self.settings.attributes.get(RETENTION) != before.attributes.get(RETENTION)
        {
            for &bucket in &buckets {
                let payload = Wakeup::Retention.to_string().into();
                self.set_timer(self.now.saturating_add(1), bucket, payload);
            }
        }
        self.abandon_callbacks(buckets, before);
    }

    /// Fails the callbacks of `buckets` whose route no longer leads where it did with the settings
    /// `before`. Their receiver may have been removed, and would then never reply.
    pub(super) fn abandon_callbacks(
        &mut self,
        buckets: impl IntoIterator<Item = u16>,
        before: &Settings,
    ) {
        let settings = &self.settings;
        let receivers = |settings: &Settings, route: &str| {
            let targets = settings.routes.get(route)?;
            Some(
                targets
                    .iter()
                    .map(|target| target.agent)
                    .collect::<Vec<_>>(),
            )
        };
        // An agent may outlive its route, so its replies get time to arrive. An entity type can't.
        let delay = |route: &str| {
            let mut targets = before.routes.get(route).into_iter().flatten();
            let is_type = targets.all(|target| target.kind == before.kind);
            let bounds = self.bounds.filter(|_| !is_type);
            bounds.map_or(1, |bounds| bounds.request_timeout.as_micros())
        };
        let mut timers = Vec::new();
        for bucket in buckets {
            let Some(entities) = self.entities(bucket) else {
                continue;
            };
            for route in entities.awaited_routes() {
                let kept = receivers(settings, route).zip(receivers(before, route));
                if kept.is_none_or(|(new, old)| old.iter().any(|agent| !new.contains(agent))) {
                    let cause = format!("{route} was removed from the grid before it replied");
                    timers.push((
                        delay(route),
                        bucket,
                        entities.abandoning_timer(route, &cause),
                    ));
                }
            }
        }
        for (delay, bucket, timer) in timers {
            self.set_timer(self.now.saturating_add(delay), bucket, timer);
        }
    }

    /// Returns whether a pending timer may end a delay that an application has chosen. Most timers of
    /// entities only remove what has expired, and may be late.
    pub(crate) fn has_delays(&self) -> bool {
        match self.delayed {
            Some(count) => count > 0,
            None => self.buckets.values().any(Bucket::has_delays),
        }
    }

    /// Returns how many buckets have a running delay.
    pub(super) fn delayed(&self) -> usize {
        let count = || {
            self.buckets
                .values()
                .filter(|bucket| bucket.has_delays())
                .count()
        };
        debug_assert!(self.delayed.is_none_or(|cached| cached == count()));
        self.delayed.unwrap_or_else(count)
    }

    /// Returns whether this is a shard of entities whose servers check each result against its
    /// limits. Holding off all work instead would refuse the results that drain the shard.
    pub(crate) fn limits_each_result(&self) -> bool {
        let any = self.buckets.values().next();
        self.format.drains_full_shards()
            && any.is_some_and(|bucket| bucket.agent_as::<Entities>().is_some())
    }

    /// Returns whether this is a shard of entities that is too full for a message from another agent.
    pub(crate) fn is_overdrawn(&self, scope: Scope<'_>, message: &AgentMessage<'_>) -> bool {
        let drains = |entities: &Entities| entities.is_drained_by(message.port, message.body);
        scope.agent.kind.is_entity()
            && self.used() / MESSAGE_LIMIT > Store::quota(&self.settings.attributes)
            && !(self.format.drains_full_shards()
                && self.entities(message.bucket).is_some_and(drains))
    }
}
