//! Estimates from the model how much the entities of a type store, and checks that against the
//! quota. The model does not know the servers' overhead, so it has a lower and an upper bound.

use super::fields::FIELDS;
use crate::directive::Directive;
use crate::grid::{HISTORY, QUOTA, SHARDS};
use crate::history::{Entity, History};
use crate::{Checked, violated};
use chatroom_sim::plan::{Plan, PlanError};
use std::collections::BTreeMap;

/// The most that servers may count for a retained event, beyond its bytes.
pub(super) const EVENT_OVERHEAD: usize = 64;
/// The most that they may count for a state, an item, an index's entry, a timer, a pending request,
/// a deferred reply, a dead letter or a client's call, beyond the application's bytes.
const RECORD_OVERHEAD: usize = 300;
/// The multiple of the quota at which no call may grow a shard any more.
const OVERDRAFT: usize = 3;
/// The most that one run of a handler adds to its entity.
const MAX_GROWTH: usize = 2_500;

pub(super) struct Quota {
    bytes: usize,
    history: usize,
    /// How many shards a type has had at most, each of which may have filled its quota.
    shards: usize,
}

impl Quota {
    pub(super) fn new(plan: &Plan) -> Result<Self, PlanError> {
        let mut shards = SHARDS.get(plan)? as usize;
        for directive in Directive::all(plan) {
            if let Directive::Reshard { shards: more, .. } = directive {
                shards += usize::from(more);
            }
        }
        Ok(Self {
            bytes: QUOTA.get(plan)? as usize,
            history: HISTORY.get(plan)? as usize,
            shards,
        })
    }

    /// Checks that the states and retained events of a type have not outgrown the quota.
    pub(super) fn check_size(&self, history: &History, kind: &str) -> Checked {
        if history.is_quota_lifted {
            return Ok(());
        }
        let quota = self.bytes;
        let stored: usize = entities(history, kind)
            .map(|entity| entity.state.len() + self.retained(entity))
            .sum();
        if stored > self.shards * (OVERDRAFT * quota + MAX_GROWTH) {
            return violated(
                "quota",
                format!(
                    "{kind} stores {stored} bytes in at most {} shards, each with a quota of {quota}",
                    self.shards
                ),
            );
        }
        Ok(())
    }

    /// Returns the bytes of the events that the servers must retain.
    fn retained(&self, entity: &Entity) -> usize {
        let mut room = self.history;
        let newest = entity.events.iter().rev().map_while(|event| {
            room = room.checked_sub(event.len() + EVENT_OVERHEAD)?;
            Some(event.len())
        });
        newest.sum()
    }

    /// Returns whether all that was ever stored for a type amounts to half of a shard's quota.
    pub(super) fn may_have_been_half_full(&self, history: &History, kind: &str) -> bool {
        let deliveries = history.deliveries.iter();
        let runs = deliveries.filter(|delivery| delivery.task.entity().kind == kind);
        upper_bound(history, kind) + runs.count() * (MAX_GROWTH + RECORD_OVERHEAD) >= self.bytes / 2
    }

    /// Returns whether a shard may need an operator: it may be full even without the calls that
    /// wait in it, or with them it has reached the size at which none may grow it.
    pub(super) fn may_be_stuck(&self, history: &History) -> bool {
        let mut kinds = history.entities.keys().map(|address| &address.kind);
        history.largest_shard >= OVERDRAFT * self.bytes
            || kinds.any(|kind| upper_bound(history, kind) + MAX_GROWTH >= self.bytes)
    }
}

fn entities<'a>(history: &'a History, kind: &'a str) -> impl Iterator<Item = &'a Entity> {
    let entities = history.entities.iter();
    entities.filter_map(move |(address, entity)| (address.kind == kind).then_some(entity))
}

/// Returns the most that a type may store, apart from the calls that wait.
fn upper_bound(history: &History, kind: &str) -> usize {
    let size = |entity: &Entity| {
        let events = entity.events.iter();
        let items = entity.versions.latest().maps.values().map(BTreeMap::len);
        let entries = FIELDS.len() * usize::from(!history.searches.is_empty());
        let records =
            1 + entity.timers.len() + entity.deferred.len() + items.sum::<usize>() + entries;
        events
            .map(|event| event.len() + EVENT_OVERHEAD)
            .sum::<usize>()
            + records * RECORD_OVERHEAD
    };
    let requests = history.requests.iter();
    let requests = requests.filter(|request| request.made.call.target.entity.kind == kind);
    let pending_requests = history.open_requests();
    let pending_requests =
        pending_requests.filter(|pending_request| history.owner(pending_request).kind == kind);
    let records = requests.count() + pending_requests.count();
    entities(history, kind).map(size).sum::<usize>() + records * RECORD_OVERHEAD
}
