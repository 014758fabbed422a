//! What generic code needs from entities beyond the trait [`Agent`](crate::Agent), so that
//! replication, routing and backups need not know their messages or records.
//!
//! `tools/import_cycles.py` rejects imports that bypass this module.

use super::Entities;
use super::buckets::{ENTITY_BUCKETS, entity_bucket_of, entity_buckets};
use super::idempotency::{EXPECTED_RETENTION, RETENTION, parse_retention};
use super::quota::MESSAGE_LIMIT;
use super::records::{Kind, owner_of};
use super::search::search;
use crate::findings::Findings;
use crate::settings::Settings;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::admin::AdminCommand;
use chatroom_entity_protocol::find::Find;
use chatroom_entity_protocol::{AgentCall, Code, Command, Fields, Outcome, Syntax, Wakeup, reply};
use chatroom_store::replica::usage::Usage;
use chatroom_store::{Scan, ScanPage};
use core::any::Any;

/// What the entity type as a whole adds to an agent type.
#[derive(Clone, Copy)]
pub(crate) struct Extension;

impl Extension {
    /// Validates the configured number of shards.
    pub(crate) fn check_shards(self, shards: u32) -> Result<(), String> {
        if shards > ENTITY_BUCKETS.into() {
            return Err(format!("expected 1 to {ENTITY_BUCKETS} for an entity type"));
        }
        Ok(())
    }

    /// Returns whether an attribute is valid and what is expected, or `None` if it is a plain size.
    pub(crate) fn check_attribute(self, name: &str, value: &str) -> Option<(bool, &'static str)> {
        (name == RETENTION).then(|| (parse_retention(value).is_some(), EXPECTED_RETENTION))
    }

    /// Returns the buckets that an agent uses.
    pub(crate) fn buckets(self, is_sharded: bool) -> impl Iterator<Item = u16> {
        entity_buckets(is_sharded)
    }

    /// Returns the bucket of a key in a sharded agent.
    pub(crate) fn bucket_of(self, key: &[u8]) -> u16 {
        entity_bucket_of(key)
    }

    /// Strips from a route whatever the handler has appended to its configured name.
    pub(crate) fn route_name(self, route: &str) -> &str {
        // An entity appends a tab and its callback, which come back as the port of the reply.
        route.split_once('\t').map_or(route, |(name, _)| name)
    }

    /// Returns the error for a plain request to the agent `name`. Clients must use the extension's own
    /// protocol, in which replies carry a tag and may arrive in any order.
    pub(crate) fn plain_request_error(self, name: &str) -> String {
        format!(
            "{name} is an entity type: expected `chatroom entity call`, or a client of entities"
        )
    }

    /// Returns whether a shard is too full for messages from other agents.
    pub(crate) fn is_overdrawn(self, usage: Usage) -> bool {
        usage.used / MESSAGE_LIMIT > usage.quota
    }

    /// Returns the key whose data a client's message erases, if any.
    pub(crate) fn erased_key(self, message: &[u8]) -> Option<&str> {
        let AdminCommand::Erase { key } = AdminCommand::parse(message)? else {
            return None;
        };
        Some(key)
    }

    /// Returns a replacement for a reply that may contain erased data.
    pub(crate) fn redact(self, text: &[u8]) -> Option<Vec<u8>> {
        let withdrawn = Outcome::Error(Code::Uncertain, "the reply was dropped in an erasure");
        (text != reply::OK.as_bytes()).then(|| withdrawn.encode().into())
    }

    /// If a message in transit would recreate the erased `key`, returns the reply that makes the client
    /// repeat the erasure.
    pub(crate) fn retry_erasure(self, key: &str, in_transit: &[u8]) -> Option<Vec<u8>> {
        let call = AgentCall::parse(in_transit).ok()?;
        let unfinished = Outcome::Ok("a call is on its way to the entity");
        (call.key == key).then(|| unfinished.encode().into())
    }

