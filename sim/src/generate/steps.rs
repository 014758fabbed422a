//! The requests and faults of a small run. Faults centre on the *actor*: the server that has sent the
//! message which the step waited for.
//!
//! Evaluate any change to these probabilities with `tools/bench/detection.py`.

use super::aim::Cue;
use super::data_loss::disk_loss;
use super::draft::Trial;
use super::faults::{any_host, crash, links};
use super::majority::Majority;
use super::messages::message_fault;
use super::small::Material;
use super::trial::flight;
use crate::names::{Client, Host};
use crate::plan::{Change, Direction, DiskFault, Plan};
use crate::random::Choice;
use chatroom_machine::Duration;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A few clients write or read at about the same time.
    Request,
    /// Only a bare majority is connected, and some of its members are exchanged.
    Exchange,
    /// What the actor sends to some peers is held back.
    Hold,
    /// All that it sends is held back.
    Silence,
    /// What it has just sent to some peers is lost with their links.
    Break,
    /// Its next message to some peers is lost, duplicated or delayed.
    Disturb,
    Crash,
    Pause,
    /// A disk hangs, and its server crashes once others have heard what it did meanwhile.
    Forget,
    /// Some earlier faults end.
    Repair,
    /// The actor restarts with an empty disk.
    LoseDisk,
}

impl Step {
    /// Returns the kinds of steps of a run, each as many times as its weight. A run has only some of
    /// those that the plan allows, so that they repeat.
    fn weighted(hosts: u16, material: &Material, trial: &Trial, choice: Choice) -> Vec<Self> {
        let families = material.families;
        let exchanges = hosts > 2 && choice.on("exchanges").chance(400);
        let share = if exchanges { 200 } else { 600 };
        let has = |step: Self| choice.on("has").at(step as u64).chance(share);
        let crashes = families.crash && has(Self::Crash);
        let forgets = families.crash && material.has_volumes && has(Self::Forget);
        let holds = families.clog && has(Self::Hold);
        let pauses = families.pause && has(Self::Pause) && choice.on("pauses").chance(400);
        let weights = [
            (Self::Request, true, 1),
            (Self::Silence, families.clog && has(Self::Silence), 3),
            (Self::Exchange, exchanges, 8),
            (Self::Hold, holds, 2),
            (Self::Break, families.reset && has(Self::Break), 2),
            (Self::Disturb, trial.has_message_faults, 4),
            (Self::LoseDisk, trial.disk_losses > 0, 4),
            (Self::Crash, crashes, 4),
            (Self::Pause, pauses, 2),
            (Self::Forget, forgets, 3),
            (Self::Repair, crashes || holds || pauses, 1),
        ];
        let allowed = weights.into_iter().filter(|(_, is_allowed, _)| *is_allowed);
        allowed
            .flat_map(|(step, _, weight)| vec![step; weight])
            .collect()
    }
}

