//! What the leader of a chat does so that `trim` leaves whole messages: it logs each `trim` in the
//! form that the [`OrderedChat`] asks for, and switches the rules when a message needs that.

use super::{Replica, ReplicaEnv};
use crate::codec::{Read, Write};
use crate::message::{AgentMessage, Entry};
use crate::request::{Header, Request};
use crate::types::Machine;
use alloc::vec::Vec;
use chatroom_store::OrderedChat;
use chatroom_store::replica::StateMachine;

impl Replica {
    /// Returns the entry to log for a batch of messages to a chat.
    pub(super) fn chat_entry(&mut self, env: ReplicaEnv<'_>, first: AgentMessage<'_>) -> Vec<u8> {
        let empty = Machine::default();
        let bucket = self.state.buckets.get(&first.bucket);
        let Machine::<OrderedChat>(chat) = bucket
            .and_then(|bucket| bucket.agent_as())
            .unwrap_or(&empty);
        let mut needs_switch = false;
        let mut rewrite = |body: &[u8]| {
            let request = Request::read(body).unwrap_or(Request::new(Header::None, body));
            if let Ok(chatroom_store::replica::Request::Command(command)) =
                OrderedChat::parse(&request.message, usize::MAX)
            {
                needs_switch |= chat.needs_second_rules(&command);
            }
            let Some(line) = chat.line_to_log(&request.message) else {
                return body.to_vec();
            };
            let mut body = Vec::new();
            Request::new(request.header, &line).write(&mut body);
            body
        };
        let body = rewrite(first.body);
        let (count, mut rest) = first.more;
        let mut more = Vec::new();
        while let Some((step, body)) = Read::number(&mut rest).zip(Read::bytes(&mut rest)) {
            more.number(step);
            more.bytes(&rewrite(body));
        }
        self.proposals.wants_whole_trims |= needs_switch && env.knows_whole_trims;
        let message = AgentMessage {
            body: &body,
            more: (count, &more),
            ..first
        };
        let mut entry = Vec::new();
        Entry::Message(message).write(&mut entry);
        entry
    }
}
