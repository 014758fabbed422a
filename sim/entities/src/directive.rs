//! Directives: the lines of a plan that instruct the simulated clients, supervisors and operator.
//!
//! Those react to what servers send, so a plan can't list their bytes. A directive is written as
//! something that client 0 of a host says. That client never connects, so the engine ignores the
//! line, while plans keep their format and can be shrunk like any other.

use crate::feed::FEED;
use crate::message::{Call, Target, excerpt, fields};
use crate::{HOUR, MS};
use chatroom_agents::BUCKETS;
use chatroom_machine::Instant;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan, PlanError, fault};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Directive {
    /// A client makes a call, first at the directive's host.
    Call(Call),
    /// From now on this handler runs twice for each call.
    Repeat(Target),
    /// From now on this handler is so slow that other calls and timers overtake it.
    Slow(Target),
    /// All clocks advance by this time.
    Wait(u64),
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
    /// A client subscribes to the feed, and pauses for this time after each reply.
    Subscribe(u64),
}

impl Directive {
    pub(crate) fn add_to(&self, plan: &mut Plan, at: u64, host: Host) {
        let text = match self {
            Self::Call(call) => format!("call\t{}", call.encode()),
            Self::Repeat(target) => format!("repeat\t{}", target.encode()),
            Self::Slow(target) => format!("slow\t{}", target.encode()),
            Self::Wait(time) => format!("wait\t{}", time / MS),
            Self::Reshard { kind, shards } => format!("reshard\t{kind}\t{shards}"),
            Self::Disconnect(time) => format!("disconnect\t{}", time / MS),
            Self::Add => "add".into(),
            Self::Remove => "remove".into(),
            Self::Backup => "backup".into(),
            Self::Restore => "restore".into(),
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
        let time = |millis: &str| {
            millis
                .parse::<u64>()
                .ok()?
                .checked_mul(MS)
                .filter(|time| *time <= HOUR)
        };
        let text = str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains(['\n', '\r']))?;
        let directive = match fields(text) {
            ["call", kind, key, handler, arguments, ""] if arguments.starts_with('{') => {
                Self::Call(Call::new(kind, key, handler, arguments))
            }
            ["repeat", kind, key, handler, "", ""] => Self::Repeat(Target::new(kind, key, handler)),
            ["slow", kind, key, handler, "", ""] => Self::Slow(Target::new(kind, key, handler)),
            ["wait", millis, "", ..] => Self::Wait(time(millis)?),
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
            ["subscribe", millis, "", ..] => Self::Subscribe(time(millis)?),
            _ => return None,
        };
        Some((*host, directive))
    }

    /// Returns the directives of `plan`, in the order of their times.
    pub(crate) fn all(plan: &Plan) -> impl Iterator<Item = Self> {
        let mut events = Vec::from_iter(&plan.events);
        events.sort_by_key(|event| event.at);
        events
            .into_iter()
            .filter_map(|event| Some(Self::of(&event.change)?.1))
    }

    /// Returns whether this is about the feed, in a plan that has it.
    pub(crate) fn concerns_feed(&self) -> bool {
        match self {
            Self::Call(call) => call.target.entity.kind == FEED,
            Self::Add | Self::Remove | Self::Backup | Self::Restore | Self::Subscribe(_) => true,
            Self::Repeat(_)
            | Self::Slow(_)
            | Self::Wait(_)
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
                    "{}: expected client 0 to say call, repeat, slow, wait, reshard or disconnect, or a directive for the note `feed`, with the fields in docs/internals/PLANS.md",
                    excerpt(&change.to_string())
                ),
            ),
            None => Ok(()),
        }
    }
}
