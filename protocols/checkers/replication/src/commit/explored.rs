//! Three-phase commit as a model for the explorer: clients add songs, and servers do no more than
//! crash, the only fault that the protocol is designed for.

use super::checker::{AGREEMENT, DURABILITY, Replica, TERMINATION, VALIDITY};
use chatroom_chat_world::explored::{server, violated};
use chatroom_commit::{Broken, Commit, CommitEvent, Config, Decision, Defect, Op, Options, Txn};
use chatroom_core::{LINKS, MASTERS, Node, NodeEvent};
use chatroom_machine::{Instant, ListenerId};
use chatroom_sim::explore::{Cause, Model, State};
use chatroom_sim::observer::Violation;
use std::collections::{BTreeMap, BTreeSet};

/// Servers with three-phase commit, for the explorer.
#[derive(Clone, Copy, Debug)]
pub struct Explored {
    rules: Broken,
}

impl Explored {
    /// Creates a model of servers, with or without an injected bug.
    #[must_use]
    pub const fn new(bug: Option<Defect>) -> Self {
        Self { rules: Broken(bug) }
    }
}

/// The votes and decisions of all servers, including those from before restarts.
#[derive(Clone, Debug, Default, Hash)]
pub struct History {
    /// The participants of each undecided transaction, and those that voted YES.
    votes: BTreeMap<Txn, (BTreeSet<u32>, BTreeSet<u32>)>,
    decisions: BTreeMap<Txn, Decision>,
    violation: Option<(&'static str, String)>,
}

impl History {
    fn decide(&mut self, host: u8, decision: &Decision) {
        let txn = decision.txn;
        let commit = decision.commit;
        let other = |other: &&Decision| {
            let same_slot = other.txn.seq == txn.seq && other.commit && commit;
            (other.txn == txn || same_slot) && *other != decision
        };
        if let Some(other) = self.decisions.values().find(other) {
            let text =
                format!("server {host} decided {decision}, but another server decided {other}");
            self.violation = Some((AGREEMENT, text));
        } else if let Some((all, voted)) = self.votes.remove(&txn)
            && commit
            && !all.is_subset(&voted)
        {
            let text = format!(
                "server {host} decided {decision}, but of {all:?} only {voted:?} voted YES"
            );
            self.violation = Some((VALIDITY, text));
        }
        self.decisions.insert(txn, decision.clone());
    }

    /// Returns the committed playlist. Clients delete nothing.
    fn playlist(&self) -> BTreeMap<String, String> {
        let committed = self.decisions.values().filter(|decision| decision.commit);
        let songs = committed.filter_map(|decision| match &decision.op {
            Op::Add { song, url } => Some((song.clone(), url.clone())),
            Op::Delete { .. } => None,
        });
        songs.collect()
    }
}

impl Model for Explored {
    type Server = Node<Commit<Broken>>;
    type Memory = ();
    type End = ();
    type History = History;

    const LINKS: ListenerId = LINKS;
    const CLIENTS: ListenerId = MASTERS;
    /// Earlier than the moment at which a server that just started assumes that it is alone.
    const HORIZON: Instant = Instant::from_micros(400_000);

    /// Heartbeats, suspicions and greetings lie beyond the horizon: deaths are detected by the ends
    /// of links.
    fn spawn(&self, host: u8, _incarnation: u8, servers: u8) -> Self::Server {
        let usual = Config::new(host.into(), servers.into());
        let mut config = chatroom_core::Config::<Options<Broken>>::new(usual.id, usual.servers);
        config.protocol.rules = self.rules;
        server(config)
    }

    fn command(&self, host: u8, incarnation: u8, number: u8) -> Vec<u8> {
        format!("add s{host}l{incarnation}n{number} url\n").into_bytes()
    }

    fn emitted(&self, state: &mut State<Self>, host: u8, event: &NodeEvent<CommitEvent>) {
        let NodeEvent::Protocol(event) = event else {
            return;
        };
        let history = state.history_mut();
        match event {
            CommitEvent::Decided { decision } => history.decide(host, decision),
            CommitEvent::Recorded { pending } if !history.decisions.contains_key(&pending.txn) => {
                let (all, voted) = history.votes.entry(pending.txn).or_default();
                all.extend(pending.participants.iter());
                // A pre-commit is recorded too, whatever its receiver voted.
                if !pending.committable {
                    voted.insert(host.into());
                }
            }
            _ => {}
        }
    }

    fn check(&self, state: &mut State<Self>, _: u8, _: Cause) -> Result<(), Violation> {
        match state.history_mut().violation.take() {
            Some((property, text)) => violated(property, text),
            None => Ok(()),
        }
    }

    /// Checks that all servers that take part have decided everything. After a total failure
    /// servers may wait for the last one to fail, until all are back.
    fn check_quiescent(&self, state: &State<Self>) -> Result<(), Violation> {
        let live =
            (0..state.servers()).filter_map(|host| Some((host, state.server(host)?.protocol())));
        let live: Vec<_> = live.collect();
        let all_are_back = live.len() == usize::from(state.servers());
        let expected = state.history().playlist();
        for (host, server) in live {
            if !server.participates() {
                if all_are_back {
                    let text =
                        format!("all servers are back, but server {host} does not participate");
                    return violated(TERMINATION, text);
                }
                continue;
            }
            if let Some(txn) = Replica::undecided(server) {
                return violated(TERMINATION, format!("server {host} has not decided {txn}"));
            }
            let playlist = server.playlist();
            if playlist != expected {
                let text =
                    format!("server {host} has {playlist:?}, but {expected:?} was committed");
                return violated(DURABILITY, text);
            }
        }
        Ok(())
    }
}
