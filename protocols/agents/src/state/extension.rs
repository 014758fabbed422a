//! What a replica group does for an agent type with an [`Extension`], besides applying its messages.

use super::{Bucket, Scope, State};
use crate::agent::BucketAddress;
use crate::entities::extension::{BucketExtension, Extension};
use crate::message::{AgentMessage, Endpoint, OutboxEntry};
use crate::settings::Settings;
use crate::types::Store;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use chatroom_store::replica::usage::Usage;

impl Bucket {
    pub(super) fn has_delays(&self) -> bool {
        self.agent
            .extension()
            .is_none_or(BucketExtension::has_delays)
    }
}

impl State {
    pub(crate) fn extension(&self, bucket: u16) -> Option<BucketExtension<'_>> {
        self.buckets.get(&bucket)?.agent.extension()
    }

    /// Returns the buckets that may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<u16> {
        let changed = self.changed.replace(BTreeSet::new());
        changed.unwrap_or_else(|| self.buckets.keys().copied().collect())
    }

    /// Replaces a bucket's unacknowledged replies before an erasure. Those for a server that is down
    /// stay until it returns, and don't say which key they are from. A client that has not got its
    /// reply yet asks again.
    pub(super) fn withdraw_replies(&mut self, extension: Extension, bucket: u16) {
        let Some(bucket) = self.buckets.get_mut(&bucket) else {
            return;
        };
        for (to, stream) in &mut bucket.outbox {
            for outgoing in &mut stream.waiting {
                self.backlog.remove(*to, outgoing);
                if let OutboxEntry::Answer {
                    text: Some(text), ..
                } = outgoing
                    && let Some(redacted) = extension.redact(text)
                {
                    *text = redacted;
                }
                self.backlog.add(*to, outgoing);
            }
        }
    }

    /// Returns the reply that has an erasure repeated, if the bucket has sent `key` a call that may yet
    /// arrive. A key that calls itself would otherwise come back.
    pub(super) fn unfinished_erasure(
        &self,
        extension: Extension,
        own: BucketAddress,
        key: &str,
    ) -> Option<Vec<u8>> {
        let outbox = &self.buckets.get(&own.bucket)?.outbox;
        let stream = outbox.get(&Endpoint::Agent(own))?;
        stream.waiting.iter().find_map(|outgoing| {
            let OutboxEntry::Message { body, .. } = outgoing else {
                return None;
            };
            extension.retry_erasure(key, body)
        })
    }

    /// Lets the buckets act on what has changed since the settings `before`.
    pub(super) fn notify_extension(&mut self, before: &Settings) {
        let buckets = self.buckets.keys().copied();
        let buckets: Vec<_> = buckets
            .filter(|bucket| self.extension(*bucket).is_some())
            .collect();
        if self.rules.has_configurable_retention() {
            for &bucket in &buckets {
                if let Some(payload) = self
                    .extension(bucket)
                    .and_then(|extension| extension.settings_timer(before, &self.settings))
                {
                    self.set_timer(self.now.saturating_add(1), bucket, payload);
                }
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
            let Some(extension) = self.extension(bucket) else {
                continue;
            };
            for route in extension.awaited_routes() {
                let kept = receivers(settings, route).zip(receivers(before, route));
                if kept.is_none_or(|(new, old)| old.iter().any(|agent| !new.contains(agent))) {
                    let cause = format!("{route} was removed from the grid before it replied");
                    timers.push((
                        delay(route),
                        bucket,
                        extension.abandoning_timer(route, &cause),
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
        self.rules.drains_full_shards()
            && any.is_some_and(|bucket| bucket.agent.extension().is_some())
    }

    /// Returns whether this shard is too full for a message from another agent.
    pub(crate) fn is_overdrawn(&self, scope: Scope<'_>, message: &AgentMessage<'_>) -> bool {
        let Some(extension) = scope.agent.kind.extension() else {
            return false;
        };
        let usage = Usage {
            used: self.used(),
            quota: Store::quota(&self.settings.attributes),
        };
        let frees_space = || {
            self.extension(message.bucket)
                .is_some_and(|bucket| bucket.frees_space(message.port, message.body))
        };
        extension.is_overdrawn(usage) && !(self.rules.drains_full_shards() && frees_space())
    }
}
