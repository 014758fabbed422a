//! Tells when a server was justified in declaring a peer down. A fault excuses only the servers that
//! it concerns, so these checks use the faults that `Recovery` lists, and not its deadline.

use super::{DETECTION_LIMIT, Judge, past};
use crate::chat::setup::drifts;
use chatroom_core::{HEARTBEAT, WAKEUP_SLACK};
use chatroom_machine::Instant;
use chatroom_sim::names::{Host, Incarnation};
use chatroom_sim::plan::Change;
use chatroom_sim::recovery::Fault;

impl Judge {
    /// Returns until when a fault could disturb links, or `None` if it never could.
    fn disturbs_until(&self, fault: &Fault, now: Instant) -> Option<Instant> {
        match fault.change {
            // A blocked direction loses the notification of a reset, so only silence reveals it. If a
            // server is paused before it has noticed, that silence begins when the server resumes.
            Change::Reset(link) | Change::HalfOpen(link) => {
                let pauses = self.pauses(link.from).chain(self.pauses(link.to));
                let resumed = pauses
                    .filter(|pause| pause.began < fault.began + DETECTION_LIMIT)
                    .filter_map(|pause| pause.ended);
                Some(resumed.fold(fault.began, Instant::max) + DETECTION_LIMIT)
            }
            // Servers must tolerate every drift that a plan may have.
            Change::Drift(host, _) => self.is_current(host, fault).then_some(fault.began),
            Change::Pause(host) | Change::Jump(host, _) | Change::ExhaustDescriptors(host, _) => {
                let until = fault.ended.unwrap_or(now);
                self.is_current(host, fault).then_some(until)
            }
            _ => is_of_link(fault).then(|| fault.ended.unwrap_or(now)),
        }
    }

    /// Returns whether a fault struck the process that is now running on `host`.
    fn is_current(&self, host: Host, fault: &Fault) -> bool {
        let running = self.running(host.index());
        running.is_some_and(|state| state.started_at <= fault.began)
    }

    fn pauses(&self, host: Host) -> impl Iterator<Item = &Fault> {
        let faults = self.recovery.faults();
        faults.filter(move |fault| {
            matches!(fault.change, Change::Pause(paused) if paused == host)
                && self.is_current(host, fault)
        })
    }

    pub(super) fn is_paused(&self, host: Host) -> bool {
        self.pauses(host).any(|pause| pause.ended.is_none())
    }

    /// Returns the faults of two hosts and their link, each with the end of its disturbance.
    fn faults_between(
        &self,
        one: Host,
        other: Host,
        now: Instant,
    ) -> impl Iterator<Item = (&Fault, Instant)> {
        let is_ours = move |host| host == one || host == other;
        self.recovery
            .faults()
            .filter(move |fault| fault.change.hosts().into_iter().flatten().all(is_ours))
            .filter_map(move |fault| Some((fault, self.disturbs_until(fault, now)?)))
    }

    /// Returns until when there were faults between two hosts: `now` at the latest, unless the
    /// notification of a loss is still in flight.
    pub(super) fn last_fault_between(&self, one: Host, other: Host, now: Instant) -> Instant {
        let ends = self.faults_between(one, other, now).map(|(_, end)| end);
        ends.fold(self.last_loss(one, other), Instant::max)
    }

    /// Returns until when the host had a fault: of its clock or its descriptors, or a pause.
    pub(super) fn last_fault_of(&self, host: Host, now: Instant) -> Instant {
        self.last_fault_between(host, host, now)
    }

    /// Returns whether servers have had time to notice all faults. A lasting lack of descriptors
    /// does not count, since it leaves the open links alone.
    pub(super) fn are_faults_over(&self, now: Instant) -> bool {
        let is_starving = |fault: &Fault| {
            matches!(fault.change, Change::ExhaustDescriptors(..)) && fault.ended.is_none()
        };
        self.recovery
            .faults()
            .filter(|fault| !is_starving(fault))
            .filter_map(|fault| self.disturbs_until(fault, now))
            .all(|end| past(end, DETECTION_LIMIT, now))
    }

    /// Detects that the latest pauses of two servers covered exactly the same interval. If so,
    /// returns when their other faults ended and when the pause began.
    pub(super) fn paused_together(
        &self,
        one: Incarnation,
        other: Incarnation,
        now: Instant,
    ) -> Option<(Instant, Instant)> {
        let last_pause = |who: Incarnation| {
            Some((
                self.state(who).paused_at,
                self.pauses(who.host).last()?.ended?,
            ))
        };
        let (since, until) = last_pause(one).filter(|pause| Some(*pause) == last_pause(other))?;
        // The server notices a pause only if it is longer than this by its own clock, which may be
        // slow.
        let rate = (1_000_000 + drifts().start()).unsigned_abs();
        let felt = until.since(since).times(rate).as_micros() / 1_000_000;
        let noticed = felt > (HEARTBEAT + WAKEUP_SLACK).as_micros();
        let before = self
            .faults_between(one.host, other.host, now)
            .filter(|(fault, end)| is_of_link(fault) || *end <= since || *end > until)
            .map(|(_, end)| end)
            .fold(self.last_loss(one.host, other.host), Instant::max);
        noticed.then_some((before, since))
    }

