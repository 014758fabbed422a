//! The system under test for any service on the replicated log.

use super::generate::{MEMORY, SNAPSHOT_NOTE};
use crate::monitor::LogDecoder;
use crate::slow;
use chatroom_chat_world::advice::{DURABILITY, refused, unknown_values};
use chatroom_core::{Node, Times};
use chatroom_paxos::{
    Broken, ChatRoom, Defect, InitialQuorum, Options, Paxos, StateMachine, Value,
};
use chatroom_sim::disk::{DiskError, SimDisk};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, DiskFault, LOSES_DISKS_NOTE, Plan, PlanError, fault};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use chatroom_sim::trace::{Record, RecordKind};
use chatroom_storage::Disk;
use std::marker::PhantomData;

/// The default for the minimum size of the commands between two snapshots, in bytes.
const SNAPSHOT: usize = 2_000;

/// A service that can be simulated.
pub trait Service: StateMachine + 'static {
    /// Checks a run.
    type Judge: LineObserver<Node<Paxos<Self, Broken>>>;

    /// The command-line options that select the service, each preceded by a space.
    const OPTIONS: &'static str;

    /// Returns the draft of a seed's plan.
    fn draft(seed: u64, profile: Profile) -> Draft<'static>;

    /// Creates a checker for a run of this plan.
    fn judge(plan: &Plan) -> Self::Judge;

    /// Takes the checker's coverage counters, which say how often each interesting case occurred.
    fn sometimes(checker: &mut Self::Judge) -> Sometimes;
}

/// The system under test for the replicated service `S`. All servers have the same injected bug, or
/// none.
#[derive(Clone, Copy, Debug)]
pub struct Servers<S> {
    rules: Broken,
    group: Group,
    snapshot: usize,
    /// Whether the servers use the timeouts for wide-area networks.
    is_wan: bool,
    /// Whether the plan restores an old disk image, or shortens or removes a file.
    loses_records: bool,
    service: PhantomData<fn() -> S>,
}

impl<S> Servers<S> {
    /// Creates the system under test, with the injected bug `bug` if one is given.
    #[must_use]
    pub fn new(bug: Option<Defect>) -> Self {
        Self {
            rules: Broken(bug),
            group: Group::default(),
            snapshot: SNAPSHOT,
            is_wan: false,
            loses_records: false,
            service: PhantomData,
        }
    }

    /// Returns whether divergence checks and rollback detection are off, so that servers do not exit
    /// before the checker sees an injected bug. A plan that rolls files back would then fail with
    /// any bug, and prove nothing about it. Ids would also repeat after a restore.
    fn lacks_witness(&self) -> bool {
        let bug = self.rules.0;
        bug.is_some_and(|bug| bug == Defect::CopyUnnoticed || !self.loses_records)
    }
}

/// The settings shared by all servers of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Group {
    pub(super) initial_quorum: InitialQuorum,
    /// Whether servers keep their state only in memory, and so lose it when they exit.
    pub(super) is_ephemeral: bool,
}

impl Group {
    /// Returns the group of a plan. It begins with a majority, unless the plan loses disks: a lost
    /// disk is certain to be noticed only in a group that began with all members.
    pub(super) fn of(plan: &Plan) -> Self {
        let is_ephemeral = plan
            .notes
            .get(MEMORY.0)
            .is_some_and(|note| note == MEMORY.1);
        let loses = |change: &Change| matches!(change, Change::Disk(_, DiskFault::Lose));
        let initial_quorum = if plan.notes.contains_key(LOSES_DISKS_NOTE)
            || plan.events.iter().any(|event| loses(&event.change))
        {
            InitialQuorum::All
        } else {
            InitialQuorum::Majority
        };
        Self {
            initial_quorum,
            is_ephemeral,
        }
    }
}

/// Returns the monitor's decoder for the [`Servers`] of a plan.
pub(crate) fn decoder(plan: &Plan) -> LogDecoder {
    LogDecoder {
        servers: plan.hosts,
        is_durable: !Group::of(plan).is_ephemeral,
    }
}

impl<S: Service> World for Servers<S> {
    type Machine = Node<Paxos<S, Broken>>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        let id = args.host.0.into();
        let servers = args.hosts.into();
        let mut config = chatroom_core::Config::<Options<Broken>>::new(id, servers);
        config.seed = args.seed;
        config.incarnation = u64::from(args.incarnation) + 1;
        // Small, so that there are many snapshots, and servers that were away need them.
        config.protocol.snapshot = self.snapshot;
        config.protocol.rules = self.rules;
        config.protocol.initial_quorum = self.group.initial_quorum;
        config.ephemeral = self.group.is_ephemeral;
        config.observe = true;
        if self.is_wan {
            config.times = Times::wan();
        }
        match Node::new(config) {
            Ok(server) if self.lacks_witness() && !S::ISSUES_IDS => server
                .without_witness()
                .with_injected_bug(Paxos::disable_audit),
            Ok(server) => server,
            Err(error) => panic!("the defaults are out of their bounds: {error}"),
        }
    }

    fn disk(&self, _: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        if self.rules.0 == Some(Defect::ExitsWhenFull) {
            disk.hide_lack_of_space();
        }
        Box::new(disk)
    }
}

impl<S: Service> Subject for Servers<S> {
    type World = Self;
    type Judge = ByLine<S::Judge>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        S::draft(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self, ByLine<S::Judge>), PlanError> {
        let snapshot = match plan
            .notes
            .get(SNAPSHOT_NOTE)
            .map(|note| (note, note.parse()))
        {
            None => SNAPSHOT,
            Some((_, Ok(bytes @ 1..=1_000_000))) => bytes,
            Some((note, _)) => {
                return fault(
                    0,
                    format!("the note {SNAPSHOT_NOTE} {note:?}: expected 1 to 1000000"),
                );
            }
        };
        let servers = Self {
            snapshot,
            group: Group::of(plan),
            is_wan: slow::times(plan) == Times::wan(),
            loses_records: plan.events.iter().any(|event| {
                use DiskFault::{CutFile, LoseFile, Restore};
                matches!(
                    event.change,
                    Change::Disk(_, Restore | CutFile(_) | LoseFile(_))
                )
            }),
            ..*self
        };
        Ok((servers, ByLine::new(S::judge(plan))))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    fn options(&self) -> String {
        let broken = |bug| format!(" --broken {bug}");
        S::OPTIONS.to_owned() + &self.rules.0.map_or_else(String::new, broken)
    }

    fn advice(plan: &Plan) -> Vec<String> {
        let mut advice = unknown_values(plan, &[DURABILITY, slow::KNOWN_TIMES]);
        advice.extend(refused::<Paxos<S, Broken>>(plan));
        advice
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&[MEMORY.0, SNAPSHOT_NOTE, slow::NOTE])
    }

    fn sometimes(mut checker: ByLine<S::Judge>) -> Sometimes {
        S::sometimes(checker.observer())
    }

    fn log(record: &Record) -> Option<String> {
        // The log that clients see has neither no-ops nor changes of the members, nor the ids of
        // the lab's messages.
        let (_, value) = record.text.strip_prefix("decided ")?.split_once(' ')?;
        let value = Value::parse(value)?;
        let texts = value
            .entries()
            .map(|entry| match entry.command.split_once(' ') {
                Some((_, word)) if S::WORD == ChatRoom::WORD => word,
                _ => entry.command.trim_start_matches('='),
            });
        let texts = texts.collect::<Vec<_>>().join(", ");
        (record.kind == RecordKind::Event && !texts.is_empty()).then_some(texts)
    }
}
