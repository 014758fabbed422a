//! The record of a [pending request](super::pending_requests), which a dead letter keeps too.

use super::mailbox::{read_invocation, write_invocation};
use super::traces::{read_lineage, write_lineage};
use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_entity_protocol::job::Policy;
use chatroom_entity_protocol::{Invocation, Lineage, Outcome};

#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Entity { key: &'a str, timeout: Option<u64> },
    BackgroundTask { id: &'a str, policy: Policy },
}

/// What happens at the deadline of a pending request's record depends on this.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RequestState {
    /// It leaves then.
    #[default]
    Delayed,
    /// A send times out then, and a background task is asked for.
    Sent,
    /// The background task fails then, since the lease of any attempt has lapsed.
    Lost,
    /// It has no deadline. Its result waits for the cancelled background tasks of its name.
    Ended,
}

/// What has happened to a pending request.
#[derive(Clone, Copy, Default)]
pub(super) struct History<'a> {
    pub(super) state: RequestState,
    /// The epoch of its [receipt](super::ports::Receipt).
    pub(super) epoch: u64,
    /// The log time in microseconds at which it left.
    pub(super) since: u64,
    /// Whether the callback waits only until no attempt of the background task runs.
    pub(super) is_cancelled: bool,
    /// As for a [call](super::mailbox::Call::is_repaired).
    pub(super) is_repaired: bool,
    /// Why the background task's last attempt has had no result.
    pub(super) last_failure: &'a str,
    /// The encoded outcome of a pending request that has [ended](RequestState::Ended).
    pub(super) result: &'a str,
}

#[derive(Clone, Copy)]
pub(super) struct PendingRequest<'a> {
    /// Empty if it has none. A cancelled background task keeps it only if a result may wait for its
    /// callback.
    pub(super) name: &'a str,
    pub(super) route: &'a str,
    pub(super) target: Target<'a>,
    /// Once it has left, the arguments are kept only for a dead letter.
    pub(super) invocation: Invocation<'a>,
    pub(super) callback: Option<Invocation<'a>>,
    pub(super) lineage: Lineage<'a>,
    pub(super) history: History<'a>,
}

pub(super) fn write_policy(out: &mut Vec<u8>, policy: Policy) {
    for number in [
        policy.attempts,
        policy.timeout,
        policy.backoff,
        policy.concurrency,
    ] {
        out.number(number);
    }
}

pub(super) fn read_policy(from: &mut &[u8]) -> Option<Policy> {
    Some(Policy {
        attempts: from.number()?,
        timeout: from.number()?,
        backoff: from.number()?,
        concurrency: from.number()?,
    })
}

impl<'a> PendingRequest<'a> {
    /// Returns the name by which it can be cancelled, or an empty one.
    pub(super) const fn held_name(&self) -> &'a str {
        if self.history.is_cancelled {
            ""
        } else {
            self.name
        }
    }

    /// Returns the result of a pending request that has [ended](RequestState::Ended).
    pub(super) fn result(&self) -> Outcome<'a> {
        Outcome::parse(self.history.result).expect("the result was encoded here")
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.name.as_bytes());
        out.bytes(self.route.as_bytes());
        match self.target {
            Target::Entity { key, timeout } => {
                out.push(0);
                out.bytes(key.as_bytes());
                out.numbers(timeout.as_slice());
            }
            Target::BackgroundTask { id, policy } => {
                out.push(1);
                out.bytes(id.as_bytes());
                write_policy(&mut out, policy);
            }
        }
        write_invocation(&mut out, self.invocation);
        out.list(self.callback, write_invocation);
        write_lineage(&mut out, self.lineage);
        let history = self.history;
        out.push(history.state as u8);
        out.number(history.epoch);
        out.number(history.since);
        out.extend([history.is_cancelled, history.is_repaired].map(u8::from));
        out.bytes(history.last_failure.as_bytes());
        if history.state == RequestState::Ended {
            out.bytes(history.result.as_bytes());
        }
        out
    }

    pub(super) fn decode(mut from: &'a [u8]) -> Self {
        const STAGES: [RequestState; 4] = [
            RequestState::Delayed,
            RequestState::Sent,
            RequestState::Lost,
            RequestState::Ended,
        ];
        let mut read = || {
            Some(Self {
                name: from.text()?,
                route: from.text()?,
                target: match from.byte()? {
                    0 => Target::Entity {
                        key: from.text()?,
                        timeout: from.numbers()?.pop(),
                    },
                    _ => Target::BackgroundTask {
                        id: from.text()?,
                        policy: read_policy(&mut from)?,
                    },
                },
                invocation: read_invocation(&mut from)?,
                callback: from.list(read_invocation)?.pop(),
                lineage: read_lineage(&mut from)?,
                history: History {
                    state: *STAGES.get(usize::from(from.byte()?))?,
                    epoch: from.number()?,
                    since: from.number()?,
                    is_cancelled: from.flag()?,
                    is_repaired: from.flag()?,
                    last_failure: from.text()?,
                    result: from.text().unwrap_or_default(),
                },
            })
        };
        read().expect("the post was encoded here")
    }
}
