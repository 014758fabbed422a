//! A leader's sending of its outboxes.

use super::pacing::{SendWindows, Stream, Undelivered};
use super::{Outputs, Replica, ReplicaEnv, send_window};
use crate::agent::{Address, BucketAddress, Origin};
use crate::envelope::{Content, Envelope};
use crate::message::{AgentMessage, Endpoint, Entry, OutboxEntry, Position};
use crate::state::bucket_address;
use alloc::vec::Vec;

impl Replica {
    /// As leader, sends moving buckets and outbox entries, as far as the send windows allow.
    pub(super) fn send_outboxes(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.leads() {
            self.sent = SendWindows::default();
            return self.touched.clear();
        }
        self.send_buckets(env, outputs);
        let directory = env.scope.directory;
        for stream @ (bucket, to) in core::mem::take(&mut self.touched) {
            if to.is_agent() && self.state.is_restoring() {
                continue;
            }
            let window = self.sent.open(stream, || match to {
                Endpoint::Agent(address) if env.paces => directory.home_of(address),
                Endpoint::Agent(_) | Endpoint::Group(_) | Endpoint::Server(_) => None,
            });
            if window.group.is_some() {
                window.note_outbox(env.now, self.state.outbox_numbers(bucket, to));
                self.sent.enqueue(stream);
            } else {
                self.send_stream(env, stream, outputs);
            }
        }
        // All shards of this agent together fill half of a receiver's queue.
        let budget = 2 * env.window / env.scope.table_entry.groups.len().max(1);
        while !self.state.is_restoring()
            && let Some(stream) = self.sent.next_turn(budget)
        {
            self.send_stream(env, stream, outputs);
        }
    }

    fn send_stream(&mut self, env: ReplicaEnv<'_>, stream: Stream, outputs: &mut Outputs) {
        let (bucket, to) = stream;
        let from = bucket_address(env.scope, bucket);
        self.sent.change(stream, |window| {
            for (at, after, outgoing) in self.state.outgoing(bucket, to, window.last) {
                if self.state.would_overtake(env.scope, bucket, to, outgoing) {
                    self.touched.insert(stream);
                    break;
                }
                if !window.admit(env.now, at, outgoing, env.window) {
                    break;
                }
                let content = encode(from, to, (at, after), outgoing);
                outputs.envelopes.push(Envelope { to, content });
            }
        });
        self.sent.close_if_unused(stream);
    }

    pub(crate) fn undelivered(&self) -> Undelivered {
        self.sent.undelivered()
    }
}

fn encode(
    from: BucketAddress,
    to: Endpoint,
    (at, after): (Position, u64),
    outgoing: &OutboxEntry,
) -> Content {
    match (outgoing, to) {
        (
            OutboxEntry::Message {
                port,
                reply_port,
                body,
            },
            Endpoint::Agent(address),
        ) => {
            let sender = Address::new(Origin::Agent(from, reply_port.clone()));
            let mut entry = Vec::with_capacity(body.len() + 64);
            Entry::Message(AgentMessage {
                bucket: address.bucket,
                from: Endpoint::Agent(from),
                at,
                after,
                port,
                sender,
                body,
                more: (0, &[]),
                wants_relay: false,
            })
            .write(&mut entry);
            Content::Entry(entry)
        }
        (outgoing, _) => Content::Answer {
            from,
            at,
            after,
            outgoing: send_window::sendable(outgoing),
        },
    }
}
