//! Directives: the lines of a plan that instruct the simulated clients, supervisors and operator.
//!
//! Those react to what servers send, so a plan can't list their bytes. A directive is written as
//! something that client 0 of a host says. That client never connects, so the engine ignores the
//! line, while plans keep their format and can be shrunk like any other.

use crate::calendar::MAX_SKEW;
use crate::feed::FEED;
use crate::message::{Call, Lineage, Target, excerpt, fields};
use crate::rollout::Code;
use crate::search::Find;
use crate::{DAY, HOUR, MS};
use chatroom_agents::BUCKETS;
use chatroom_machine::Instant;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan, PlanError, fault};

/// What a client asks of an entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientCall {
    pub(crate) call: Call,
    pub(crate) lineage: Lineage,
    /// Whether the client submits it, and then fetches its result.
    pub(crate) is_submitted: bool,
}

impl From<Call> for ClientCall {
    fn from(call: Call) -> Self {
        Self {
            call,
            lineage: Lineage::default(),
            is_submitted: false,
        }
    }
}

impl ClientCall {
    pub(crate) const fn verb(&self) -> &'static str {
        if self.is_submitted { "submit" } else { "call" }
    }
}

/// What happens to each call of a handler, or to each background task of one function and owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The result of its first run is lost.
    Repeat,
    /// It is so slow that other calls and timers overtake it.
    Slow,
    /// The background task's attempts crash their worker after its function has run.
    Crash,
    /// They time out after its function has run.
    Timeout,
}

impl Fault {
    const ALL: [Self; 4] = [Self::Repeat, Self::Slow, Self::Crash, Self::Timeout];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Repeat => "repeat",
            Self::Slow => "slow",
            Self::Crash => "crash",
            Self::Timeout => "timeout",
        }
    }
}

/// The longest [`Span::Time`], which is more than any delay that servers accept.
pub(crate) const MAX_SPAN: u64 = 100 * 366 * DAY;

/// For how long a plan pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Span {
    Time(u64),
    /// Until `lead` before one of the pending timers, which are counted round and round.
    Timer {
        index: usize,
        lead: u64,
    },
}

/// A run of one of the application's workloads that waits for its results.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Session {
    /// The workload's.
    pub(crate) name: String,
    pub(crate) seed: u64,
    /// How many calls, sleeps and searches it may begin.
    pub(crate) steps: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Directive {
    /// A client makes a call, first at the directive's host.
    Call(ClientCall),
    /// A client fetches all pages of a `find`.
    Find(Find),
    /// The run begins with what this line says of an entity.
    Past(String),
    /// A client begins a session.
    Session(Session),
    /// From now on this handler or function has that fault.
    Fault(Fault, Target),
    /// From now on the date of the host's supervisor is ahead by this time.
    Skew(i64),
    /// All clocks advance by this time.
    Wait(u64),
    /// The faults end, and the rest of the plan is put off while time passes.
    Pass(Span),
    /// This version of the code takes over. For `overlap`, the other one runs calls too.
    Rollout { target: Code, overlap: u64 },
    /// From now on the built-in application declares that this type may do I/O, or does none.
    Io { kind: String, io: bool },
    /// The operator gives an entity type this many shards.
    Reshard { kind: String, shards: u16 },
    /// The host's supervisor disconnects for this time.
    Disconnect(u64),
    /// The operator adds the type of the [feed](crate::feed).
    Add,
    /// The operator removes that type.
    Remove,
    /// The operator takes a backup.
    Backup,
    /// The operator restores that type from the last backup.
    Restore,
    /// Once the faults have ended, the operator takes a backup, and restores it into a new grid.
    /// Nobody else reaches the servers meanwhile, so nothing that anybody has seen is lost.
    Relocate,
    /// A client subscribes to the feed, and pauses for this time after each reply.
    Subscribe(u64),
}

impl Directive {
    pub(crate) fn add_to(&self, plan: &mut Plan, at: u64, host: Host) {
        let text = match self {
            Self::Call(made) => {
                let ClientCall { call, lineage, .. } = made;
                format!("{}\t{}{}", made.verb(), call.encode(), lineage.encode())
            }
            Self::Find(find) => format!("find\t{}", find.encode(None)),
            Self::Past(line) => format!("past\t{line}"),
            Self::Session(Session { name, seed, steps }) => {
                format!("session\t{name}\t{seed}\t{steps}")
            }
            Self::Fault(fault, target) => format!("{}\t{}", fault.name(), target.encode()),
            Self::Skew(time) => format!("skew\t{}", time / MS.cast_signed()),
            Self::Wait(time) => format!("wait\t{}", time / MS),
            Self::Pass(Span::Time(time)) => format!("pass\t{}", time / MS),
            Self::Pass(Span::Timer { index, lead }) => format!("reach\t{index}\t{}", lead / MS),
            Self::Rollout { target, overlap } => match target {
                Code::New => format!("deploy\t{}", overlap / MS),
                Code::Old => format!("rollback\t{}", overlap / MS),
            },
            Self::Io { kind, io } => format!("io\t{kind}\t{io}"),
            Self::Reshard { kind, shards } => format!("reshard\t{kind}\t{shards}"),
            Self::Disconnect(time) => format!("disconnect\t{}", time / MS),
            Self::Add => "add".into(),
            Self::Remove => "remove".into(),
            Self::Backup => "backup".into(),
            Self::Restore => "restore".into(),
            Self::Relocate => "relocate".into(),
            Self::Subscribe(pause) => format!("subscribe\t{}", pause / MS),
        };
        plan.push(
            Instant::from_micros(at),
            Change::Say(Client { host, number: 0 }, text.into()),
        );
    }

