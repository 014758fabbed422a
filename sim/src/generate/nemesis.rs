//! Decides during a trial run when clients send requests, and which state changes trigger a fault.
//!
//! Evaluate any change to these probabilities with `tools/bench/detection.py`.

use super::aim::{Cue, Cues};
use super::data_loss::disk_loss;
use super::draft::{Tactic, Trial};
use super::exchanges::{Exchange, Exchanges, Rounds};
use super::faults::{Kind, any_host};
use super::interruptions::Interruptions;
use super::kinds::DescribeTo;
use super::lossy::LossyLinks;
use super::messages::message_fault;
use super::traffic::{Traffic, burst_size};
use super::trial::{Director, flight};
use super::{MS, WARM_UP};
use crate::names::Host;
use crate::observer::{Context, DiskEvent, Ending, Event, Observer, Violation};
use crate::plan::{Change, Plan};
use crate::random::Choice;
use chatroom_machine::Machine;
use std::collections::BTreeMap;

/// The least time from a burst of requests to the heal, in which a slow protocol can work it off.
const DRAIN: u64 = 3_000 * MS;

enum Action {
    Change(Change),
    /// This many pipelined requests.
    Requests(Host, usize),
    /// A request to any host, after which the next tick is scheduled.
    Tick,
}

/// Watches the run, and decides on requests and faults. Times are in microseconds.
pub(super) struct Nemesis<'a> {
    plan: &'a Plan,
    /// The kinds of single faults to aim at cues.
    kinds: &'a [Kind],
    exchanges: Option<Box<dyn Rounds>>,
    /// Whether a server that crashes by itself may be started again.
    may_restart: bool,
    has_message_faults: bool,
    lossy: Option<LossyLinks>,
    /// How many more disks may be lost, and from when on.
    disk_losses: (u64, u64),
    /// How often each kind of message has been a cue since then.
    cue_counts: BTreeMap<u64, u64>,
    /// The factor for all times that depend on the protocol's timeouts.
    scale: u64,
    traffic: Traffic<'a>,
    cues: Cues,
    describe: DescribeTo<'a>,
    choice: Choice,
    /// By time, and then in the order in which they were scheduled.
    agenda: BTreeMap<(u64, u64), Action>,
    scheduled: u64,
    /// No fault is aimed before this time.
    rests_until: u64,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(plan: &'a Plan, trial: &'a Trial, describe: DescribeTo<'a>) -> Self {
        let choice = Choice::seed(plan.seed).on("nemesis");
        let flight = flight(plan);
        let mut kinds = &[][..];
        let mut exchanges: Option<Box<dyn Rounds>> = None;
        let may_restart = match &trial.tactic {
            Tactic::Strikes(strikes) => {
                kinds = strikes;
                kinds.contains(&Kind::Crash)
            }
            Tactic::Majority(majority) => {
                let rounds = Exchanges::new(majority.clone(), flight, trial.scale, choice);
                exchanges = Some(Box::new(rounds));
                majority.may_crash()
            }
            Tactic::Interruptions(majority) => {
                let rounds = Interruptions::new(majority.clone(), flight, trial.scale, choice);
                exchanges = Some(Box::new(rounds));
                majority.may_crash()
            }
            Tactic::Small(_) => unreachable!("a race directs small runs"),
        };
        let faulty_time = plan.phases.heal.as_micros().saturating_sub(WARM_UP);
        let first_loss = WARM_UP
            + choice
                .on("first loss")
                .below(faulty_time >> choice.on("soon").below(8));
        let mut nemesis = Self {
            plan,
            kinds,
            exchanges,
            may_restart,
            has_message_faults: trial.has_message_faults,
            lossy: LossyLinks::draw(choice.on("lossy")).filter(|_| trial.has_message_faults),
            disk_losses: (trial.disk_losses, first_loss),
            cue_counts: BTreeMap::new(),
            scale: trial.scale,
            traffic: Traffic::new(&trial.requests),
            cues: Cues::new(trial.scale),
            describe,
            choice,
            agenda: BTreeMap::new(),
            scheduled: 0,
            rests_until: WARM_UP,
        };
        nemesis.schedule(WARM_UP, Action::Tick);
        nemesis
    }

    fn schedule(&mut self, at: u64, action: Action) {
        if at < self.plan.phases.heal.as_micros() {
            self.agenda.insert((at, self.scheduled), action);
            self.scheduled += 1;
        }
    }

    /// Schedules a change. After a start, clients connect as they did after the host's first one.
    fn schedule_change(&mut self, at: u64, change: Change) {
        self.schedule(at, Action::Change(change.clone()));
        if let Change::Start(host) = change {
            let events = self.plan.events.iter();
            let mut events = events.skip_while(|event| event.change != change);
            let started = events.next().map(|event| event.at);
            for event in events.take_while(|event| Some(event.at) == started) {
                if event
                    .change
                    .client()
                    .is_some_and(|client| client.host == host)
                {
                    self.schedule(at, Action::Change(event.change.clone()));
                }
            }
        }
    }

    /// Ends the earlier aimed faults early. If each fault begins as the last one ends, successive
    /// majorities overlap as little as possible.
    fn repair_by(&mut self, deadline: u64) {
        for ((at, _), action) in self.agenda.split_off(&(deadline + 1, 0)) {
            let is_repair = matches!(action, Action::Change(_));
            self.schedule(if is_repair { deadline } else { at }, action);
        }
    }

    fn react(&mut self, cue: &Cue, now: u64, step: u64) {
        let choice = self.choice.on("cue").at(step);
        if now >= WARM_UP && cue.receiver.is_some() && choice.on("asks").chance(500) {
            self.schedule(now + 1, Action::Requests(cue.sender, 1));
        }
        if let Some(receiver) = cue.receiver
            && self.has_message_faults
            && now >= WARM_UP
            && choice.on("message").chance(250)
        {
            self.schedule_change(now + 1, message_fault(cue.sender, receiver, choice));
        }
        self.take_disk(cue, now, choice.on("loss"));
        let exchanges = self.exchanges.as_mut();
        if let Some(exchange) = exchanges.and_then(|rounds| rounds.react(cue, now, choice)) {
            self.exchange(exchange, now);
        }
        // Each run concentrates on a few kinds of lines, so that the other steps of the protocol
        // succeed, and the same step fails several times in a row.
        let habit = self.choice.on("habit").at(cue.kind);
        if now >= self.rests_until && habit.chance(500) && choice.chance(600) {
            let style = if choice.on("varies").chance(500) {
                choice
            } else {
                habit
            };
            self.strike(cue, now, style, choice);
        }
    }

    /// May take the disk of a server that has just sent a message. The rarer the kind, the likelier.
    fn take_disk(&mut self, cue: &Cue, now: u64, choice: Choice) {
        let (left, earliest) = self.disk_losses;
        if left == 0 || cue.receiver.is_none() {
            return;
        }
        let count = self.cue_counts.entry(cue.kind).or_default();
        *count += 1;
        let back = now + 1 + self.scale * Kind::Crash.length(choice);
        let has_time = now >= earliest && back < self.plan.phases.heal.as_micros();
        if has_time && choice.below(4 + *count) == 0 {
            self.disk_losses = (
                left - 1,
                back + self.scale * choice.on("rest").below(2_000 * MS),
            );
            for change in disk_loss(cue.sender) {
                self.schedule_change(now + 1, change);
            }
            self.schedule_change(back, Change::Start(cue.sender));
        }
    }

    /// Sends several requests at once, which leave a leader with entries that no majority has.
    fn burst(&mut self, host: Host, now: u64, at: u64, count: u64) {
        if at + DRAIN * self.scale < self.plan.phases.heal.as_micros() {
            let at = at.saturating_sub(flight(self.plan) / 2).max(now + 1);
            self.schedule(at, Action::Requests(host, count as usize));
        }
    }

    fn exchange(&mut self, exchange: Exchange, now: u64) {
        if exchange.end >= self.plan.phases.heal.as_micros() {
            self.exchanges = None;
            return;
        }
        if let Some((host, at, count)) = exchange.burst {
            self.burst(host, now, at, count);
        }
        for (at, change) in exchange.changes {
            self.schedule_change(at, change);
        }
        self.cues.forget();
    }

    /// Aims a fault at a cue. `style` draws its kind, victim and timing, and `choice` the details.
    fn strike(&mut self, cue: &Cue, now: u64, style: Choice, choice: Choice) {
        let Some(&kind) = style.on("kind").pick(self.kinds) else {
            return;
        };
        let receiver = cue.receiver.filter(|_| style.on("receiver").chance(400));
        let victim = receiver.unwrap_or(cue.sender);
        let fault = kind.draw(self.plan.hosts, victim, choice);
        // Before the line arrives, around its arrival, or a few messages later.
        let flight = flight(self.plan);
        let longest_delay = [0, 0, flight, 4 * flight][style.on("timing").below(4) as usize];
        let mut begin = now + choice.on("delay").between(1, longest_delay);
        // The sender may forget what it has said, and the receiver fails once it has relied on it.
        let bounces = receiver.is_some()
            && self.kinds.contains(&Kind::Crash)
            && style.on("bounces").chance(600);
        if bounces {
            begin = now + flight + 1;
        }
        let end = begin + self.scale * kind.length(choice);
        if end >= self.plan.phases.heal.as_micros() {
            return;
        }
        self.rests_until = begin + self.scale * choice.on("rest").below(150 * MS);
        if self.choice.on("rolling").chance(600) {
            self.repair_by(begin);
        }
        if bounces {
            let crash = Kind::Crash.draw(self.plan.hosts, cue.sender, choice);
            for (at, change) in crash.schedule(now + 1..begin, choice.on("bounce")) {
                self.schedule_change(at, change);
            }
        }
        if style.on("bursts").chance(400) {
            self.burst(victim, now, begin, burst_size(choice));
        }
        for (at, change) in fault.schedule(begin..end, choice) {
            self.schedule_change(at, change);
        }
    }
}

