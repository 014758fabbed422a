//! Runs the [read index protocol](chatroom_store::replica::read_index) between the replicas of a group.
//!
//! A replica sends `Request` to the leader. The leader checks that it still leads in a *round*: it
//! sends `Confirm` to all replicas, and waits for a quorum of `Confirmed`. It then replies with
//! `Index`. A *ballot* corresponds to Raft's term.

use super::message::IndexMessage;
use super::{Log, Outputs, Replica, ReplicaEnv, ToReplica, send};
use crate::message::RESEND_TIMEOUT;
use chatroom_consensus::{Attempt, Message};
use chatroom_store::replica::read_index::{ReadId, Requests, Rounds, objection};

#[derive(Debug)]
pub(super) struct ReadIndex {
    /// Tells this replica's requests from those of earlier replicas on the same server.
    epoch: u64,
    pub(super) requests: Requests,
    /// The leader that was sent the request in flight.
    asked: Option<u32>,
    pub(super) rounds: Rounds,
}

impl ReadIndex {
    pub(super) fn new(env: ReplicaEnv<'_>) -> Self {
        Self {
            epoch: env.incarnation.rotate_left(32) ^ env.now.as_micros(),
            requests: Requests::default(),
            asked: None,
            rounds: Rounds::default(),
        }
    }

    /// Forgets the rounds of an earlier ballot, which may include this replica's own request.
    pub(super) fn reset_rounds(&mut self) {
        (self.rounds, self.asked) = Default::default();
    }
}

impl Replica {
    /// Sends a request if reads wait for one, and repeats it if it is overdue or the leader is new.
    pub(super) fn request_index(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.queries.await_index() {
            return;
        }
        let leader = self.leads().then(|| env.own_id()).or_else(|| self.leader());
        let ReadIndex {
            epoch,
            requests,
            asked,
            ..
        } = &mut self.read_index;
        if requests.begin(env.now) || *asked != leader {
            requests.attempt = Attempt::first(env.now);
            *asked = leader;
        } else if requests.attempt.is_late(env.now, RESEND_TIMEOUT) {
            requests.attempt.repeat(env.now);
        } else {
            return;
        }
        if let Some((leader, number)) = leader.zip(requests.in_flight()) {
            let request = IndexMessage::Request {
                epoch: *epoch,
                number,
            };
            self.send_index_message(env, leader, request, outputs);
        }
    }

    /// As leader, begins to confirm the leadership if read index requests wait for a round.
    pub(super) fn begin_round(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if let Log::Decided(consensus) = &self.log
            && self.read_index.rounds.begin(consensus).is_some()
        {
            self.request_confirmations(env, outputs);
        }
    }

    /// Asks all replicas to confirm the round in progress. Each tick repeats this, since a
    /// confirmation is lost if its connection breaks, and does not count until the leader knows the
    /// id of its sender's disk.
    pub(super) fn request_confirmations(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if let Some(round) = self.read_index.rounds.in_progress()
            && let Some(ballot) = self.consensus().and_then(|consensus| consensus.leads())
        {
            for to in 0..env.scope.group.replicas.len() as u32 {
                self.send_index_message(env, to, IndexMessage::Confirm { ballot, round }, outputs);
            }
        }
    }

    fn send_index_message(
        &mut self,
        env: ReplicaEnv<'_>,
        to: u32,
        message: IndexMessage,
        outputs: &mut Outputs,
    ) {
        if to == env.own_id() {
            self.handle_index_message(env, to, message, outputs);
        } else {
            send(env, to, &ToReplica::ReadIndex(message), outputs);
        }
    }

    pub(super) fn handle_index_message(
        &mut self,
        env: ReplicaEnv<'_>,
        from: u32,
        message: IndexMessage,
        outputs: &mut Outputs,
    ) {
        if matches!(message, IndexMessage::Request { .. }) && from != env.own_id() {
            self.log_time_for_queries(env);
        }
        let index = &mut self.read_index;
        let time = self.proposals.clock.time(env.now);
        match (message, &self.log) {
            (IndexMessage::Request { epoch, number }, Log::Direct) => {
                self.send_index_message(
                    env,
                    from,
                    IndexMessage::Index {
                        epoch,
                        number,
                        slot: 0,
                        time,
                    },
                    outputs,
                );
            }
            (IndexMessage::Request { epoch, number }, Log::Decided(consensus)) => {
                if consensus.leads().is_some() {
                    index.rounds.push(
                        from,
                        ReadId {
                            server: from,
                            epoch,
                            number,
                        },
                    );
                }
            }
            (
                IndexMessage::Index {
                    epoch,
                    number,
                    slot,
                    time,
                },
                _,
            ) => {
                if epoch == index.epoch && index.requests.complete(number) {
                    self.queries.set_index(number, slot, time);
                }
            }
            (IndexMessage::Confirm { ballot, round }, Log::Decided(consensus)) => {
                match objection(consensus, ballot) {
                    Some(promised) => send(
                        env,
                        from,
                        &ToReplica::Consensus(Message::Nack(promised)),
                        outputs,
                    ),
                    None => self.send_index_message(
                        env,
                        from,
                        IndexMessage::Confirmed { ballot, round },
                        outputs,
                    ),
                }
            }
            (IndexMessage::Confirmed { ballot, round }, Log::Decided(consensus)) => {
                if index.rounds.confirm(consensus, from, ballot, round)
                    && let Some(round) = index.rounds.end()
                {
                    for (to, ReadId { epoch, number, .. }) in round.requests() {
                        self.send_index_message(
                            env,
                            to,
                            IndexMessage::Index {
                                epoch,
                                number,
                                slot: round.slot,
                                time,
                            },
                            outputs,
                        );
                    }
                }
            }
            (IndexMessage::Confirm { .. } | IndexMessage::Confirmed { .. }, Log::Direct) => {}
        }
    }
}
