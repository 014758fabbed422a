//! Random crashes, at random moments and in random orders, on servers that only crash: no two
//! servers decide differently, nothing acknowledged is lost, and in the end all have the same
//! playlist and continue.
//!
//! An *incarnation* is one run of a server's process.

use crate::grid::SteppedGrid;
use chatroom_commit::{CommitEvent, Options, Txn};
use std::collections::{BTreeMap, BTreeSet};

const CRASH_COMMANDS: [&str; 12] = [
    "crashBeforeVote",
    "crashAfterVote",
    "crashAfterAck",
    "crashVoteREQ",
    "crashVoteREQ 1",
    "crashVoteREQ 0 2",
    "crashPartialPreCommit",
    "crashPartialPreCommit 2",
    "crashPartialPreCommit 0 1",
    "crashPartialCommit",
    "crashPartialCommit 0",
    "crashPartialCommit 1 2",
];

/// Counts of what happened in a run, to check that the hard cases occurred.
#[derive(Debug, Default)]
struct Counts {
    commits: u64,
    aborts: u64,
    total_failures: u64,
    waits: u64,
    copies: u64,
    elections: u64,
}

struct Run {
    grid: SteppedGrid,
    servers: usize,
    seed: u64,
    /// The current client of each server.
    clients: Vec<Option<usize>>,
    /// The songs whose `add` was acknowledged as committed, and as aborted.
    committed: BTreeSet<String>,
    aborted: BTreeSet<String>,
    /// The song of each client's unanswered request.
    unanswered: BTreeMap<usize, String>,
    songs: u64,
    counts: Counts,
}

impl Run {
    /// Creates a run; with an odd seed, transactions run together.
    fn new(servers: usize, seed: u64) -> Self {
        let options = Options {
            pipeline: if seed.is_multiple_of(2) { 1 } else { 4 },
            ..Options::default()
        };
        Self {
            grid: SteppedGrid::with_options(servers, options, Some(seed)),
            servers,
            seed,
            clients: vec![None; servers],
            committed: BTreeSet::new(),
            aborted: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            songs: 0,
            counts: Counts::default(),
        }
    }

    fn start(&mut self, at: usize) {
        self.grid.start(at);
        self.clients[at] = Some(self.grid.client(at));
    }

    fn kill(&mut self, at: usize) {
        self.grid.kill(at);
        self.forget_dead();
    }

    fn forget_dead(&mut self) {
        let mut live = 0;
        for at in 0..self.servers {
            if self.grid.is_up(at) {
                live += 1;
            } else if self.clients[at].is_some() {
                self.read_replies(at);
                if let Some(client) = self.clients[at].take() {
                    self.unanswered.remove(&client);
                }
                self.counts.total_failures += u64::from(live == 0 && at + 1 == self.servers);
            }
        }
    }

    /// Handles the lines that a client received.
    fn read_replies(&mut self, at: usize) {
        let Some(client) = self.clients[at] else {
            return;
        };
        for line in self.grid.take_replies(client).lines() {
            match line {
                "ack commit" | "ack abort" => {
                    let song = self.unanswered.remove(&client);
                    let song =
                        song.unwrap_or_else(|| panic!("seed {}: an unexpected ack", self.seed));
                    if line == "ack commit" {
                        self.committed.insert(song);
                    } else {
                        self.aborted.insert(song);
                    }
                }
                "error the outcome is unknown: use get SONG to check" => {
                    let song = self.unanswered.remove(&client);
                    assert!(song.is_some(), "seed {}: {line}", self.seed);
                }
                _ => assert_eq!(line, format!("coordinator {at}"), "seed {}", self.seed),
            }
        }
    }

    fn request_song(&mut self, at: usize) {
        self.read_replies(at);
        if let Some(client) = self.clients[at]
            && !self.unanswered.contains_key(&client)
        {
            self.songs += 1;
            let song = format!("s{}", self.songs);
            self.grid
                .send(client, &format!("add {song} u{}", self.songs));
            self.unanswered.insert(client, song);
        }
    }

    /// Performs one random action.
    fn random_action(&mut self) {
        let at = self.grid.random(self.servers);
        match self.grid.random(10) {
            0 if self.grid.is_up(at) => self.kill(at),
            0..=2 if !self.grid.is_up(at) => self.start(at),
            3 => {
                if let Some(client) = self.clients[at] {
                    let which = self.grid.random(CRASH_COMMANDS.len());
                    self.grid.send(client, CRASH_COMMANDS[which]);
                }
            }
            4 => {
                if let Some(client) = self.clients[at] {
                    self.grid.send(client, "vote NO");
                }
            }
            5..=7 => self.request_song(at),
            _ => {
                let ms = self.grid.random(700) as u64;
                self.grid.run(ms);
            }
        }
        for _ in 0..self.grid.random(60) {
            self.grid.step();
        }
        self.forget_dead();
    }

