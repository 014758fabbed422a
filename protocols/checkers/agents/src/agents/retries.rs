//! Checks, from the clients' bytes alone, that a request in a session takes effect once.
//!
//! A client opens a session with an agent and numbers its requests, so that the agent's replicas
//! can deduplicate retries. A *tally* is a test agent that counts how often each key was added.

use super::clients::{Exchange, Request};
use chatroom_core::ErrorCode;
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

/// Property: all attempts of a request in a session have one effect and one reply. Session ids are
/// unique, and a session ends only when there are too many.
const EXACTLY_ONCE: &str = "exactly-once";
/// A replica group has room for at least this many sessions, under the limits of any simulated run.
const CAPACITY: usize = 32;

/// What clients know of the sessions of each agent, by its name.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<String, Sessions>);

#[derive(Debug, Default)]
struct Sessions {
    /// How many sessions clients have asked for, and the ids that they got.
    requested: usize,
    ids: BTreeSet<u64>,
    /// The highest request number that was sent in each session.
    highest: BTreeMap<u64, u64>,
    /// The first reply to each request, by session and number.
    replies: BTreeMap<(u64, u64), String>,
    /// The step (number of the simulator's event) at which a client learned that a tally has added
    /// each key.
    added: BTreeMap<String, u64>,
}

impl Retries {
    pub(super) fn sent(&mut self, request: &Request) {
        let sessions = self.0.entry(request.agent.clone()).or_default();
        sessions.requested += usize::from(request.opens_session());
        if let Some((id, number)) = request.session {
            let highest = sessions.highest.entry(id).or_default();
            *highest = number.max(*highest);
        }
    }

    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let sessions = self.0.entry(exchange.request.agent.clone()).or_default();
        let problem = sessions
            .check_effect(exchange)
            .or_else(|| sessions.check_reply(exchange, counts));
        Violation::unless(problem.is_none(), EXACTLY_ONCE, exchange.steps(), || {
            format!("{exchange}, though {}", problem.unwrap_or_default())
        })
    }
}

impl Sessions {
    /// Checks a count that a tally reports, and returns why it is wrong, if it is. Only one request
    /// adds each key, so the count is how often that request took effect.
    fn check_effect(&mut self, exchange: &Exchange<'_>) -> Option<&'static str> {
        match exchange.reply.strip_prefix("tally ")?.split_once(' ')? {
            (key, "0") => {
                (*self.added.get(key)? < exchange.request.step).then_some("that key was added")
            }
            (key, "1") => {
                self.added.entry(key.into()).or_insert(exchange.step);
                None
            }
            _ => Some("only one request adds that key"),
        }
    }

    fn check_reply(
        &mut self,
        exchange: &Exchange<'_>,
        counts: &mut Sometimes,
    ) -> Option<&'static str> {
        let reply = exchange.reply;
        if exchange.request.opens_session() {
            let id = reply.strip_prefix("session ")?.parse().ok()?;
            return (!self.ids.insert(id)).then_some("an earlier session had that id");
        }
        let (id, number) = exchange.request.session?;
        if exchange.code() == Some(ErrorCode::Expired) {
            counts.hit("a session had expired");
            (self.ids.contains(&id) && self.requested <= CAPACITY)
                .then_some("there is room for all sessions")
        } else if exchange.code() == Some(ErrorCode::Rejected) {
            // The agents reject none of these requests, so its session has.
            (self.highest[&id] == number).then_some("its session has no later request")
        } else if reply.starts_with("error") {
            None
        } else {
            let first = self.replies.insert((id, number), reply.into())?;
            counts.hit("answered again in a session");
            (first != reply).then_some("another attempt got another reply")
        }
    }
}