    /// Records that one of two servers had good reason to disconnect the other.
    pub(super) fn record_loss(&mut self, one: Host, other: Host, now: Instant) {
        self.losses.insert((one.min(other), one.max(other)), now);
    }

    fn last_loss(&self, one: Host, other: Host) -> Instant {
        let loss = self.losses.get(&(one.min(other), one.max(other)));
        loss.copied().unwrap_or(Instant::ZERO)
    }
}

fn is_of_link(fault: &Fault) -> bool {
    fault.change.hosts()[1].is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::{Grid, Setup, server};
    use chatroom_sim::engine::run;
    use chatroom_sim::plan::Plan;

    /// Runs four servers for 10 s with these changes, whose times are in milliseconds. Returns until
    /// when each pair had faults, and omits pairs without faults.
    fn faulty_pairs(changes: &[(u64, &str)]) -> Vec<(u16, u16, u64)> {
        let mut text = "chatroom-plan 1\nseed 0\nhosts 4\nend 10000000\n".to_owned();
        let starts = ["start 0", "start 1", "start 2", "start 3"].map(|start| (0, start));
        for (millis, change) in starts.iter().chain(changes) {
            text += &format!("at {} {change}\n", millis * 1000);
        }
        let plan = Plan::parse(text.as_bytes()).unwrap();
        let checker = Judge::new(&plan, Setup::default());
        let outcome = run(&Grid::new(Setup::default(), server), &plan, checker);
        assert_eq!(outcome.violation, None);
        let checker = outcome.observer;
        let end = plan.phases.end;
        let until = |a, b| checker.last_fault_between(Host(a), Host(b), end);
        (0..4)
            .flat_map(|a| (a + 1..4).map(move |b| (a, b)))
            .inspect(|&(a, b)| assert_eq!(until(a, b), until(b, a)))
            .map(|(a, b)| (a, b, until(a, b).as_micros() / 1000))
            .filter(|(.., until)| *until > 0)
            .collect()
    }

    #[test]
    fn link_fault_affects_its_two_hosts_until_both_directions_are_repaired() {
        for [begin, there, back] in [
            ["cut 1=2", "mend 1>2", "mend 2>1"],
            ["clog 1=2", "unclog 1>2", "unclog 2>1"],
            ["lag 1=2 1", "lag 1>2 0", "lag 2>1 0"],
            [
                "connects 1=2 hang",
                "connects 1>2 work",
                "connects 2>1 work",
            ],
            ["damage 1=2 1", "damage 1>2 0", "damage 2>1 0"],
            ["buffer 1=2 256", "buffer 1>2 0", "buffer 2>1 0"],
        ] {
            let changes = [(100, begin), (200, there), (300, back)];
            assert_eq!(faulty_pairs(&changes[..2]), [(1, 2, 10_000)], "{begin}");
            assert_eq!(faulty_pairs(&changes), [(1, 2, 300)], "{begin}");
            assert_eq!(faulty_pairs(&changes[1..]), [], "{begin}");
        }
    }

    #[test]
    fn loss_may_hide_a_death_from_a_paused_server() {
        let changes = [
            (1000, "pause 1"),
            (1800, "kill 0 fin"),
            (2000, "half-open 1>0"),
            (2000, "start 0"),
            (2500, "resume 1"),
        ];
        assert!(faulty_pairs(&changes).contains(&(0, 1, 3500)));
    }

    #[test]
    fn loss_affects_only_its_two_hosts() {
        let now = Instant::from_micros(100);
        let mut checker = Judge::new(&Plan::new(0, 3, now), Setup::default());
        checker.record_loss(Host(2), Host(1), now);
        let is_faulty = |(a, b)| checker.last_fault_between(Host(a), Host(b), now) == now;
        let pairs = [(1, 2), (2, 1), (0, 1), (0, 2)];
        assert_eq!(pairs.map(is_faulty), [true, true, false, false]);
    }

    #[test]
    fn loss_during_a_pause_is_detected_after_it() {
        for (moment, until) in [(1000, 4000), (1001, 5000), (2000, 5000), (2001, 5000)] {
            // Pausing a paused server changes nothing.
            let mut changes = [
                (moment, "reset 1>2"),
                (2000, "pause 1"),
                (3500, "pause 1"),
                (4000, "resume 1"),
            ];
            changes.sort_by_key(|(at, _)| *at);
            let expected = [(0, 1, 4000), (1, 2, until), (1, 3, 4000)];
            assert_eq!(faulty_pairs(&changes), expected, "{moment}");
        }
        let of_another = [(1000, "pause 0"), (1500, "reset 1=2"), (4000, "resume 0")];
        assert!(faulty_pairs(&of_another).contains(&(1, 2, 2500)));
    }
}