    /// Restarts every server and checks that all agree and continue.
    fn check_end(&mut self) {
        for _ in 0..4 {
            // Armed crashes may still be triggered.
            for at in 0..self.servers {
                if !self.grid.is_up(at) {
                    self.start(at);
                }
            }
            self.grid.run(3000);
            self.forget_dead();
            // A request that was pending when a coordinator died is never answered, so another
            // client asks.
            let at = self.grid.random(self.servers);
            if self.grid.is_up(at) {
                let client = self.grid.client(at);
                self.grid.send(client, "delete nothing");
                self.grid.run(3000);
                let said = self.grid.take_replies(client);
                let answered = said.contains("ack ") || said.contains("coordinator ");
                let dead = (0..self.servers).any(|at| !self.grid.is_up(at));
                assert!(
                    answered || dead,
                    "seed {}: expected an answer, got {said:?}",
                    self.seed
                );
            }
            self.forget_dead();
        }
        for at in 0..self.servers {
            if !self.grid.is_up(at) {
                self.start(at);
            }
        }
        self.grid.run(3000);
        for at in 0..self.servers {
            self.read_replies(at);
        }
        let seed = self.seed;
        let list = |at: usize| -> Vec<(String, String)> {
            let server = self
                .grid
                .server(at)
                .unwrap_or_else(|| panic!("seed {seed}: {at} died"));
            let songs = server.protocol().songs();
            songs.map(|(song, url)| (song.into(), url.into())).collect()
        };
        let first = list(0);
        for at in 0..self.servers {
            assert_eq!(list(at), first, "seed {seed}: servers 0 and {at} differ");
            let members = self
                .grid
                .server(at)
                .expect("it is running")
                .protocol()
                .members();
            let count = members.iter().count();
            assert_eq!(
                count, self.servers,
                "seed {seed}: server {at} knows {members}"
            );
        }
        for song in &self.committed {
            let there = first.iter().any(|(other, _)| other == song);
            assert!(there, "seed {seed}: {song} was committed but is missing");
        }
        for song in &self.aborted {
            let there = first.iter().any(|(other, _)| other == song);
            assert!(!there, "seed {seed}: {song} was aborted but is present");
        }
        self.check_agreement();
    }

    /// Checks that no two servers decided differently, in any incarnation.
    fn check_agreement(&mut self) {
        let mut decisions: BTreeMap<Txn, bool> = BTreeMap::new();
        for at in 0..self.servers {
            for event in self.grid.events(at) {
                match event {
                    CommitEvent::Decided { decision } => {
                        let commit = *decisions.entry(decision.txn).or_insert(decision.commit);
                        assert_eq!(
                            commit, decision.commit,
                            "seed {}: server {at} decided {decision}",
                            self.seed
                        );
                    }
                    CommitEvent::Waiting { .. } => self.counts.waits += 1,
                    CommitEvent::Copied { .. } => self.counts.copies += 1,
                    CommitEvent::Coordinator => self.counts.elections += 1,
                    CommitEvent::Member { .. }
                    | CommitEvent::Recorded { .. }
                    | CommitEvent::Conflict { .. } => {}
                    CommitEvent::Left => panic!("seed {}: server {at} left", self.seed),
                    CommitEvent::OtherAcceptors { .. } => {}
                    CommitEvent::Unreadable { number } => {
                        panic!("seed {}: record {number} of server {at}", self.seed)
                    }
                }
            }
        }
        let commits = decisions.values().filter(|commit| **commit).count() as u64;
        self.counts.commits += commits;
        self.counts.aborts += decisions.len() as u64 - commits;
    }
}

#[test]
fn crashes_never_cause_disagreement() {
    let seeds = std::env::var("CHATROOM_COMMIT_SEEDS").ok();
    let seeds = seeds.map_or(150, |seeds| seeds.parse().expect("a number of seeds"));
    let mut all = Counts::default();
    for seed in 0..seeds {
        let mut run = Run::new(2 + (seed % 3) as usize, seed);
        // The first server forms a grid before the others start: two servers that start alone at
        // the same time would form two grids.
        run.start(0);
        run.grid.run(1000);
        for at in 1..run.servers {
            run.start(at);
        }
        run.grid.run(1000);
        for _ in 0..60 {
            run.random_action();
        }
        run.check_end();
        all.commits += run.counts.commits;
        all.aborts += run.counts.aborts;
        all.total_failures += run.counts.total_failures;
        all.waits += run.counts.waits;
        all.copies += run.counts.copies;
        all.elections += run.counts.elections;
    }
    assert!(
        all.commits > 0 && all.aborts > 0 && all.waits > 0 && all.copies > 0,
        "{all:?}"
    );
    println!("{seeds} seeds: {all:?}");
}