    /// Returns the directive that `change` holds, with its host.
    pub(crate) fn of(change: &Change) -> Option<(Host, Self)> {
        let Change::Say(Client { host, number: 0 }, bytes) = change else {
            return None;
        };
        let up_to = |millis: &str, longest: u64| {
            let time = millis.parse::<u64>().ok()?.checked_mul(MS);
            time.filter(|time| *time <= longest)
        };
        let time = |millis| up_to(millis, HOUR);
        let text = str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains(['\n', '\r']))?;
        let directive = match fields(text) {
            [
                verb @ ("call" | "submit"),
                kind,
                key,
                handler,
                arguments,
                caller,
                trace,
                "",
            ] if arguments.starts_with('{') => Self::Call(ClientCall {
                call: Call::new(kind, key, handler, arguments),
                lineage: Lineage::new(caller, trace),
                is_submitted: verb == "submit",
            }),
            ["find", ..] => Self::Find(Find::parse(text.strip_prefix("find\t")?)?),
            ["past", ..] => Self::Past(text.strip_prefix("past\t")?.into()),
            ["session", name, seed, steps, "", ..] => Self::Session(Session {
                name: name.into(),
                seed: seed.parse().ok()?,
                steps: steps.parse().ok()?,
            }),
            ["skew", millis, "", ..] => {
                let skew = millis.parse::<i64>().ok()?.checked_mul(MS.cast_signed());
                Self::Skew(skew.filter(|skew| skew.unsigned_abs() <= MAX_SKEW)?)
            }
            ["wait", millis, "", ..] => Self::Wait(time(millis)?),
            ["pass", millis, "", ..] => Self::Pass(Span::Time(up_to(millis, MAX_SPAN)?)),
            ["reach", index, lead, "", ..] => Self::Pass(Span::Timer {
                index: index.parse().ok()?,
                lead: time(lead)?,
            }),
            [verb @ ("deploy" | "rollback"), overlap, "", ..] => Self::Rollout {
                target: if verb == "deploy" {
                    Code::New
                } else {
                    Code::Old
                },
                overlap: time(overlap)?,
            },
            ["io", kind, io, "", ..] => Self::Io {
                kind: kind.into(),
                io: io.parse().ok()?,
            },
            ["reshard", kind, shards, "", ..] => Self::Reshard {
                kind: kind.into(),
                shards: shards
                    .parse()
                    .ok()
                    .filter(|shards| (1..=BUCKETS).contains(shards))?,
            },
            ["disconnect", millis, "", ..] => Self::Disconnect(time(millis)?),
            ["add", "", ..] => Self::Add,
            ["remove", "", ..] => Self::Remove,
            ["backup", "", ..] => Self::Backup,
            ["restore", "", ..] => Self::Restore,
            ["relocate", "", ..] => Self::Relocate,
            ["subscribe", millis, "", ..] => Self::Subscribe(time(millis)?),
            [name, kind, key, handler, "", ..] => {
                let fault = Fault::ALL.into_iter().find(|fault| fault.name() == name)?;
                Self::Fault(fault, Target::new(kind, key, handler))
            }
            _ => return None,
        };
        Some((*host, directive))
    }

    /// Returns the directives of `plan`, in the order of their times.
    pub(crate) fn all(plan: &Plan) -> impl Iterator<Item = Self> {
        let mut events: Vec<_> = plan.events.iter().collect();
        events.sort_by_key(|event| event.at);
        events
            .into_iter()
            .filter_map(|event| Some(Self::of(&event.change)?.1))
    }

    /// Returns the version that this lets take over, and the overlap.
    pub(crate) const fn rollout(&self) -> Option<(Code, u64)> {
        let Self::Rollout { target, overlap } = *self else {
            return None;
        };
        Some((target, overlap))
    }

    /// Returns whether this is about the feed, in a plan that has it.
    pub(crate) fn concerns_feed(&self) -> bool {
        match self {
            Self::Call(made) => made.call.target.entity.kind == FEED,
            Self::Add | Self::Remove | Self::Backup | Self::Restore | Self::Subscribe(_) => true,
            Self::Find(_)
            | Self::Past(_)
            | Self::Session(_)
            | Self::Fault(..)
            | Self::Skew(_)
            | Self::Relocate
            | Self::Wait(_)
            | Self::Pass(_)
            | Self::Rollout { .. }
            | Self::Io { .. }
            | Self::Reshard { .. }
            | Self::Disconnect(_) => false,
        }
    }

    /// Checks that everything that clients do in `plan` is a directive that its grid can follow.
    pub(crate) fn check_all(plan: &Plan, has_feed: bool) -> Result<(), PlanError> {
        let is_valid = |(_, directive): (Host, Self)| {
            has_feed || matches!(directive, Self::Call(_)) || !directive.concerns_feed()
        };
        let mut changes = plan.events.iter().map(|event| &event.change);
        match changes
            .find(|change| change.client().is_some() && !Self::of(change).is_some_and(is_valid))
        {
            Some(change) => fault(
                0,
                format!(
                    "{}: expected client 0 to say call, submit, find, session, past, repeat, slow, crash, timeout, skew, wait, pass, reach, deploy, rollback, io, reshard, disconnect or relocate, or a directive for the note `feed`, with the fields in docs/reference/plans.md",
                    excerpt(&change.to_string())
                ),
            ),
            None => Ok(()),
        }
    }
}
