//! The reference model of requests in client sessions. A retry of such a request gets the recorded
//! reply, without running the agent's handler again.

use super::Reference;
use crate::agent::{Address, BucketAddress, Origin};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_store::replica::sessions::{RequestId, no_session, superseded};

/// How many requests the model keeps the replies of.
const MAX_REQUESTS: usize = 100_000;

/// What all attempts of a request have in common.
pub(super) type RetryKey = (BucketAddress, RequestId);

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// What the agent has answered to each request that it has handled.
    replies: BTreeMap<RetryKey, Vec<Vec<u8>>>,
    /// The same requests, oldest first.
    order: VecDeque<RetryKey>,
}

impl Retries {
    pub(super) fn record(&mut self, key: RetryKey, reply: Option<&[u8]>) {
        if !self.replies.contains_key(&key) {
            self.order.push_back(key);
        }
        self.replies
            .entry(key)
            .or_default()
            .extend(reply.map(Vec::from));
        if self.order.len() > MAX_REQUESTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.replies.remove(&oldest);
        }
    }

    /// Returns whether a request was handled and has no reply yet.
    pub(super) fn is_deferred(&self, key: RetryKey) -> bool {
        self.replies.get(&key).is_some_and(Vec::is_empty)
    }

    /// Returns whether a session may give this reply in place of the agent.
    pub(super) fn allows(&self, key: RetryKey, reply: &[u8]) -> bool {
        self.replies
            .get(&key)
            .into_iter()
            .flatten()
            .any(|known| known == reply)
            || reply == no_session(key.1.session).as_bytes()
            || is_superseded(key.1, reply)
    }
}

/// Returns whether `reply` is the one to a request that a later one of its session has overtaken.
/// The model does not know which, so it accepts any higher number.
fn is_superseded(request: RequestId, reply: &[u8]) -> bool {
    let word = reply.rsplit(|byte| *byte == b' ').next();
    let last = word.and_then(|word| str::from_utf8(word).ok()?.parse().ok());
    last.is_some_and(|last| {
        last > request.number && reply == superseded(request.number, last).as_bytes()
    })
}

impl Reference {
    pub(super) fn note_session(&mut self, sender: &Address, id: RequestId) {
        if let Origin::Client {
            server,
            incarnation,
            request,
        } = sender.0
            && let Some(server_run) = self.server_runs.get_mut(&(server, incarnation))
            && let Some(request) = server_run.get(request)
        {
            request.retry = request.agent.as_ref().map(|(_, address)| (*address, id));
        }
    }
}
