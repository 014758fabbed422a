//! Keeps only a bare majority of the servers together, and exchanges its members.
//!
//! Quorum protocols rely on the one server that two successive majorities share. While all servers
//! are connected, a second copy hides it if that server forgets or misreports something.

use super::faults::{Kind, crash, links};
use super::{Commands, Families, MS, PlanBuilder, WARM_UP};
use crate::names::Host;
use crate::plan::{Change, Connects};
use crate::random::Choice;

/// How the other servers are kept out of the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exclusion {
    /// Their connections break, which both sides notice at once.
    Refuse,
    /// Their traffic is dropped, so it may still arrive later.
    Cut,
    Crash,
    Pause,
}

#[derive(Clone, Debug)]
pub(super) struct Majority {
    exclusion: Exclusion,
    /// Whether members may also crash and restart at once.
    may_crash: bool,
    members: Vec<Host>,
    outsiders: Vec<Host>,
}

impl Majority {
    /// Returns `None` if `families` has no fault that can exclude a server.
    pub(super) fn draw(hosts: u16, families: Families, choice: Choice) -> Option<Self> {
        let weights = [
            (Exclusion::Refuse, families.connects && families.reset, 6),
            (Exclusion::Cut, families.cut, 2),
            (Exclusion::Crash, families.crash, 2),
            (Exclusion::Pause, families.pause, 1),
        ];
        let allowed = weights.into_iter().filter(|(_, is_allowed, _)| *is_allowed);
        let weighted: Vec<_> = allowed
            .flat_map(|(exclusion, _, weight)| vec![exclusion; weight])
            .collect();
        let mut members: Vec<_> = (0..hosts).map(Host).collect();
        choice.on("members").shuffle(&mut members);
        let &exclusion = choice.on("exclusion").pick(&weighted)?;
        Some(Self {
            exclusion,
            // A crash would end a pause.
            may_crash: families.crash && exclusion != Exclusion::Pause,
            outsiders: members.split_off(members.len() / 2 + 1),
            members,
        })
    }

    pub(super) fn members(&self) -> &[Host] {
        &self.members
    }

    pub(super) const fn may_crash(&self) -> bool {
        self.may_crash
    }

    /// Returns whether `host` should restart at once after a crash.
    pub(super) fn should_run(&self, host: Host) -> bool {
        self.exclusion != Exclusion::Crash || self.members.contains(&host)
    }

    /// Draws how much longer the members may need to notice an exchange, in microseconds.
    pub(super) fn delay(&self, choice: Choice) -> u64 {
        match self.exclusion {
            Exclusion::Refuse | Exclusion::Crash => 0,
            Exclusion::Cut | Exclusion::Pause => choice.on("notice").below(1_200 * MS),
        }
    }

    /// Returns the changes that keep the outsiders away from a cluster without faults.
    pub(super) fn exclude_outsiders(&self, choice: Choice) -> Vec<Change> {
        self.exclusion
            .separate(&self.outsiders, &self.members, choice)
    }

    /// Replaces the member `leaver`, and often further ones, by outsiders.
    pub(super) fn exchange(&mut self, leaver: Host, choice: Choice) -> Vec<Change> {
        choice.on("members").shuffle(&mut self.members);
        choice.on("outsiders").shuffle(&mut self.outsiders);
        self.members.sort_by_key(|member| *member != leaver);
        // Exchanging all outsiders leaves the least overlap.
        let count = if choice.on("all").chance(700) {
            self.outsiders.len()
        } else {
            1
        };
        let (leavers, members) = self.members.split_at_mut(count);
        let (joiners, outsiders) = self.outsiders.split_at_mut(count);
        let changes = match self.exclusion {
            Exclusion::Refuse | Exclusion::Cut => [
                self.exclusion.separate(leavers, members, choice),
                self.exclusion.separate(joiners, outsiders, choice),
                self.exclusion.unite(leavers, outsiders),
                self.exclusion.unite(joiners, members),
            ]
            .concat(),
            Exclusion::Crash | Exclusion::Pause => [
                self.exclusion.unite(joiners, members),
                self.exclusion.separate(leavers, members, choice),
            ]
            .concat(),
        };
        leavers.swap_with_slice(joiners);
        changes
    }
}

impl Exclusion {
    /// Returns the changes that keep `hosts` away from `others`.
    fn separate(self, hosts: &[Host], others: &[Host], choice: Choice) -> Vec<Change> {
        let links = links(hosts, others, true).into_iter();
        let hosts = hosts.iter().copied();
        match self {
            Self::Refuse => links
                .flat_map(|link| {
                    [
                        Change::Connects(link, Connects::Refused),
                        Change::Reset(link),
                    ]
                })
                .collect(),
            Self::Cut => links.map(Change::Cut).collect(),
            Self::Crash => hosts
                .flat_map(|host| crash(host, choice.on("fate")))
                .collect(),
            Self::Pause => hosts.map(Change::Pause).collect(),
        }
    }

    /// Returns the changes that undo [`separate`](Self::separate).
    fn unite(self, hosts: &[Host], others: &[Host]) -> Vec<Change> {
        let links = links(hosts, others, true).into_iter();
        let hosts = hosts.iter().copied();
        match self {
            Self::Refuse => links
                .map(|link| Change::Connects(link, Connects::Work))
                .collect(),
            Self::Cut => links.map(Change::Mend).collect(),
            Self::Crash => hosts.map(Change::Start).collect(),
            Self::Pause => hosts.map(Change::Resume).collect(),
        }
    }
}

impl<C: Commands> PlanBuilder<'_, C> {
    /// Excludes the first outsiders, and leaves the exchanges to the trial run. Returns `None` if
    /// this plan can have no majority schedule.
    pub(super) fn add_majority(&mut self) -> Option<Majority> {
        let choice = self.choice.on("majority");
        let hosts = self.plan.hosts;
        let majority = Majority::draw(hosts, self.families, choice)?;
        let &outsider = majority.outsiders.first()?;
        if !self.has_requests(choice) {
            return None;
        }
        if majority.may_crash {
            // A subject that removes crashes should find one here, and not only after the trial run.
            let crash = Kind::Crash.draw(hosts, outsider, choice);
            for (at, change) in crash.schedule(WARM_UP..WARM_UP + MS, choice) {
                self.push(at, change);
            }
        }
        for change in majority.exclude_outsiders(choice) {
            self.push(WARM_UP + 2 * MS, change);
        }
        Some(majority)
    }
}