    /// Runs a [search](crate::query::Query::Find) on the states of a shard's buckets. Returns the result
    /// and the number of lookups, or `None` if the request is malformed.
    pub(crate) fn find<'a>(
        self,
        states: impl Iterator<Item = &'a dyn Any>,
        request: &str,
        after: &[u8],
        deployed: u64,
        usage: Usage,
    ) -> Option<(Findings, usize)> {
        let find = Find::parse(Fields::new(request)).ok()?;
        let buckets: Vec<&Entities> = states.filter_map(|state| state.downcast_ref()).collect();
        Some(search(&buckets, &find, after, deployed, usage))
    }

    /// Returns the value that `command` would read in a bucket's state, and whether the command is
    /// already in the log. Returns `None` if the command is malformed.
    pub(crate) fn observe(self, state: Option<&dyn Any>, command: &str) -> Option<(String, bool)> {
        let command = Command::parse(command.as_bytes(), Syntax::V3).ok()?;
        let (key, call) = command.call()?;
        let Some(entities) = state.and_then(|state| state.downcast_ref::<Entities>()) else {
            return Some((String::new(), false));
        };
        Some((entities.state(key).into(), entities.has_had(key, call)))
    }

    /// Restores into a bucket's `state` what one call of [`snapshot_part`](crate::Agent::snapshot_part) has written,
    /// or returns `None` if it is invalid.
    pub(crate) fn restore_streamed(
        state: &mut dyn Any,
        mut part: &[u8],
        is_first: bool,
        is_last: bool,
    ) -> Option<()> {
        let entities = state.downcast_mut::<Entities>()?;
        if is_first {
            entities.read_header(&mut part)?;
        }
        entities.records.read_part(&mut part, usize::MAX)?;
        if is_last {
            entities.inject_lost_mailboxes();
        }
        Some(())
    }
}

/// The state of one bucket of entities, as far as generic code may see it.
#[derive(Clone, Copy)]
pub(crate) struct BucketExtension<'s>(&'s Entities);

impl<'s> BucketExtension<'s> {
    pub(crate) fn of(agent: &'s dyn Any) -> Option<Self> {
        agent.downcast_ref().map(Self)
    }

    /// Returns how many bytes count against the shard's quota.
    pub(crate) fn quota_used(self) -> usize {
        self.0.used()
    }

    /// Returns whether a restore would overwrite any data.
    pub(crate) fn has_data(self) -> bool {
        // Subscribers reconnect by themselves, and their polls must not prevent a restore.
        self.0.has_had_calls()
    }

    /// Returns whether a pending timer ends a delay that the application has chosen.
    pub(crate) fn has_delays(self) -> bool {
        self.0.records.has_delays()
    }

    /// Returns whether even an [overdrawn](Extension::is_overdrawn) shard should accept a message.
    pub(crate) fn frees_space(self, port: &str, message: &[u8]) -> bool {
        self.0.is_drained_by(port, message)
    }

    /// Returns the key of a client's message, if the message would only join a queue of at least `ahead`
    /// others for that key.
    pub(crate) fn queues_behind(self, message: &[u8], ahead: usize) -> Option<&str> {
        let key = str::from_utf8(Command::routing_key(message)).ok()?;
        let is_queued = self.0.mailbox_len(key) >= ahead
            && Command::parse(message, Syntax::V3).is_ok_and(|command| command.call().is_some());
        is_queued.then_some(key)
    }

    /// Returns whether any message for `key` is queued or running.
    pub(crate) fn is_busy(self, key: &str) -> bool {
        !self.0.is_idle(key)
    }

    /// Adds the keys that match `scan` to a page.
    pub(crate) fn scan(self, scan: &Scan, page: &mut ScanPage) {
        self.0.list(scan, page);
    }

    /// Returns the payload of a timer, if the bucket must react to a change of the agent's settings.
    pub(crate) fn settings_timer(self, old: &Settings, new: &Settings) -> Option<Vec<u8>> {
        let has_changed = old.attributes.get(RETENTION) != new.attributes.get(RETENTION);
        has_changed.then(|| Wakeup::Retention.to_string().into())
    }

    /// Returns the routes on which callbacks wait for a reply.
    pub(crate) fn awaited_routes(self) -> impl Iterator<Item = &'s str> {
        self.0
            .records
            .first_of_each(Kind::Awaited as u8, &[])
            .map(|first| owner_of(first.key))
    }

    /// Returns the payload of a timer that fails the callbacks now waiting on `route`.
    pub(crate) fn abandoning_timer(self, route: &str, cause: &str) -> Vec<u8> {
        let last = self.0.last_number;
        Wakeup::Abandon { route, last, cause }.to_string().into()
    }
}
