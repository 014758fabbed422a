//! The *feed*: an entity whose type the operator adds, removes and restores during a check of the
//! servers.
//!
//! Its state may vanish or go back in time, so [`History`] keeps no model of it. It sends nothing,
//! and each of its events names the one before, which lets its subscriber notice any gap.

use crate::effect::{Answer, Edit, Effect};
use crate::history::History;
use crate::message::{Call, Reply, Task, fields};
use crate::read::{Maps, Read};
use crate::{Checked, violated};
use chatroom_sim::random::Choice;

pub(crate) const FEED: &str = "Feed";
const KEY: &str = "news";
/// Names the map that has the id of the last event, and that item.
const LAST: &str = "last";
/// Asks for the current position, with the name of its history.
const NOW: &str = "now@";
/// What the first event names as the one before it.
const NO_EVENT: u64 = 0;

/// Returns a call of the feed.
pub(crate) fn call(handler: &str, arguments: &str) -> Call {
    Call::new(FEED, KEY, handler, arguments)
}

/// Returns the result of every run for `call`.
pub(crate) fn result(call: &Call) -> Reply {
    let value = Choice::seed(0).on(&call.arguments).below(1 << 48);
    Reply::new("ok", &value.to_string())
}

/// Runs a handler that publishes a few events. The state is `{"last":ID}`, with the id of the last
/// event, and an event is `[PREVIOUS_ID,ID]`.
pub(crate) fn publish(task: &Task, choice: Choice, has_map: bool) -> Answer {
    let mut last = last_event(&task.state).unwrap_or(NO_EVENT);
    let mut effects = vec![Effect::Return(result(&task.call))];
    for index in 0..choice.on("events").between(1, 4) {
        let id = choice.at(index).between(1, 1 << 48);
        effects.push(Effect::Event(format!("[{last},{id}]")));
        last = id;
    }
    effects.push(Effect::State(format!(r#"{{"last":{last}}}"#)));
    effects.extend(has_map.then(|| Effect::Map {
        map: LAST.into(),
        edit: Edit::Put {
            key: LAST.into(),
            value: last.to_string(),
        },
    }));
    Answer::Done(effects)
}

fn last_event(state: &str) -> Option<u64> {
    serde_json::from_str::<serde_json::Value>(state).ok()?["last"].as_u64()
}

/// Returns a read of the whole map, which must be removed and restored with the state.
pub(crate) fn read() -> Read {
    Read::Items {
        map: LAST.into(),
        from: String::new(),
        to: String::new(),
        is_descending: false,
        limit: 2,
    }
}

/// Returns the maps that belong to a state.
pub(crate) fn maps(state: &str) -> Maps {
    let item = last_event(state).map(|last| (LAST.into(), last.to_string()));
    [(LAST.into(), item.into_iter().collect())].into()
}

/// The feed's subscriber, which begins at the current end of the events.
pub(crate) struct Subscriber {
    /// How long it waits between a reply and its next request.
    pub(crate) pause: u64,
    /// What it sends as `AFTER`.
    position: String,
    /// The id that the next event must name, unless any event may come next.
    last: Option<u64>,
}

impl Subscriber {
    pub(crate) fn new(pause: u64) -> Self {
        Self {
            pause,
            position: NOW.into(),
            last: None,
        }
    }

    pub(crate) fn request(&self, tag: u64) -> String {
        format!("events\t{tag}\t{FEED}\t{KEY}\t{}", self.position)
    }

    pub(crate) fn receive(&mut self, history: &mut History, code: &str, rest: &str) -> Checked {
        match code {
            "ok" => return self.receive_events(history, rest),
            "expired" => {
                history.counts.hit("told a subscriber of a gap");
                self.position = NOW.into();
                self.last = None;
            }
            "unavailable" | "uncertain" | "not-found" => {}
            _ => return violated("protocol", format!("a subscriber got {code}: {rest}")),
        }
        Ok(())
    }

    fn receive_events(&mut self, history: &mut History, reply: &str) -> Checked {
        let [position, events] = fields(reply);
        let mut deliveries = history.deliveries.iter();
        if self.position == NOW && !deliveries.any(|call| call.task.entity().kind == FEED) {
            history.counts.hit("subscribed before the first event");
            self.last = Some(NO_EVENT);
        }
        for event in events.split_terminator('\t') {
            let ids = serde_json::from_str::<[u64; 2]>(event).ok();
            let Some([_, id]) = ids.filter(|[before, _]| self.last.unwrap_or(*before) == *before)
            else {
                return violated(
                    "no-gap",
                    format!(
                        "the subscriber of {FEED} asked for the events after {}, and got {event}: expected `expired`, or the event that follows the id {}",
                        self.position,
                        self.last.unwrap_or(NO_EVENT)
                    ),
                );
            };
            self.last = Some(id);
            history.progress_at = history.now;
        }
        self.position = match self.position.split_once('@') {
            Some((_, name)) if !position.contains('@') => format!("{position}@{name}"),
            Some(_) | None => position.into(),
        };
        Ok(())
    }
}
