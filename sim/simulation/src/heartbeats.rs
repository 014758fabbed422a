//! Tells the core's own lines from the protocol's messages.

use chatroom_sim::names::{Host, Peer};
use chatroom_sim::observer::Event;
use chatroom_sim::wire::Stream;
use std::collections::BTreeMap;

/// Follows what each server writes to its links with peers, and what it reads from them. Only there
/// does the core have lines of its own, and only between the protocol's messages.
#[derive(Default)]
pub(crate) struct Heartbeats(BTreeMap<(u64, Host), [Stream; 2]>);

impl Heartbeats {
    /// Returns whether an event only moves the core's own lines, which no handler sees. Must see all
    /// events in order.
    pub(crate) fn recognise<E>(&mut self, event: &Event<'_, E>) -> bool {
        match *event {
            Event::Opened {
                who,
                link,
                peer: Peer::Host(_),
                ..
            } => {
                self.0.insert((link, who.host), Default::default());
                false
            }
            Event::Sent {
                who, link, bytes, ..
            }
            | Event::Received {
                who, link, bytes, ..
            } => self.0.get_mut(&(link, who.host)).is_some_and(|streams| {
                let stream = &mut streams[usize::from(matches!(event, Event::Sent { .. }))];
                let mut is_upkeep = bytes.ends_with(b"\n");
                stream.push(bytes, |message| is_upkeep &= message.body().is_none());
                is_upkeep
            }),
            _ => false,
        }
    }
}
