//! Scatters independent faults of every family over a run. They overlap at random, which tests
//! links, limits and recovery, but leaves a cluster little time for progress.

use super::faults::crash;
use super::{Commands, MS, PlanBuilder, REVIVAL};
use crate::names::Host;
use crate::plan::{Change, Connects, Direction};
use crate::random::Choice;
use chatroom_machine::Duration;

impl<C: Commands> PlanBuilder<'_, C> {
    /// Adds the crashes and restarts of a host, its pauses, and the faults of its clock.
    pub(super) fn add_host_faults(&mut self, host: Host) {
        let choice = self.choice.on("life").at(host.0.into());
        let families = self.families;
        let some = |builder: &Self, on: bool, name: &str, most: u64| {
            let choice = choice.on(name);
            let count = if on {
                choice.on("count").below(most + 1)
            } else {
                0
            };
            (0..count)
                .map(|i| (builder.moment(choice.at(i).on("at")), choice.at(i)))
                .collect::<Vec<_>>()
        };
        for (at, choice) in some(self, families.crash, "crash", 3) {
            // Often right after a burst, so that the server dies while it forwards the lines.
            if choice.on("burst").chance(500) {
                let count = choice.on("lines").between(2, 12);
                let before = choice.on("before").between(1, 8 * MS);
                let lines = self.commands.burst(0, choice.on("text"), count);
                self.say(host, 0, at.saturating_sub(before), lines);
            }
            match self.commands.crash() {
                Some(crash) if choice.on("told").chance(150) => {
                    self.say(host, 0, at, crash.to_vec());
                }
                Some(_) | None => {
                    for change in crash(host, choice.on("fate")) {
                        self.push(at, change);
                    }
                }
            }
            self.maybe_restart(host, at, choice);
        }
        for (at, choice) in some(self, families.stop, "stop", 1) {
            self.push(at, Change::Stop(host));
            self.maybe_restart(host, at + 1_100 * MS, choice);
        }
        for (at, choice) in some(self, families.pause, "pause", 2) {
            let long = choice.on("long").between(MS, 3_000 * MS);
            self.push(at, Change::Pause(host));
            self.push(at + long, Change::Resume(host));
        }
        for (at, choice) in some(self, families.crowd, "crowd", 2) {
            self.commands.add_crowd(self, host, at, choice);
        }
        for (at, choice) in some(self, families.clocks, "jump", 1) {
            let by = choice.on("by").between(MS, 5_000 * MS);
            self.push(at, Change::Jump(host, Duration::from_micros(by)));
        }
        for (at, choice) in some(self, families.clocks, "drift", 2) {
            let ppm = i32::try_from(choice.on("ppm").below(100_001)).unwrap_or(0) - 50_000;
            self.push(at, Change::Drift(host, ppm));
        }
        for (at, choice) in some(self, families.starve, "starve", 2) {
            let long = choice.on("long").between(MS, 1_500 * MS);
            self.push(at, Change::ExhaustDescriptors(host, true));
            self.push(at + long, Change::ExhaustDescriptors(host, false));
        }
    }

    /// Pauses all servers at the same moment, as if they ran on one computer that was suspended.
    pub(super) fn freeze(&mut self) {
        let choice = self.choice.on("freeze");
        if !self.families.freeze {
            return;
        }
        let at = self.moment(choice.on("at"));
        let long = choice.on("long").between(100 * MS, 4_000 * MS);
        for host in (0..self.plan.hosts).map(Host) {
            self.push(at, Change::Pause(host));
            self.push(at + long, Change::Resume(host));
        }
    }

    /// Removes the last server from the grid, and adds it again.
    pub(super) fn members(&mut self) {
        let rest = self.plan.hosts - 1;
        if !self.families.members || !self.faults.can_resize || rest < 2 {
            return;
        }
        let choice = self.choice.on("members");
        let out = self.moment(choice.on("out"));
        let back = choice.on("back").between(out, self.heal);
        for host in (0..rest).map(Host) {
            let choice = choice.at(host.0.into());
            let wait = |name: &str| choice.on(name).below(600 * MS);
            let out = (out + wait("hears")).min(self.heal);
            let back = (back + wait("hears again")).clamp(out, self.heal);
            self.push(out, Change::Resize(host, rest));
            self.push(back, Change::Resize(host, rest + 1));
        }
    }

    /// Restarts a host that went down at `at`, in 800 of 1000 cases.
    fn maybe_restart(&mut self, host: Host, at: u64, choice: Choice) {
        if choice.on("back").chance(800) {
            let wait = match choice.on("soon").below(3) {
                0 => choice.on("wait").between(1, 20 * MS),
                1 => choice.on("wait").between(20 * MS, 400 * MS),
                _ => choice.on("wait").between(400 * MS, 2_000 * MS),
            };
            // A later start would leave the servers too little time to recover.
            let back = (at + wait).min(self.heal + REVIVAL);
            self.push(back, Change::Start(host));
            // `connect_clients` covers the starts before the heal.
            if back >= self.heal {
                self.open(host, 0, back);
            }
        }
    }

    /// Adds faults of the network between hosts.
    pub(super) fn add_link_faults(&mut self) {
        let hosts = self.plan.hosts;
        if hosts < 2 {
            return;
        }
        let count = u64::from(hosts) * 2;
        for i in 0..count {
            let choice = self.choice.on("way").at(i);
            let from = choice.on("from").below(hosts.into());
            let to = (from + choice.on("to").between(1, u64::from(hosts) - 1)) % u64::from(hosts);
            let host = |number: u64| Host(u16::try_from(number).unwrap_or(0));
            let direction = Direction {
                from: host(from),
                to: host(to),
                both: choice.on("both").chance(500),
            };
            let at = self.moment(choice.on("at"));
            let long = match choice.on("how").below(2) {
                0 => choice.on("long").between(MS, 300 * MS),
                _ => choice.on("long").between(300 * MS, 3_000 * MS),
            };
            let families = self.families;
            let (on, begin, end) = match choice.on("what").below(9) {
                0 => (
                    families.cut,
                    Change::Cut(direction),
                    Some(Change::Mend(direction)),
                ),
                1 => (
                    families.clog,
                    Change::Clog(direction),
                    Some(Change::Unclog(direction)),
                ),
                2 => {
                    let span = Duration::from_micros(choice.on("span").between(MS, 600 * MS));
                    let end = Change::Lag(direction, Duration::ZERO);
                    (families.lag, Change::Lag(direction, span), Some(end))
                }
                3 => (families.reset, Change::Reset(direction), None),
                4 => (families.half_open, Change::HalfOpen(direction), None),
                5 => {
                    let how = if choice.on("hang").chance(500) {
                        Connects::Hang
                    } else {
                        Connects::Refused
                    };
                    // Servers dial only after a connection breaks.
                    if families.connects && self.faults.families.reset {
                        self.push(at + 1, Change::Reset(direction));
                    }
                    let end = Change::Connects(direction, Connects::Work);
                    (
                        families.connects,
                        Change::Connects(direction, how),
                        Some(end),
                    )
                }
                6 => {
                    let share = u32::try_from(choice.on("share").between(1, 400)).unwrap_or(1);
                    let end = Change::Damage(direction, 0);
                    (families.damage, Change::Damage(direction, share), Some(end))
                }
                7 => {
                    // Clogs all directions away from a server, and unclogs them one after the
                    // other.
                    if families.clog {
                        self.swizzle(direction.from, at, choice);
                    }
                    continue;
                }
                _ => {
                    let bytes = u32::try_from(choice.on("bytes").between(64, 2_000)).unwrap_or(64);
                    let end = Change::Buffer(direction, 0);
                    (
                        families.small_buffers,
                        Change::Buffer(direction, bytes),
                        Some(end),
                    )
                }
            };
            if on {
                self.push(at, begin);
                if let Some(end) = end {
                    self.push(at + long, end);
                }
            }
        }
    }

    fn swizzle(&mut self, from: Host, at: u64, choice: Choice) {
        for to in (0..self.plan.hosts).map(Host).filter(|to| *to != from) {
            let choice = choice.on("swizzle").at(to.0.into());
            let direction = Direction {
                from,
                to,
                both: false,
            };
            let begin = at + choice.on("begin").below(300 * MS);
            self.push(begin, Change::Clog(direction));
            let long = choice.on("long").between(10 * MS, 1_500 * MS);
            self.push(begin + long, Change::Unclog(direction));
        }
    }
}
