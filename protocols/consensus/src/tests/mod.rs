//! Tests of one server, in which the test plays its peers, its disk and its clock.

mod acceptor;
mod election;
mod leader;
mod learner;
mod log;
mod members;
mod reconfiguration;

use crate::Message::{Chosen, P1a, P1b, P2a, P2b};
use crate::Output::{Broadcast, Send, Store};
use crate::{
    Ballot, Bytes, Config, Consensus, InitialQuorum, Members, Message, Output, PAUSE, Quorums,
    Record, Status,
};
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// The id of the server under test. It has peers with lower and higher ids.
const ME: u32 = 1;
const SERVERS: u32 = 5;
/// The ballot with which [`Server::candidate`] campaigns.
const OWN: Ballot = ballot(5, ME);

type Outputs = Vec<Output<Bytes>>;

const fn ballot(round: u64, server: u32) -> Ballot {
    Ballot { round, server }
}

fn value(text: &str) -> Bytes {
    Bytes::Data(text.as_bytes().into())
}

fn value_of_size(size: usize) -> Bytes {
    Bytes::Data(vec![0; size].into())
}

fn disk(id: u32) -> u64 {
    100 + u64::from(id)
}

/// Returns these servers as members whose disks are registered.
fn members(ids: &[u32]) -> Members {
    ids.iter().map(|&id| (id, disk(id))).collect()
}

/// Returns the status of a leader.
fn leading(ballot: Ballot, frontier: u64) -> Message<Bytes> {
    Message::Status(Status {
        leading: Some(ballot),
        quorate: true,
        knows_leader: true,
        frontier,
    })
}

struct Server<Q = InitialQuorum> {
    consensus: Consensus<Bytes, Q>,
    now: Instant,
    /// All records that the server has asked to store.
    records: Vec<Record<Bytes>>,
}

impl Server {
    /// Returns one of the members 0, 1 and 2.
    fn new() -> Self {
        Self::with_members(members(&[0, 1, 2]))
    }

    fn with_members(members: Members) -> Self {
        Self::with_quorums(members, InitialQuorum::All)
    }

    /// Returns a server that has recovered these records.
    fn recovered(records: &[Record<Bytes>]) -> Self {
        let mut server = Self::new();
        for record in records {
            assert!(server.consensus.recover(record.clone()), "{record:?}");
        }
        server.outputs();
        server
    }
}

impl<Q: Quorums> Server<Q> {
    /// Returns a follower that is connected to all servers.
    fn with_quorums(members: Members, quorums: Q) -> Self {
        let config = Config {
            id: ME,
            servers: SERVERS,
            members,
            quorums,
            pause: PAUSE,
        };
        let mut server = Self {
            consensus: Consensus::new(config),
            now: Instant::ZERO,
            records: Vec::new(),
        };
        server.consensus.set_disk_id(disk(ME));
        for peer in (0..SERVERS).filter(|peer| *peer != ME) {
            server.connect(peer);
        }
        server
    }

    /// Starts phase 1 with the ballot [`OWN`], up to the server's own promise.
    fn candidate(mut self) -> Self {
        self.receive(0, Message::Nack(ballot(OWN.round - 1, 0)));
        self.take_over();
        let request = P1a(OWN, self.consensus.frontier());
        assert_eq!(self.sync().last(), Some(&Broadcast(request)));
        self
    }

    /// Wins an election with the promise of server 0.
    fn leader(self) -> Self {
        let mut server = self.candidate();
        server.receive(0, P1b(OWN));
        assert_eq!(server.consensus.leads(), Some(OWN));
        server
    }

    /// Delivers the server's messages to itself, and returns its other outputs.
    fn outputs(&mut self) -> Outputs {
        let mut outputs = Vec::new();
        while let Some(output) = self.consensus.poll() {
            if let Store(record) = &output {
                self.records.push(record.clone());
            }
            if let Send(ME, message) = output {
                self.consensus.handle_message(self.now, ME, message);
            } else {
                outputs.push(output);
            }
        }
        self.consensus.check_invariants();
        outputs
    }

    fn receive(&mut self, from: u32, message: Message<Bytes>) -> Outputs {
        self.consensus.handle_message(self.now, from, message);
        self.outputs()
    }

    fn connect(&mut self, peer: u32) -> Outputs {
        self.consensus.handle_peer_up(peer);
        self.receive(peer, Message::Disk(disk(peer)))
    }

    /// Makes all records durable.
    fn sync(&mut self) -> Outputs {
        self.consensus.handle_stored(usize::MAX);
        self.outputs()
    }

    fn after(&mut self, ms: u64) -> &mut Self {
        self.now = self.now + Duration::from_millis(ms);
        self
    }

    fn tick(&mut self) -> Outputs {
        self.consensus.handle_tick(self.now);
        self.outputs()
    }

    fn take_over(&mut self) -> Outputs {
        self.consensus.take_over(self.now);
        self.outputs()
    }

    fn update_candidacy(&mut self) -> Outputs {
        self.consensus.update_candidacy(self.now);
        self.outputs()
    }

    fn offer(&mut self, texts: &[&str]) -> Outputs {
        let mut values = texts.iter().copied().map(value);
        self.consensus
            .propose(self.now, !texts.is_empty(), || values.next());
        self.outputs()
    }

    /// Offers values, and returns the slots and values that the server proposes.
    fn propose(&mut self, texts: &[&str]) -> Vec<(u64, Bytes)> {
        let mut proposals = Vec::new();
        for output in self.offer(texts) {
            if let Broadcast(P2a(ballot, slot, value)) = output {
                assert_eq!(ballot, OWN);
                proposals.push((slot, value));
            }
        }
        proposals
    }

    /// Lets this leader and `peer` accept all proposals in flight.
    fn accept_with(&mut self, peer: u32) {
        self.sync();
        self.receive(peer, P2b(OWN, 0, u64::MAX));
    }

    /// Learns that the open slots below `end` are no-ops.
    fn learn_below(&mut self, end: u64) {
        for slot in self.consensus.frontier()..end {
            self.receive(0, Chosen(slot, Bytes::Noop));
        }
        self.sync();
    }

    fn accepted(&self) -> Vec<(u64, Bytes)> {
        let accepted = self.consensus.accepted();
        accepted
            .map(|(slot, value)| (slot, value.clone()))
            .collect()
    }
}
