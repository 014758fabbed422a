//! The reference model of requests in client sessions. A retry of such a request gets the recorded
//! reply, without running the agent's handler again.

use super::Reference;
use crate::agent::{Address, BucketAddress, Origin};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_replica::sessions::{RequestId, no_session};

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
            || reply.starts_with(b"error command ")
    }
}

impl Reference {
    pub(super) fn note_session(&mut self, sender: &Address, id: RequestId) {
        if let Origin::Client {
            server,
            incarnation,
            request,
        } = sender.0
            && let Some(gateway) = self.gateways.get_mut(&(server, incarnation))
            && let Some(request) = gateway.get(request)
        {
            request.retry = request.agent.as_ref().map(|(_, address)| (*address, id));
        }
    }
}
