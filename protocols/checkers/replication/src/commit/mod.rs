//! Atomic commit of a playlist on the simulator: its plans and its checker.
//!
//! The checker checks the atomic commit conditions AC1 to AC5 of Bernstein, Hadzilacos and Goodman
//! (section 7.3), durability, that no two concurrent transactions change the same song, and that
//! after a total failure (of all members) nothing is decided without the server that failed last.
//! Grids that were formed separately are each checked on their own, and so is their merge.
//!
//! The protocols have no defence against corrupted input or undetected data loss. The checker
//! therefore exempts a server once it has read a corrupted byte, started without records that were
//! durable, or received a message from an exempt server. The other servers' decisions are still
//! checked, and so are their final playlists unless an exempt server still runs. With three-phase
//! commit, the first corrupted byte exempts all servers, because it may close a link, which acts as
//! a partition. The verdict has a waiver for each of these.

mod checker;
mod explored;
mod generate;
mod grids;
mod taint;
mod up_sets;

pub use chatroom_commit::Defect;
pub use checker::{AGREEMENT, Judge, Replica, SPLIT, VALIDITY};
pub use explored::Explored;

use crate::monitor::CommitDecoder;
use crate::slow;
use chatroom_chat_world::advice::{refused, unknown_values};
use chatroom_commit::{Broken, Commit, Options, PaxosCommit};
use chatroom_core::{Node, Times};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::lines::ByLine;
use chatroom_sim::plan::{Plan, PlanError, fault};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use chatroom_sim::trace::{Record, RecordKind};
use generate::PIPELINE;
use std::marker::PhantomData;

/// Servers that keep a playlist by the protocol `P`, all with the same options.
#[derive(Clone, Debug)]
pub struct Playlists<P> {
    options: Options<Broken>,
    times: Times,
    protocol: PhantomData<fn() -> P>,
}

/// Returns servers with three-phase commit.
#[must_use]
pub fn servers() -> Playlists<Commit<Broken>> {
    playlists(None, None)
}

/// Returns servers that run three-phase commit with the injected bug `bug`.
#[must_use]
pub fn broken_servers(bug: Defect) -> Playlists<Commit<Broken>> {
    playlists(None, Some(bug))
}

/// Returns servers with Paxos Commit that tolerate `faults` failed acceptors, or as many as
/// possible if it is `None`. With 0 this is two-phase commit.
#[must_use]
pub fn paxos_servers(faults: Option<u32>) -> Playlists<PaxosCommit<Broken>> {
    playlists(faults, None)
}

/// Returns servers that run Paxos Commit with the injected bug `bug`.
#[must_use]
pub fn broken_paxos_servers(bug: Defect) -> Playlists<PaxosCommit<Broken>> {
    playlists(None, Some(bug))
}

fn playlists<P>(faults: Option<u32>, bug: Option<Defect>) -> Playlists<P> {
    Playlists {
        options: Options {
            faults,
            rules: Broken(bug),
            ..Options::default()
        },
        times: Times::default(),
        protocol: PhantomData,
    }
}

impl<P: Replica> Playlists<P> {
    /// Returns the algorithm as `--commit` names it, unless it is the default.
    fn algorithm(&self) -> Option<&'static str> {
        P::BY_MAJORITY.then_some(match self.options.faults {
            Some(0) => "2pc",
            _ => "paxos",
        })
    }
}

impl<P: Replica<Options = Options<Broken>>> World for Playlists<P> {
    type Machine = Node<P>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        let mut config = chatroom_core::Config::new(args.host.0.into(), args.hosts.into());
        config.seed = args.seed;
        config.incarnation = u64::from(args.incarnation) + 1;
        config.observe = true;
        config.protocol = self.options.clone();
        config.times = self.times.clone();
        match Node::new(config) {
            Ok(server) if self.options.rules.0.is_some() => server.without_witness(),
            Ok(server) => server,
            Err(error) => panic!("the defaults are out of their bounds: {error}"),
        }
    }
}

impl<P: Replica<Options = Options<Broken>>> Subject for Playlists<P> {
    type World = Self;
    type Judge = ByLine<Judge>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        let mut draft = generate::generate(seed, profile, !P::BY_MAJORITY);
        if let Some(name) = self.algorithm() {
            draft
                .plan
                .notes
                .insert("commit".to_owned(), name.to_owned());
        }
        draft
    }

    /// The plan's note (key-value setting) `pipeline` is the number of concurrent transactions, 1
    /// by default.
    fn prepare(&self, plan: &Plan) -> Result<(Self, ByLine<Judge>), PlanError> {
        let most = (u32::from(plan.hosts) - 1) / 2;
        let faults = self.options.faults.unwrap_or(most).min(most);
        let mut options = self.options.clone();
        if let Some(pipeline) = plan.notes.get(PIPELINE) {
            options.pipeline = pipeline.parse().unwrap_or(0);
            if let Err(error) = P::check(&options) {
                return fault(0, format!("the note {PIPELINE} {pipeline}: {error}"));
            }
        }
        let mut checker = Judge::new(plan, P::BY_MAJORITY.then_some(faults), options.pipeline > 1);
        if P::BY_MAJORITY {
            checker = checker.with_monitor(CommitDecoder {
                servers: plan.hosts,
                acceptors: 2 * faults + 1,
            });
        }
        let world = Self {
            options,
            times: slow::times(plan),
            ..*self
        };
        Ok((world, ByLine::new(checker)))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    /// Three-phase commit mistakes a server that it cannot reach for a dead one.
    fn default_profile(&self) -> Profile {
        if P::BY_MAJORITY {
            Profile::Swarm
        } else {
            Profile::Crash
        }
    }

    fn options(&self) -> String {
        let algorithm = self.algorithm().map(|name| format!(" --commit {name}"));
        let mode = algorithm.unwrap_or_default();
        let broken = |bug| format!(" --broken {bug}");
        let broken = self.options.rules.0.map_or_else(String::new, broken);
        format!(" --protocol commit{mode}{broken}")
    }

    fn advice(plan: &Plan) -> Vec<String> {
        let mut advice = unknown_values(plan, &[slow::KNOWN_TIMES]);
        advice.extend(refused::<P>(plan));
        advice
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&["commit", PIPELINE, slow::NOTE])
    }

    fn sometimes(mut checker: ByLine<Judge>) -> Sometimes {
        checker.observer().sometimes()
    }

    fn log(record: &Record) -> Option<String> {
        let decided = record.text.starts_with("commit ") || record.text.starts_with("abort ");
        (record.kind == RecordKind::Event && decided).then(|| record.text.clone())
    }
}
