//! What generic code needs from an agent type beyond the trait [`Agent`](crate::Agent).
//!
//! Entities implement this interface, so that replication, routing and backups need not know their
//! messages or records. `built_in` returns the implementations as opaque types, which hides their
//! other methods without the cost of dynamic dispatch. `tools/import_cycles.py` rejects imports that
//! bypass the interface.

pub(crate) mod findings;

use crate::format::Format;
use crate::settings::Settings;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_replica::usage::Usage;
use chatroom_store::{Scan, ScanPage};
use core::any::Any;
use findings::Findings;

/// The optional behaviours of a server that an agent type turns on. All are off by default.
#[derive(Clone, Copy, Default)]
pub(crate) struct Policy {
    /// Handlers run in worker processes, so a server with a replica needs a supervisor to be ready.
    pub(crate) needs_workers: bool,
    /// All agents with this policy get routes to each other.
    pub(crate) has_implicit_routes: bool,
    /// A message sent by a route that has been removed gets an error reply.
    pub(crate) awaits_replies: bool,
    /// Event numbers derive from the epoch, which must show whether a state replaces an earlier one.
    pub(crate) numbers_events_by_epoch: bool,
    /// Queries see the leader's clock.
    pub(crate) queries_read_clock: bool,
    /// Servers rewrite their files to remove deleted data.
    pub(crate) is_scrubbed: bool,
    /// A backup can be restored only in the format that saved it, or a later one.
    pub(crate) backups_need_format: bool,
}

/// The hooks of an agent type as a whole.
pub(crate) trait Extension {
    fn policy(&self) -> Policy;

    /// Validates the configured number of shards.
    fn check_shards(&self, shards: u32) -> Result<(), String>;

    /// Returns whether an attribute is valid and what is expected, or `None` if it is a plain size.
    fn check_attribute(&self, name: &str, value: &str) -> Option<(bool, &'static str)>;

    /// Returns the buckets that an agent uses.
    fn buckets(&self, is_sharded: bool) -> impl Iterator<Item = u16>;

    /// Returns the bucket of a key in a sharded agent.
    fn bucket_of(&self, key: &[u8]) -> u16;

    /// Strips from a route whatever the handler has appended to its configured name.
    fn route_name<'a>(&self, route: &'a str) -> &'a str;

    /// Returns the error for a plain request to the agent `name`. Clients must use the extension's own
    /// protocol, in which replies carry a tag and may arrive in any order.
    fn plain_request_error(&self, name: &str) -> String;

    /// Returns whether a shard is too full for messages from other agents.
    fn is_overdrawn(&self, usage: Usage) -> bool;

    /// Returns the key whose data a client's message erases, if any.
    fn erased_key<'a>(&self, message: &'a [u8]) -> Option<&'a str>;

    /// Returns a replacement for a reply that may contain erased data.
    fn redact(&self, reply: &[u8]) -> Option<Vec<u8>>;

    /// If a message in transit would recreate the erased `key`, returns the reply that makes the client
    /// repeat the erasure.
    fn retry_erasure(&self, key: &str, in_transit: &[u8]) -> Option<Vec<u8>>;

    /// Runs a [search](crate::query::Query::Find) on the states of a shard's buckets. Returns the result
    /// and the number of lookups, or `None` if the request is malformed.
    fn find<'a>(
        &self,
        states: impl Iterator<Item = &'a dyn Any>,
        request: &str,
        after: &[u8],
        deployed: u64,
        usage: Usage,
    ) -> Option<(Findings, usize)>;

    /// Returns the value that `command` would read in a bucket's state, and whether the command is
    /// already in the log. Returns `None` if the command is malformed.
    fn observe(&self, state: Option<&dyn Any>, command: &str) -> Option<(String, bool)>;
}

/// The hooks of one bucket's state.
pub(crate) trait BucketExtension {
    /// Returns how many bytes count against the shard's quota.
    fn quota_used(&self) -> usize;

    /// Restores what one call of [`snapshot_part`](crate::Agent::snapshot_part) has written, or
    /// returns `None` if it is invalid.
    fn restore_streamed(&mut self, part: &[u8], is_first: bool, is_last: bool) -> Option<()>;

    /// Returns whether a restore would overwrite any data.
    fn has_data(&self) -> bool;

    /// Returns whether a pending timer ends a delay that the application has chosen.
    fn has_delays(&self) -> bool;

    /// Returns whether even an [overdrawn](Extension::is_overdrawn) shard should accept a message.
    fn frees_space(&self, port: &str, message: &[u8]) -> bool;

    /// Returns the key of a client's message, if the message would only join a queue of at least `ahead`
    /// others for that key.
    fn queues_behind<'a>(&self, format: Format, message: &'a [u8], ahead: usize)
    -> Option<&'a str>;

    /// Returns whether any message for `key` is queued or running.
    fn is_busy(&self, key: &str) -> bool;

    /// Adds the keys that match `scan` to a page.
    fn scan(&self, scan: &Scan, page: &mut ScanPage);

    /// Returns the payload of a timer, if the bucket must react to a change of the agent's settings.
    fn settings_timer(&self, old: &Settings, new: &Settings) -> Option<Vec<u8>>;

    /// Returns the routes on which callbacks wait for a reply.
    fn awaited_routes(&self) -> impl Iterator<Item = &str>;

    /// Returns the payload of a timer that fails the callbacks now waiting on `route`.
    fn abandoning_timer(&self, route: &str, cause: &str) -> Vec<u8>;
}
