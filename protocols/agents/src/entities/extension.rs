//! Implements the [interface](crate::extension) through which generic code uses entities.

use super::Entities;
use super::buckets::{ENTITY_BUCKETS, entity_bucket_of, entity_buckets};
use super::idempotency::{EXPECTED_RETENTION, RETENTION, parse_retention};
use super::quota::MESSAGE_LIMIT;
use super::records::{Kind, owner_of};
use super::search::search;
use crate::extension::findings::Findings;
use crate::extension::{BucketExtension, Extension, Policy};
use crate::format::Format;
use crate::settings::Settings;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::admin::AdminCommand;
use chatroom_entity_protocol::find::Find;
use chatroom_entity_protocol::{AgentCall, Code, Command, Fields, Outcome, Syntax, Wakeup, reply};
use chatroom_replica::usage::Usage;
use chatroom_store::{Scan, ScanPage};
use core::any::Any;

pub(crate) struct EntityExtension;

impl Extension for EntityExtension {
    fn policy(&self) -> Policy {
        Policy {
            needs_workers: true,
            has_implicit_routes: true,
            awaits_replies: true,
            numbers_events_by_epoch: true,
            queries_read_clock: true,
            is_scrubbed: true,
            backups_need_format: true,
        }
    }

    fn check_shards(&self, shards: u32) -> Result<(), String> {
        if shards > ENTITY_BUCKETS.into() {
            return Err(format!("expected 1 to {ENTITY_BUCKETS} for an entity type"));
        }
        Ok(())
    }

    fn check_attribute(&self, name: &str, value: &str) -> Option<(bool, &'static str)> {
        (name == RETENTION).then(|| (parse_retention(value).is_some(), EXPECTED_RETENTION))
    }

    fn buckets(&self, is_sharded: bool) -> impl Iterator<Item = u16> {
        entity_buckets(is_sharded)
    }

    fn bucket_of(&self, key: &[u8]) -> u16 {
        entity_bucket_of(key)
    }

    fn route_name<'a>(&self, route: &'a str) -> &'a str {
        // An entity appends a tab and its callback, which come back as the port of the reply.
        route.split_once('\t').map_or(route, |(name, _)| name)
    }

    fn plain_request_error(&self, name: &str) -> String {
        format!(
            "{name} is an entity type: expected `chatroom entity call`, or a client of entities"
        )
    }

    fn is_overdrawn(&self, usage: Usage) -> bool {
        usage.used / MESSAGE_LIMIT > usage.quota
    }

    fn erased_key<'a>(&self, message: &'a [u8]) -> Option<&'a str> {
        let AdminCommand::Erase { key } = AdminCommand::parse(message)? else {
            return None;
        };
        Some(key)
    }

    fn redact(&self, text: &[u8]) -> Option<Vec<u8>> {
        let withdrawn = Outcome::Error(Code::Uncertain, "the reply was dropped in an erasure");
        (text != reply::OK.as_bytes()).then(|| withdrawn.encode().into())
    }

    fn retry_erasure(&self, key: &str, in_transit: &[u8]) -> Option<Vec<u8>> {
        let call = AgentCall::parse(in_transit).ok()?;
        let unfinished = Outcome::Ok("a call is on its way to the entity");
        (call.key == key).then(|| unfinished.encode().into())
    }

    fn find<'a>(
        &self,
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

    fn observe(&self, state: Option<&dyn Any>, command: &str) -> Option<(String, bool)> {
        let command = Command::parse(command.as_bytes(), Syntax::V3).ok()?;
        let (key, call) = command.call()?;
        let Some(entities) = state.and_then(|state| state.downcast_ref::<Entities>()) else {
            return Some((String::new(), false));
        };
        Some((entities.state(key).into(), entities.has_had(key, call)))
    }
}

impl BucketExtension for Entities {
    fn quota_used(&self) -> usize {
        self.used()
    }

    fn restore_streamed(&mut self, mut part: &[u8], is_first: bool, is_last: bool) -> Option<()> {
        if is_first {
            self.read_header(&mut part)?;
        }
        self.records.read_part(&mut part, usize::MAX)?;
        if is_last {
            self.inject_lost_mailboxes();
        }
        Some(())
    }

    fn has_data(&self) -> bool {
        // Subscribers reconnect by themselves, and their polls must not prevent a restore.
        self.has_had_calls()
    }

    fn has_delays(&self) -> bool {
        self.records.has_delays()
    }

    fn frees_space(&self, port: &str, message: &[u8]) -> bool {
        self.is_drained_by(port, message)
    }

    fn queues_behind<'a>(
        &self,
        format: Format,
        message: &'a [u8],
        ahead: usize,
    ) -> Option<&'a str> {
        let key = str::from_utf8(Command::routing_key(message)).ok()?;
        let is_queued = self.mailbox_len(key) >= ahead
            && Command::parse(message, format.into()).is_ok_and(|command| command.call().is_some());
        is_queued.then_some(key)
    }

    fn is_busy(&self, key: &str) -> bool {
        !self.is_idle(key)
    }

    fn scan(&self, scan: &Scan, page: &mut ScanPage) {
        self.list(scan, page);
    }

    fn settings_timer(&self, old: &Settings, new: &Settings) -> Option<Vec<u8>> {
        let has_changed = old.attributes.get(RETENTION) != new.attributes.get(RETENTION);
        has_changed.then(|| Wakeup::Retention.to_string().into())
    }

    fn awaited_routes(&self) -> impl Iterator<Item = &str> {
        self.records
            .first_of_each(Kind::Awaited as u8, &[])
            .map(|first| owner_of(first.key))
    }

    fn abandoning_timer(&self, route: &str, cause: &str) -> Vec<u8> {
        let last = self.last_number;
        Wakeup::Abandon { route, last, cause }.to_string().into()
    }
}
