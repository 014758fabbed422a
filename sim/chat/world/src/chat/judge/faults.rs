//! Tracks the plan's faults per host and per link, to tell when a server was justified in declaring
//! a peer down.

use crate::chat::setup::drifts;
use chatroom_core::{HEARTBEAT, WAKEUP_SLACK};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Connects, Direction};

/// How long a broken connection may go undetected if only silence reveals it.
const DETECTION_TIME: Duration = Duration::from_millis(1000);

#[derive(Clone, Debug, Default)]
struct DirectionFaults {
    cut: bool,
    clogged: bool,
    lag: bool,
    connects: bool,
    damage: bool,
    buffer: bool,
    /// When connections were last broken without notice to one side.
    severed: Option<Instant>,
    /// When the last fault ended.
    last: Instant,
}

impl DirectionFaults {
    const fn active(&self) -> bool {
        self.cut || self.clogged || self.lag || self.connects || self.damage || self.buffer
    }
}

#[derive(Clone, Debug, Default)]
struct HostFaults {
    /// Since when the host has been paused.
    paused: Option<Instant>,
    /// The start and end of the last pause, and when the last fault before it had ended.
    last_pause: Option<(Instant, Instant)>,
    before_pause: Instant,
    accept_failed: bool,
    last: Instant,
}

#[derive(Clone, Debug)]
pub(super) struct Faults {
    hosts: Vec<HostFaults>,
    directions: Vec<DirectionFaults>,
    /// For each pair of servers, the smaller id first: when one last had good reason to disconnect
    /// the other.
    losses: Vec<Instant>,
}

