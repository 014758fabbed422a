//! Names for a story what a backup has of an entity, beside its state.

use super::{Item, Saved};
use crate::effect::{Due, Effect};
use crate::{DAY, HOUR, SECOND};

impl Saved {
    /// Describes each piece of its work as it is at `date`.
    pub(crate) fn pending(&self, date: u64) -> impl Iterator<Item = String> {
        self.work.iter().map(move |(_, item)| describe(item, date))
    }

    pub(crate) fn map_sizes(&self) -> impl Iterator<Item = String> {
        self.maps
            .iter()
            .map(|(map, items)| format!("{} in {map}", items.len()))
    }
}

fn describe(item: &Item, date: u64) -> String {
    match item {
        Item::Planned(Effect::Timer { due, handler, .. }) => match due {
            Due::After(delay) => format!("timer {handler} in {}", span(*delay)),
            Due::At(due) => format!("timer {handler} in {}", span(due.saturating_sub(date))),
            Due::Every(_) => format!("schedule {handler}"),
        },
        Item::Planned(Effect::PendingRequest(send)) => {
            format!("send {} in {}", send.call.target.handler, span(send.delay))
        }
        Item::Planned(_) => "work".into(),
        Item::BackgroundTask {
            pending_request, ..
        } => format!("task {}", pending_request.call.target.handler),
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