impl Director for Nemesis<'_> {
    fn next_at(&self) -> Option<u64> {
        self.agenda.first_key_value().map(|((at, _), _)| *at)
    }

    fn act(&mut self) -> Option<Change> {
        let ((now, number), action) = self.agenda.pop_first()?;
        let choice = self.choice.on("action").at(number);
        let (host, count) = match action {
            Action::Change(change) => return Some(change),
            Action::Requests(host, count) => (host, count),
            Action::Tick => {
                let interval = self.scale * Traffic::interval(self.choice.on("interval"));
                let next = now + choice.on("next").between(1, 2 * interval);
                self.schedule(next, Action::Tick);
                let exchanges = self.exchanges.as_mut();
                if let Some(exchange) = exchanges.and_then(|rounds| rounds.tick(now, choice)) {
                    self.exchange(exchange, now);
                }
                (any_host(self.plan.hosts, choice), 1)
            }
        };
        self.traffic.request(host, count, now, choice)
    }
}

impl<M: Machine> Observer<M> for Nemesis<'_> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if context.now >= self.plan.phases.heal {
            return Ok(());
        }
        let now = context.now.as_micros();
        match *event {
            Event::Sent {
                who, link, bytes, ..
            } => {
                for cue in self.cues.sent((who.host, link), bytes, now, self.describe) {
                    self.react(&cue, now, context.step);
                }
                let hits = self
                    .lossy
                    .as_mut()
                    .map(|lossy| lossy.sent(who.host, link, bytes));
                for change in hits.into_iter().flatten().filter(|_| now >= WARM_UP) {
                    self.schedule_change(now + 1, change);
                }
            }
            Event::Emitted { who, event, .. } => {
                if let Some(cue) = self.cues.emitted(who.host, event, now) {
                    self.react(&cue, now, context.step);
                }
            }
            Event::Disk {
                who,
                event: DiskEvent::Storing { volume, .. },
            } => {
                let cue = self.cues.storing(who.host, volume);
                if let Some(cue) = cue.filter(|_| self.exchanges.is_some()) {
                    self.react(&cue, now, context.step);
                }
            }
            Event::Opened {
                who, link, peer, ..
            } => {
                self.cues.opened(who.host, link, peer);
                if let Some(lossy) = &mut self.lossy {
                    lossy.opened(who.host, link, peer);
                }
            }
            Event::ClientOpened { client, .. } => self.traffic.opened(client),
            Event::ClientLost { client, .. } | Event::ClientClosed { client, .. } => {
                self.traffic.closed(client)
            }
            Event::ClientSent { client, bytes, .. } => self.traffic.sent(client, bytes),
            Event::ClientReceived { client, bytes, .. } => self.traffic.received(client, bytes),
            Event::Ended {
                who,
                how: Ending::Crashed,
            } if self.may_restart => {
                // The workload has told the server to crash. It would miss the remaining rounds.
                let down = Kind::Crash.length(self.choice.on("restart").at(context.step));
                self.schedule_change(now + down, Change::Start(who.host));
            }
            _ => {}
        }
        Ok(())
    }
}