impl Faults {
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            hosts: vec![HostFaults::default(); hosts],
            directions: vec![DirectionFaults::default(); hosts * hosts],
            losses: vec![Instant::ZERO; hosts * hosts],
        }
    }

    fn set_direction(
        &mut self,
        direction: Direction,
        now: Instant,
        set: impl Fn(&mut DirectionFaults),
    ) {
        let hosts = self.hosts.len();
        let from = direction.from.index();
        let to = direction.to.index();
        for (index, meant) in [
            (from * hosts + to, true),
            (to * hosts + from, direction.both),
        ] {
            if meant {
                let direction = &mut self.directions[index];
                set(direction);
                direction.last = direction.last.max(now);
            }
        }
    }

    pub(super) fn handle_change(&mut self, now: Instant, change: &Change) {
        match change {
            Change::Cut(direction) => {
                self.set_direction(*direction, now, |direction| direction.cut = true)
            }
            Change::Mend(direction) => {
                self.set_direction(*direction, now, |direction| direction.cut = false)
            }
            Change::Clog(direction) => {
                self.set_direction(*direction, now, |direction| direction.clogged = true)
            }
            Change::Unclog(direction) => {
                self.set_direction(*direction, now, |direction| direction.clogged = false)
            }
            Change::Lag(direction, span) => self.set_direction(*direction, now, |direction| {
                direction.lag = *span > Duration::ZERO
            }),
            Change::Connects(direction, how) => {
                self.set_direction(*direction, now, |direction| {
                    direction.connects = *how != Connects::Work
                });
            }
            Change::Damage(direction, share) => {
                self.set_direction(*direction, now, |direction| direction.damage = *share > 0)
            }
            Change::Buffer(direction, bytes) => {
                self.set_direction(*direction, now, |direction| direction.buffer = *bytes > 0)
            }
            // A blocked direction loses the notification of a reset.
            Change::Reset(direction) | Change::HalfOpen(direction) => {
                self.set_direction(*direction, now + DETECTION_TIME, |direction| {
                    direction.severed = Some(now)
                });
            }
            Change::ExhaustDescriptors(host, on) => {
                let host = &mut self.hosts[host.index()];
                host.accept_failed = *on;
                host.last = host.last.max(now);
            }
            Change::Jump(host, _) | Change::Drift(host, _) => self.record_host_fault(*host, now),
            Change::Heal => {
                for direction in self
                    .directions
                    .iter_mut()
                    .filter(|direction| direction.active())
                {
                    *direction = DirectionFaults {
                        severed: direction.severed,
                        last: now.max(direction.last),
                        ..DirectionFaults::default()
                    };
                }
                for host in self.hosts.iter_mut().filter(|host| host.accept_failed) {
                    host.accept_failed = false;
                    host.last = now;
                }
            }
            // The chat stores nothing, so a power cut equals a crash.
            _ => {}
        }
    }

    fn record_host_fault(&mut self, host: Host, now: Instant) {
        let host = &mut self.hosts[host.index()];
        host.last = host.last.max(now);
    }

    pub(super) fn set_paused(&mut self, host: Host, now: Instant, paused: bool) {
        let state = &mut self.hosts[host.index()];
        if paused && state.paused.is_none() {
            state.before_pause = state.last;
        }
        self.record_host_fault(host, now);
        let state = &mut self.hosts[host.index()];
        if paused {
            state.paused.get_or_insert(now);
        } else if let Some(since) = state.paused.take() {
            state.last_pause = Some((since, now));
            // Connections that broke during the pause, or so shortly before it that the loss was
            // not detected yet, are detected by a silence that begins only now.
            let hosts = self.hosts.len();
            let at = host.index();
            for (index, direction) in self.directions.iter_mut().enumerate() {
                let touches = index / hosts == at || index % hosts == at;
                let severed = |moment| moment + DETECTION_TIME > since;
                if touches && direction.severed.is_some_and(severed) {
                    direction.last = direction.last.max(now + DETECTION_TIME);
                }
            }
        }
    }

    /// Clears the state of a host's former incarnation when one starts or ends.
    pub(super) fn reset_host(&mut self, host: Host) {
        let host = &mut self.hosts[host.index()];
        host.paused = None;
        host.accept_failed = false;
    }

    pub(super) fn is_paused(&self, host: Host) -> bool {
        self.hosts[host.index()].paused.is_some()
    }

    /// Returns whether all link faults and pauses ended, and hosts' other faults last changed, more
    /// than a second ago.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        let directions = self
            .directions
            .iter()
            .all(|direction| !direction.active() && direction.last + DETECTION_TIME < now);
        let host = |host: &HostFaults| host.paused.is_none() && host.last + DETECTION_TIME < now;
        directions && self.hosts.iter().all(host)
    }

    /// Returns until when the host had a fault: of its clock or its descriptors, or a pause.
    pub(super) fn last_fault_of(&self, host: Host, now: Instant) -> Instant {
        let host = &self.hosts[host.index()];
        if host.paused.is_some() || host.accept_failed {
            now
        } else {
            host.last
        }
    }

    /// Detects that the latest fault of both hosts was a pause over exactly the same interval. If
    /// so, returns when their other faults ended and when the pause began.
    pub(super) fn paused_together(
        &self,
        one: Host,
        other: Host,
        now: Instant,
    ) -> Option<(Instant, Instant)> {
        let [a, b] = [one, other].map(|host| &self.hosts[host.index()]);
        let (since, until) = a.last_pause.filter(|_| a.last_pause == b.last_pause)?;
        // The server notices a pause only if it is longer than this by its own clock, which may be
        // slow.
        let rate = (1_000_000 + drifts().start()).unsigned_abs();
        let felt = until.since(since).times(rate).as_micros() / 1_000_000;
        let noticed = felt > (HEARTBEAT + WAKEUP_SLACK).as_micros();
        let awake = [a, b]
            .iter()
            .all(|host| host.paused.is_none() && !host.accept_failed && host.last == until);
        let directions = self.directions_between(one, other, now);
        let losses = self.losses[self.pair(one, other)];
        (noticed && awake).then(|| {
            (
                a.before_pause
                    .max(b.before_pause)
                    .max(directions)
                    .max(losses),
                since,
            )
        })
    }

    /// Records that one of two servers had good reason to disconnect the other.
    pub(super) fn record_loss(&mut self, one: Host, other: Host, now: Instant) {
        let index = self.pair(one, other);
        self.losses[index] = now;
    }

    fn pair(&self, one: Host, other: Host) -> usize {
        let low = one.min(other);
        let high = one.max(other);
        low.index() * self.hosts.len() + high.index()
    }

    /// Returns until when there were faults between two hosts: `now` at the latest, unless the
    /// notification of a loss is still in flight.
    pub(super) fn last_fault_between(&self, one: Host, other: Host, now: Instant) -> Instant {
        let last = self
            .last_fault_of(one, now)
            .max(self.last_fault_of(other, now));
        let losses = self.losses[self.pair(one, other)];
        last.max(losses)
            .max(self.directions_between(one, other, now))
    }

    fn directions_between(&self, one: Host, other: Host, now: Instant) -> Instant {
        let hosts = self.hosts.len();
        let there = &self.directions[one.index() * hosts + other.index()];
        let back = &self.directions[other.index() * hosts + one.index()];
        let until = |direction: &DirectionFaults| {
            if direction.active() {
                now.max(direction.last)
            } else {
                direction.last
            }
        };
        until(there).max(until(back))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: u16 = 4;

    const fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1000)
    }

    /// Returns until when each pair had faults, as of 10 s. Omits pairs without faults.
    fn faulty_pairs(faults: &Faults) -> Vec<(u16, u16, u64)> {
        let pairs = (0..HOSTS).flat_map(|a| (0..HOSTS).map(move |b| (a, b)));
        let until = |(a, b)| {
            faults
                .last_fault_between(Host(a), Host(b), at(10_000))
                .as_micros()
                / 1000
        };
        let faulty_pairs = pairs
            .filter(|(a, b)| a != b)
            .map(|(a, b)| (a, b, until((a, b))));
        faulty_pairs.filter(|(.., until)| *until > 0).collect()
    }

    fn both(a: u16, b: u16, until: u64) -> Vec<(u16, u16, u64)> {
        vec![(a.min(b), a.max(b), until), (a.max(b), a.min(b), until)]
    }

    const fn direction(from: u16, to: u16, both: bool) -> Direction {
        let from = Host(from);
        let to = Host(to);
        Direction { from, to, both }
    }

    #[test]
    fn direction_fault_affects_both_hosts_until_it_ends() {
        let cases: [fn(Direction) -> [Change; 2]; 6] = [
            |direction| [Change::Cut(direction), Change::Mend(direction)],
            |direction| [Change::Clog(direction), Change::Unclog(direction)],
            |direction| {
                [
                    Change::Lag(direction, Duration::from_micros(1)),
                    Change::Lag(direction, Duration::ZERO),
                ]
            },
            |direction| {
                [
                    Change::Connects(direction, Connects::Hang),
                    Change::Connects(direction, Connects::Work),
                ]
            },
            |direction| [Change::Damage(direction, 1), Change::Damage(direction, 0)],
            |direction| [Change::Buffer(direction, 1), Change::Buffer(direction, 0)],
        ];
        for case in cases {
            for from in 0..HOSTS {
                for to in (0..HOSTS).filter(|to| *to != from) {
                    let [begin, end] = case(direction(from, to, false));
                    let mut faults = Faults::new(usize::from(HOSTS));
                    faults.handle_change(at(100), &begin);
                    assert_eq!(faulty_pairs(&faults), both(from, to, 10_000), "{begin:?}");
                    faults.handle_change(at(200), &end);
                    assert_eq!(faulty_pairs(&faults), both(from, to, 200), "{begin:?}");
                    // Each direction separately, or both at once.
                    faults.handle_change(at(300), &case(direction(from, to, true))[0]);
                    faults.handle_change(at(400), &end);
                    assert_eq!(faulty_pairs(&faults), both(from, to, 10_000), "{begin:?}");
                    faults.handle_change(at(500), &case(direction(to, from, false))[1]);
                    assert_eq!(faulty_pairs(&faults), both(from, to, 500), "{begin:?}");
                }
            }
        }
    }

    #[test]
    fn loss_affects_only_its_two_hosts() {
        for one in 0..HOSTS {
            for other in (0..HOSTS).filter(|other| *other != one) {
                let mut faults = Faults::new(usize::from(HOSTS));
                faults.record_loss(Host(one), Host(other), at(100));
                assert_eq!(faulty_pairs(&faults), both(one, other, 100));
            }
        }
    }

    #[test]
    fn loss_during_a_pause_is_detected_after_it() {
        for (moment, until) in [(1000, 4000), (1001, 5000), (2000, 5000), (2001, 5000)] {
            for host in [1, 2] {
                let mut faults = Faults::new(usize::from(HOSTS));
                let reset = Change::Reset(direction(1, 2, false));
                if moment < 2000 {
                    faults.handle_change(at(moment), &reset);
                }
                faults.set_paused(Host(host), at(2000), true);
                if moment >= 2000 {
                    faults.handle_change(at(moment), &reset);
                }
                faults.set_paused(Host(host), at(4000), false);
                let pair = faults.last_fault_between(Host(1), Host(2), at(10_000));
                assert_eq!(pair, at(until), "{moment} {host}");
                // Other pairs are affected only by the host's own pause.
                for (a, b, until) in faulty_pairs(&faults) {
                    if (a.min(b), a.max(b)) != (1, 2) {
                        assert!((a == host || b == host) && until == 4000, "{a} {b} {until}");
                    }
                }
            }
        }
        // A pause of another host does not affect the pair.
        let mut faults = Faults::new(usize::from(HOSTS));
        for host in [0, 3] {
            faults.set_paused(Host(host), at(1000), true);
            faults.handle_change(at(1500), &Change::Reset(direction(1, 2, true)));
            faults.set_paused(Host(host), at(4000), false);
        }
        assert_eq!(
            faults.last_fault_between(Host(1), Host(2), at(10_000)),
            at(2500)
        );
    }
}
