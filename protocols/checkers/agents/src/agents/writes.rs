//! Checks that a store loses no acknowledged write. Clients create keys by `cas KEY - VALUE`, in
//! any of their spellings, and never change them, so each key has one value for ever.

use super::availability::excuse_or_fail;
use super::clients::Exchange;
use chatroom_replication_checker::causes::STATE_LOST;
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: a value that a client has written or read is never lost, unless its group may forget
/// its state.
const NO_LOSS: &str = "no-loss";

/// The value of each key of each agent, with the event that first showed it to a client.
#[derive(Debug, Default)]
pub(super) struct Writes(BTreeMap<(String, Vec<u8>), (String, u64)>);

/// Decodes `%XX`. The store's own decoder is under test.
fn decode(key: &str) -> Vec<u8> {
    let mut parts = key.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or_default();
        bytes.extend(u8::from_str_radix(digits, 16));
        bytes.extend(rest.bytes());
    }
    bytes
}

impl Writes {
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let request = &exchange.request;
        let (key, value) = match (&*request.words(), exchange.reply) {
            (&["cas", key, "-", value], "ok") => (key, Some(value)),
            (&["get", key], reply) if !reply.starts_with("error") => {
                (key, reply.strip_prefix("value "))
            }
            _ => return Ok(()),
        };
        let key = (request.agent.clone(), decode(key));
        let Some((known, since)) = self.0.get(&key) else {
            self.0
                .extend(value.map(|value| (key, (value.into(), exchange.step))));
            return Ok(());
        };
        if value.map_or(request.step < *since, |value| value == known) {
            counts.hit("a written key was read");
            return Ok(());
        }
        let may_forget = request.groups.first().is_some_and(|group| group.may_forget);
        let cause = may_forget.then_some(STATE_LOST);
        excuse_or_fail(
            cause,
            exchange.received,
            counts,
            NO_LOSS,
            [*since, exchange.step],
            || format!("{exchange}, though that key had the value \"{known:.60}\""),
        )
    }
}
