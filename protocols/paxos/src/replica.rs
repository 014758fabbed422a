//! The replica: handles the outputs of the consensus module, and applies decided slots to the state
//! machine.
//!
//! For lower latency, the key-value store replies to a lone command before it announces the
//! decision to its peers. The lab's chat room announces first: its `get` is a local read, which
//! could otherwise miss a message that another server has just acknowledged.

use crate::event::PaxosEvent;
use crate::message::{Message, PaxosMessage};
use crate::proposals::Proposals;
use crate::record::Record;
use crate::rules::{Defect, Rules};
use crate::value::Value;
use crate::{Cx, Paxos, injected_bugs};
use chatroom_consensus::{ALPHA, Output};
use chatroom_store::replica::read_index::Rounds;
use chatroom_store::replica::state_machine::{Reply, StateMachine};

/// The startup error for a data directory that lacks a decided slot.
const MISSING: &str = "files are missing, because the log refers to a snapshot or to records that \
                       are not there: bring all files back, or start with an empty directory, then \
                       send `replace ID` to another server";

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Handles the outputs of the consensus module until none is left.
    pub(crate) fn run(&mut self, cx: &mut Cx<'_>) {
        while let Some(output) = self.consensus.poll() {
            self.handle_output(cx, output);
        }
        self.exit_if_due(cx);
    }

    fn handle_output(&mut self, cx: &mut Cx<'_>, output: Output<Value>) {
        if self.crashes_at(cx, &output) || self.inject_output_bugs(cx, &output) {
            return;
        }
        match output {
            Output::Send(to, message) => self.send_paxos(cx, to, message),
            Output::Broadcast(message) => {
                if !self.buffer_announcement(cx, &message) {
                    self.broadcast(cx, &Message::Paxos(message));
                }
            }
            Output::Store(record) => self.journal.push(cx, record),
            Output::SendSnapshot(peer) => self.send_snapshot(cx, peer, 0, 0),
            Output::Decided(slot, value) => {
                if cx.observes() {
                    let value = value.clone();
                    cx.emit(PaxosEvent::Decided { slot, value });
                }
                let first = self.state.index;
                self.apply(cx, &value);
                // Many replies would hold up the next proposal.
                if S::REPLIES_FIRST && self.state.index - first <= 1 {
                    cx.reply_first();
                }
            }
            Output::Leading(ballot) => {
                cx.emit(PaxosEvent::Leading { ballot });
                let inherited = self.consensus.inherited(self.state.next);
                self.proposals = Proposals::after(self.state.streams.clone(), inherited);
                self.reads.rounds = Rounds::default();
                self.audit_followers(cx);
                self.resend_all(cx);
            }
            Output::Deposed(ballot) => {
                cx.emit(PaxosEvent::Deposed { ballot });
                (self.proposals, self.reads.rounds) = Default::default();
            }
            Output::Disagreement(slot, peer) => {
                cx.emit(PaxosEvent::Disagreement { slot, peer });
            }
        }
    }

    pub(crate) fn send_paxos(&mut self, cx: &mut Cx<'_>, to: u32, message: PaxosMessage) {
        if to == self.id {
            return self.receive(cx, to, message);
        }
        // `Tip` ends a catch-up reply, so it must not overtake a snapshot still being serialised.
        if matches!(message, PaxosMessage::Tip(_)) && self.snapshots.are_awaited_by(to) {
            return;
        }
        if matches!(message, PaxosMessage::Learn(..)) && self.withhold_request(to) {
            return;
        }
        // During a snapshot transfer, request the next chunks instead of slots.
        let fetch = matches!(message, PaxosMessage::Learn(..)).then(|| self.next_fetch());
        let message = fetch.flatten().unwrap_or(Message::Paxos(message));
        self.send(cx, to, &message);
    }

    /// Passes a message to the consensus module, and resends pending requests if the route to the
    /// leader has changed.
    pub(crate) fn receive(&mut self, cx: &mut Cx<'_>, peer: u32, message: PaxosMessage) {
        if self.crashes_before(cx, &message) {
            return;
        }
        let tells_disk = matches!(message, PaxosMessage::Disk(_));
        let old_route = matches!(message, PaxosMessage::Status(_)).then(|| self.route_to_leader());
        if let Some(message) = self.inject_input_bugs(cx, peer, message) {
            self.consensus.handle_message(cx.now(), peer, message);
        }
        if old_route.is_some_and(|old| old != self.route_to_leader()) {
            self.resend_all(cx);
        }
        if tells_disk {
            self.confirm_again(cx, peer);
        }
    }

    /// Replays one record of the write-ahead log at startup.
    pub(crate) fn recover(&mut self, number: u64, bytes: &[u8]) {
        let is_first = !core::mem::replace(&mut self.journal.has_records, true);
        if is_first && number > 0 && !self.snapshots.exist() {
            // Records are discarded only once a snapshot replaces them.
            self.refusal.refuse(MISSING);
        }
        let servers = self.consensus.group().peers().len();
        let Some(record) = Record::read(bytes, servers) else {
            let reads = |servers: u32| Record::read(bytes, servers as usize).is_some();
            return self.refusal.refuse_record(bytes, servers as u32, reads);
        };
        if self.refusal.reason().is_some() {
            return;
        }
        match record {
            Record::Disk(disk) => {
                self.disk = disk;
                self.consensus.set_disk_id(disk);
            }
            Record::Epoch(epoch) => self.requests.epoch = self.requests.epoch.max(epoch),
            Record::Paxos(record) => {
                if !self
                    .consensus
                    .recover(injected_bugs::inject_forgotten_promise(&self.rules, record))
                {
                    self.refusal.refuse(MISSING);
                }
            }
        }
        self.journal.recorded = self.consensus.frontier();
    }

    /// Proposes queued values as far as the window allows.
    pub(crate) fn propose(&mut self, cx: &mut Cx<'_>) {
        self.inject_forged_promises(cx.now());
        let waits = !self.proposals.are_empty() || self.reads.rounds.waits();
        let prefix = self.choose_prefix(cx.now());
        self.consensus
            .propose(cx.now(), waits, || self.proposals.next(prefix));
        self.run(cx);
    }

    pub(crate) fn tick(&mut self, cx: &mut Cx<'_>) {
        self.tick_requests(cx);
        self.tick_reads(cx);
        self.tick_timers(cx);
        self.tick_backup(cx);
        self.inject_election_timeout(cx.now());
        self.consensus.handle_tick(cx.now());
        self.run(cx);
        self.send_checksums(cx, None);
        // The commit index must wait until a peer's snapshot is durable. If a crash lost that
        // snapshot, recovery would mistake the values accepted here for the decided ones.
        if self.snapshots.are_durable() {
            self.journal.record_decisions(cx, self.consensus.frontier());
        }
    }

    /// Returns the decided value of a slot, or else the value that this server has accepted for it.
    pub(crate) fn value_of(&self, slot: u64) -> Option<&Value> {
        let decided = self.consensus.log().get(slot);
        let accepted = || self.consensus.accepted().find(|(open, _)| *open == slot);
        decided.or_else(|| accepted().map(|(_, value)| value))
    }

    /// Applies the value of the next slot, and sends the replies.
    fn apply(&mut self, cx: &mut Cx<'_>, value: &Value) {
        self.snapshots.since += value.bytes().len();
        if cx.free_space().is_some() {
            self.space.logged += value.bytes().len() as u64;
        }
        let id = self.id;
        let framing = self.framing;
        let requests = &mut self.requests;
        let progress = &mut self.reads.progress;
        injected_bugs::inject_double_apply(&self.rules, &mut self.state.streams, || {
            value.commands().next()
        });
        let window = injected_bugs::inject_short_window(&self.rules, ALPHA);
        let first_shared = self.state.machine.first_shared();
        let carried = &mut self.reads.carried;
        let audit = &self.audit;
        let answers_late = self.rules.breaks(Defect::ReadSeesLaterWrite);
        self.state.apply(window, value, |machine, entry, reply| {
            let own = entry.server == id && entry.epoch == requests.epoch;
            if own && carried.size() > 0 && reply.is_some() == answers_late {
                if audit.is_trusted() {
                    carried.answer(cx, (machine, framing), entry.number);
                } else {
                    carried.fail(cx, entry.number);
                }
            }
            let Some(reply) = reply else {
                return;
            };
            let sender = if own {
                *progress = cx.now();
                requests.remove(entry.number)
            } else {
                None
            };
            match reply {
                Reply::None => {}
                Reply::Client(line) => {
                    if let Some(client) = sender {
                        framing.reply::<S>(cx, client, &line);
                    }
                }
                Reply::AllClients(line) => cx.announce(&framing.frame(&line)),
                Reply::Delivered => {
                    if cx.has_subscribers() {
                        framing.publish_delivered(cx, entry);
                    }
                }
            }
        });
        if self.state.machine.first_shared() > first_shared {
            cx.discard_shared(self.state.machine.first_shared());
        }
        self.report_members(cx);
        self.compare(cx);
    }
}