/// Times are in microseconds.
pub(super) struct Steps<'a> {
    /// The time of the current step.
    pub(super) now: u64,
    pub(super) running: BTreeSet<Host>,
    /// How many replies the client of each host expects, if it is connected.
    pub(super) unanswered: BTreeMap<Host, usize>,
    hosts: Vec<Host>,
    material: &'a Material,
    weighted: Vec<Step>,
    /// How many more disks may be lost.
    disk_losses: u64,
    /// The requests that are left.
    writes: &'a [Vec<u8>],
    reads: &'a [Vec<u8>],
    /// The servers of the latest requests.
    asked: Vec<Host>,
    actor: Host,
    /// The first receiver of the actor's message.
    receiver: Option<Host>,
    flight: u64,
    majority: Option<Majority>,
    /// The changes that would end the faults so far, apart from the majority's.
    repairs: Vec<Change>,
    /// The changes to make, in order, each with its time.
    agenda: Vec<(u64, Change)>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(plan: &Plan, material: &'a Material, trial: &Trial, choice: Choice) -> Self {
        Self {
            now: 0,
            running: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            hosts: (0..plan.hosts).map(Host).collect(),
            material,
            weighted: Step::weighted(plan.hosts, material, trial, choice),
            disk_losses: trial.disk_losses,
            writes: &material.writes,
            reads: &material.early_reads,
            asked: Vec::new(),
            actor: any_host(plan.hosts, choice),
            receiver: None,
            flight: flight(plan),
            majority: None,
            repairs: Vec::new(),
            agenda: Vec::new(),
        }
    }

    pub(super) fn asked(&self) -> &[Host] {
        &self.asked
    }

    /// Returns about how long a message travels at most.
    pub(super) const fn flight(&self) -> u64 {
        self.flight
    }

    pub(super) const fn aim_at(&mut self, cue: &Cue) {
        self.actor = cue.sender;
        self.receiver = cue.receiver;
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        self.agenda.first().map(|(at, _)| *at)
    }

    pub(super) fn next_change(&mut self) -> Option<Change> {
        let (_, change) = self.next_at().map(|_| self.agenda.remove(0))?;
        if let Change::Say(client, _) = change {
            self.unanswered
                .entry(client.host)
                .and_modify(|count| *count += 1);
        }
        Some(change)
    }

    /// Takes the first step: requests, in a cluster that may be divided or have slow links.
    pub(super) fn open(&mut self, choice: Choice) {
        if self.weighted.contains(&Step::Exchange) && choice.on("excludes").chance(800) {
            self.exchange(self.actor, choice.on("exclusion"));
        } else if self.material.families.lag && choice.on("skews").chance(700) {
            self.skew(choice.on("skew"));
        }
        self.request(choice);
    }

    /// Takes any further step.
    pub(super) fn take(&mut self, choice: Choice) {
        let step = choice.on("kind").pick(&self.weighted);
        let step = step.copied().unwrap_or(Step::Request);
        let anyone = choice.on("host").pick(&self.hosts);
        let anyone = anyone.filter(|_| choice.on("anyone").chance(150));
        let victim = anyone.copied().unwrap_or(self.actor);
        match step {
            Step::Request => {}
            Step::Exchange => self.exchange(victim, choice),
            Step::Hold => self.hold(self.some_links(victim, choice)),
            Step::Silence => self.hold(links(&[victim], &self.hosts, false)),
            Step::Break => self.make(
                self.some_links(victim, choice)
                    .into_iter()
                    .map(Change::Reset),
            ),
            Step::Disturb => {
                let links = self.some_links(self.actor, choice).into_iter();
                self.make(links.map(|link| message_fault(link.from, link.to, choice)));
            }
            Step::Crash => self.crash(victim, choice),
            Step::LoseDisk if self.disk_losses > 0 => {
                self.disk_losses -= 1;
                self.make(disk_loss(victim));
                self.make([Change::Start(victim)]);
            }
            Step::LoseDisk => self.crash(victim, choice),
            Step::Pause => self.begin(Change::Pause(victim), Change::Resume(victim)),
            Step::Forget => {
                let receiver = self.receiver.filter(|_| choice.on("receiver").chance(400));
                self.forget(receiver.unwrap_or(victim), choice);
            }
            Step::Repair => {
                choice.on("repairs").shuffle(&mut self.repairs);
                let kept = choice.on("kept").below(self.repairs.len() as u64);
                let repairs = self.repairs.split_off(kept as usize);
                self.make(repairs);
            }
        }
        if step == Step::Request || choice.on("asks").chance(350) {
            self.request(choice.on("request"));
        }
    }

    /// Ends all faults. What earlier steps have left on the agenda is dropped, since it may be a write.
    pub(super) fn heal(&mut self) {
        self.agenda.clear();
        self.make([Change::Heal]);
        let down = self
            .hosts
            .iter()
            .filter(|host| !self.running.contains(host));
        let starts: Vec<_> = down.copied().map(Change::Start).collect();
        self.make(starts);
    }

    /// Crashes and restarts all servers, and returns whether the plan allows that. The engine ignores
    /// the crashes beyond the subject's limit.
    pub(super) fn restart(&mut self, choice: Choice) -> bool {
        if !self.material.families.crash {
            return false;
        }
        let mut hosts = self.hosts.clone();
        choice.on("order").shuffle(&mut hosts);
        self.make(hosts.iter().flat_map(|host| crash(*host, choice)));
        self.make(hosts.into_iter().map(Change::Start));
        true
    }

    /// Sends a round of the last reads.
    pub(super) fn read_everywhere(&mut self, round: usize) {
        let reads = &self.material.last_reads[round * self.hosts.len()..];
        for (host, read) in self.hosts.clone().into_iter().zip(reads) {
            self.send(host, read, self.now);
        }
    }

    fn make(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.make_at(self.now, changes);
    }

    fn make_at(&mut self, at: u64, changes: impl IntoIterator<Item = Change>) {
        let index = self.agenda.partition_point(|(other, _)| *other <= at);
        let changes = changes.into_iter().map(|change| (at, change));
        self.agenda.splice(index..index, changes);
    }

    fn send(&mut self, host: Host, request: &[u8], at: u64) {
        let client = Client { host, number: 0 };
        let say = |bytes: &[u8]| Change::Say(client, bytes.to_vec());
        if let Entry::Vacant(entry) = self.unanswered.entry(host) {
            entry.insert(0);
            self.make([Change::Open(client, self.material.listener)]);
            self.make(self.material.greeting.map(say));
        }
        self.make_at(at, [say(request)]);
    }

    /// Sends a few requests, each to another server. The first of a run is a write.
    fn request(&mut self, choice: Choice) {
        let mut hosts: Vec<_> = self.running.iter().copied().collect();
        choice.on("hosts").shuffle(&mut hosts);
        if let Some(majority) = &self.majority
            && choice.on("members").chance(800)
        {
            hosts.sort_by_key(|host| !majority.members().contains(host));
        }
        // It may be a leader, which alone accepts requests.
        if choice.on("at the actor").chance(200) {
            hosts.sort_by_key(|host| *host != self.actor);
        }
        let is_first = self.asked.is_empty();
        let least = 1 + u64::from(is_first && self.majority.is_none());
        let most = least + choice.on("many").below(5);
        hosts.truncate(choice.on("count").between(least, most) as usize);
        let spread = self.flight * choice.on("spread").below(3);
        for (index, host) in (0..).zip(&hosts) {
            let choice = choice.at(index);
            let share = match (is_first, index) {
                (true, 0) => 1000,
                (true, _) => 750,
                (false, _) => 400,
            };
            let request = if choice.on("writes").chance(share) {
                self.writes.split_off_first()
            } else {
                self.reads.split_off_first()
            };
            if let Some(request) = request {
                let delay = choice.on("delay").below(spread * index.min(1));
                self.send(*host, request, self.now + delay);
            }
        }
        self.actor = hosts.first().copied().unwrap_or(self.actor);
        self.asked = hosts;
    }

    /// Makes some links slow, so that servers see the same messages in different orders.
    fn skew(&mut self, choice: Choice) {
        let most = self.flight << choice.on("by").between(1, 3);
        for (index, link) in (0..).zip(links(&self.hosts, &self.hosts, false)) {
            let choice = choice.at(index);
            if choice.chance(400) {
                let lag = Duration::from_micros(choice.on("by").between(most / 2, most));
                self.make([Change::Lag(link, lag)]);
            }
        }
        self.flight += most / 2;
    }

    fn begin(&mut self, fault: Change, repair: Change) {
        if !self.repairs.contains(&repair) {
            self.make([fault]);
            self.repairs.push(repair);
        }
    }

    fn hold(&mut self, links: Vec<Direction>) {
        for link in links {
            self.begin(Change::Clog(link), Change::Unclog(link));
        }
    }

    /// Returns the links from a server to one or more of its peers.
    fn some_links(&self, from: Host, choice: Choice) -> Vec<Direction> {
        let mut links = links(&[from], &self.hosts, false);
        choice.on("peers").shuffle(&mut links);
        links.truncate(choice.on("links").between(1, links.len() as u64) as usize);
        links
    }

    fn forget(&mut self, victim: Host, choice: Choice) {
        let hang = |is_on| Change::Disk(victim, DiskFault::Hang(is_on));
        self.make([hang(true)]);
        let at = self.now + choice.on("stall").between(self.flight, 3 * self.flight);
        self.make_at(at, crash(victim, choice.on("fate")));
        self.make_at(at, [hang(false), Change::Start(victim)]);
    }

    fn crash(&mut self, victim: Host, choice: Choice) {
        self.make(crash(victim, choice.on("fate")));
        if choice.on("bounces").chance(300) {
            self.make([Change::Start(victim)]);
        } else {
            self.repairs.push(Change::Start(victim));
        }
    }

    fn exchange(&mut self, leaver: Host, choice: Choice) {
        let is_first = self.majority.is_none();
        if is_first {
            let hosts = self.hosts.len() as u16;
            self.majority = Majority::draw(hosts, self.material.families, choice);
        }
        let Some(majority) = &mut self.majority else {
            return;
        };
        let mut changes = majority.exchange(leaver, choice);
        if is_first {
            changes = majority.exclude_outsiders(choice);
        }
        self.make(changes);
    }
}
