//! Tells in one line of a story what a backup has of an entity.

use super::{Item, Saved};
use crate::effect::{Due, Effect};
use crate::message::{Address, excerpt};
use crate::{DAY, HOUR, SECOND};

/// How many pieces of work are named.
const MAX_NAMED: usize = 3;

impl Saved {
    /// Describes the entity as it is at `date`.
    pub(super) fn summary(&self, entity: &Address, date: u64) -> String {
        let named = self.work.iter().take(MAX_NAMED);
        let mut work = Vec::from_iter(named.map(|(_, item)| describe(item, date)));
        if self.work.len() > MAX_NAMED {
            work.push(format!("{} more", self.work.len() - MAX_NAMED));
        }
        let mut parts = Vec::new();
        if !work.is_empty() {
            parts.push(work.join(", "));
        }
        if !self.state.is_empty() {
            parts.push(format!("state {}", excerpt(&self.state)));
        }
        for (map, items) in &*self.maps {
            parts.push(format!("{} in {map}", items.len()));
        }
        if parts.is_empty() {
            parts.push("no state".into());
        }
        format!("{entity} has {}", parts.join("; "))
    }
}

fn describe(item: &Item, date: u64) -> String {
    match item {
        Item::Planned(Effect::Timer { due, handler, .. }) => match due {
            Due::After(delay) => format!("timer {handler} in {}", span(*delay)),
            Due::At(due) => format!("timer {handler} in {}", span(due.saturating_sub(date))),
            Due::Every(_) => format!("schedule {handler}"),
        },
        Item::Planned(Effect::Errand(send)) => {
            format!("send {} in {}", send.call.target.handler, span(send.delay))
        }
        Item::Planned(_) => "work".into(),
        Item::Job { errand, .. } => format!("task {}", errand.call.target.handler),
        Item::Client(call) | Item::Sent(call, _) | Item::Fired { call, .. } => {
            format!("call {}", call.target.handler)
        }
        Item::Answered { call, .. } => format!("callback {}", call.target.handler),
        Item::Owed(..) => "a reply to give".into(),
        Item::Awaits(entity) => format!("a call at {entity}"),
    }
}

fn span(time: u64) -> String {
    let units = [(DAY, "d"), (HOUR, "h"), (60 * SECOND, "m")];
    let fitting = units.into_iter().find(|(unit, _)| time >= 2 * unit);
    let (unit, name) = fitting.unwrap_or((SECOND, "s"));
    format!("{}{name}", (time + unit / 2) / unit)
}
