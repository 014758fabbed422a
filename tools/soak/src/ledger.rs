//! The events of a soak, reported by the threads that cause them and those that watch: whether
//! deaths were noticed in time, and whether suspicions had a cause.
//!
//! A *soak* is a long test of real servers under random faults. The *machine* is the computer that
//! runs the test.

use std::time::{Duration, Instant};

/// How long after a fault of either side the loss of a session is attributed to it.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(3);
/// The time limit for noticing a death, and for a pair to have a session again.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(1);
/// The number of violations and suspicions that are kept as text; all are counted.
const MAX_TEXTS: usize = 40;
/// The maximum number of stalls, and of sessions lost without a cause, that are kept.
const MAX_EVENTS: usize = 100_000;
/// The shortest stall of the whole machine that may cost a session.
pub(crate) const STALL: Duration = Duration::from_millis(300);
/// The resolution of [`Histogram`].
const BIN: Duration = Duration::from_millis(1);
const BINS: usize = 10_000;

/// How a server became silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// The server was killed or crashed, and its sockets closed.
    Crash,
    /// The server got SIGTERM, and may send pending bytes for a second.
    Shutdown,
    /// The server got SIGSTOP, and its sockets stay open.
    Stop,
}

/// A histogram of durations up to 10 s, with a resolution of 1 ms.
#[derive(Clone, Debug)]
pub struct Histogram {
    bins: Vec<u32>,
    /// The number of durations.
    pub count: u64,
    /// The longest duration.
    pub max: Duration,
    /// The number of durations longer than a second.
    pub late: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            bins: vec![0; BINS],
            count: 0,
            max: Duration::ZERO,
            late: 0,
        }
    }
}

impl Histogram {
    fn add(&mut self, elapsed: Duration) {
        let bin = (elapsed.as_micros() / BIN.as_micros()) as usize;
        self.bins[bin.min(BINS - 1)] += 1;
        self.count += 1;
        self.max = self.max.max(elapsed);
        self.late += u64::from(elapsed > TIME_LIMIT);
    }

    /// Returns the duration that `share` percent of all durations do not exceed.
    #[must_use]
    pub fn quantile(&self, share: u64) -> Duration {
        let wanted = (self.count * share).div_ceil(100);
        let mut seen = 0;
        for (bin, &count) in self.bins.iter().enumerate() {
            seen += u64::from(count);
            if seen >= wanted && seen > 0 {
                return BIN * (bin as u32 + 1);
            }
        }
        Duration::ZERO
    }
}

/// A server that fell silent, and the peers that have not noticed yet.
#[derive(Clone, Debug)]
struct Undetected {
    server: usize,
    outage: Outage,
    at: Instant,
    /// By server: whether it has not detected the outage yet.
    by: Vec<bool>,
}

#[derive(Clone, Debug)]
struct Server {
    is_running: bool,
    /// Since when the server has run without a fault.
    healthy_since: Instant,
    /// When the server last started, fell silent or resumed.
    last_fault: Instant,
    /// By peer: whether the server reports it as up.
    up: Vec<bool>,
    /// By peer: when the server last lost it.
    lost: Vec<Instant>,
    /// By incarnation (one run of a server): how many broadcasts it was asked for.
    issued: Vec<u64>,
    /// The number of the last broadcast that the current incarnation accepted.
    accepted: u64,
}

/// The events of all servers.
#[derive(Clone, Debug)]
pub struct Ledger {
    begin: Instant,
    servers: Vec<Server>,
    undetected: Vec<Undetected>,
    /// Times from a kill until each peer noticed it.
    pub deaths: Histogram,
    /// Times from a SIGTERM until each peer reported the server as down.
    pub ends: Histogram,
    /// Times from a SIGSTOP until each peer reported the server as down, if the pause lasted that
    /// long.
    pub stops: Histogram,
    /// Times from when two servers were able to connect until each reported the other as up.
    pub reunions: Histogram,
    /// How often a peer had not noticed a stop of more than a second when it ended.
    pub undetected_stops: u64,
    /// When sessions were lost without a fault of either side; bounded.
    unexplained: Vec<Instant>,
    /// When the machine stalled so that not even the harness ran, and for how long; bounded.
    pub stalls: Vec<(Instant, Duration)>,
    /// Descriptions of the first sessions lost without a cause, late detections and late
    /// reconnections.
    pub notes: Vec<String>,
    /// The number of violations.
    pub violations: u64,
    /// Descriptions of the first violations.
    pub violation_texts: Vec<String>,
    /// The number of gaps in log entries that a server delivered before the soak began to watch it.
    /// Whether a lost connection explains them is unknown.
    pub unwatched_gaps: u64,
    /// The number of log entries that were checked.
    pub entries: u64,
    /// The number of replies to `get` that were checked. An incarnation's first reply is checked
    /// entry by entry, and later ones by their hash.
    pub replies: u64,
}

impl Ledger {
    #[must_use]
    pub(crate) fn new(n: usize) -> Self {
        let begin = Instant::now();
        let server = Server {
            is_running: false,
            healthy_since: begin,
            last_fault: begin,
            up: vec![false; n],
            lost: vec![begin; n],
            issued: Vec::new(),
            accepted: 0,
        };
        Self {
            begin,
            servers: vec![server; n],
            undetected: Vec::new(),
            deaths: Histogram::default(),
            ends: Histogram::default(),
            stops: Histogram::default(),
            reunions: Histogram::default(),
            undetected_stops: 0,
            unexplained: Vec::new(),
            stalls: Vec::new(),
            notes: Vec::new(),
            violations: 0,
            violation_texts: Vec::new(),
            unwatched_gaps: 0,
            entries: 0,
            replies: 0,
        }
    }

    pub(crate) fn violation(&mut self, words: impl Into<String>) {
        self.violations += 1;
        if self.violation_texts.len() < MAX_TEXTS {
            let words = words.into();
            let after = self.begin.elapsed().as_secs_f64();
            eprintln!("soak: violation after {after:.1} s: {words}");
            self.violation_texts.push(format!("{after:.1} s: {words}"));
        }
    }

    fn note(&mut self, at: Instant, words: impl FnOnce() -> String) {
        if self.notes.len() < MAX_TEXTS {
            let after = at.saturating_duration_since(self.begin).as_secs_f64();
            self.notes.push(format!("{after:.1} s: {}", words()));
        }
    }

    /// Records that the machine stalled for `time` before `at`.
    pub(crate) fn record_stall(&mut self, at: Instant, time: Duration) {
        if self.stalls.len() < MAX_EVENTS {
            self.stalls.push((at, time));
        }
    }

    /// Returns how many sessions were lost without a cause: while the machine ran, and during a
    /// stall, in which no heartbeat could be sent.
    #[must_use]
    pub fn suspicions(&self) -> (usize, usize) {
        let in_stall = |&&at: &&Instant| {
            let near = |&(end, time): &(Instant, Duration)| {
                at + time + STALL > end && at < end + AFTERMATH
            };
            self.stalls.iter().any(near)
        };
        let stalled = self.unexplained.iter().filter(in_stall).count();
        (self.unexplained.len() - stalled, stalled)
    }

    /// Starts a server's next incarnation. Returns its number, and what each server had accepted
    /// before.
    pub(crate) fn start_incarnation(
        &mut self,
        server: usize,
        at: Instant,
    ) -> (u32, Vec<(u32, u64)>) {
        let baselines = self.servers.iter().map(|server| {
            let incarnation = server.issued.len().saturating_sub(1);
            (incarnation as u32, server.accepted)
        });
        let baselines = baselines.collect();
        let this = &mut self.servers[server];
        this.issued.push(0);
        this.accepted = 0;
        this.is_running = true;
        this.healthy_since = at;
        this.last_fault = at;
        this.up.fill(false);
        (this.issued.len() as u32 - 1, baselines)
    }

    pub(crate) fn record_resume(&mut self, server: usize, at: Instant) {
        let this = &mut self.servers[server];
        this.is_running = true;
        this.healthy_since = at;
        this.last_fault = at;
        for entry in self
            .undetected
            .extract_if(.., |entry| entry.server == server)
        {
            if at > entry.at + TIME_LIMIT {
                self.undetected_stops += entry.by.iter().filter(|&&waits| waits).count() as u64;
            }
        }
    }

    pub(crate) fn record_outage(&mut self, server: usize, outage: Outage, at: Instant) {
        let this = &mut self.servers[server];
        this.is_running = false;
        this.last_fault = at;
        let must_detect = |s: &Server| s.is_running && s.up[server];
        let by = self.servers.iter().map(must_detect).collect();
        // The server need not detect earlier outages any more, and its own earlier outage no longer
        // counts.
        self.undetected.retain(|entry| entry.server != server);
        for entry in &mut self.undetected {
            entry.by[server] = false;
        }
        self.undetected.push(Undetected {
            server,
            outage,
            at,
            by,
        });
    }

    pub(crate) fn up(&mut self, server: usize, peer: usize, at: Instant) {
        let other = (
            self.servers[peer].is_running,
            self.servers[peer].healthy_since,
        );
        let this = &mut self.servers[server];
        this.up[peer] = true;
        if this.is_running && other.0 {
            let could = this.healthy_since.max(other.1).max(this.lost[peer]);
            let elapsed = at.saturating_duration_since(could);
            self.reunions.add(elapsed);
            if elapsed > TIME_LIMIT {
                self.note(at, || {
                    format!("{server} reconnected to {peer} after {elapsed:.1?}")
                });
            }
        }
    }

    pub(crate) fn down(&mut self, server: usize, peer: usize, at: Instant) {
        let other = self.servers[peer].clone();
        let this = &mut self.servers[server];
        this.up[peer] = false;
        this.lost[peer] = at;
        let mut late = None;
        for entry in &mut self.undetected {
            if entry.server == peer && std::mem::take(&mut entry.by[server]) {
                let times = match entry.outage {
                    Outage::Crash => &mut self.deaths,
                    Outage::Shutdown => &mut self.ends,
                    Outage::Stop => &mut self.stops,
                };
                let elapsed = at.saturating_duration_since(entry.at);
                times.add(elapsed);
                // A server that was asked to end may still send for a second.
                let due = entry.outage != Outage::Shutdown;
                late = (due && elapsed > TIME_LIMIT).then_some((entry.outage, elapsed));
            }
        }
        let recent = |s: &Server| !s.is_running || at < s.last_fault + AFTERMATH;
        if !recent(this) && !recent(&other) {
            if self.unexplained.len() < MAX_EVENTS {
                self.unexplained.push(at);
            }
            self.note(at, || format!("{server} lost {peer} without a cause"));
        }
        if let Some((outage, elapsed)) = late {
            self.note(at, || {
                format!("{server} detected the {outage:?} of {peer} after {elapsed:.3?}")
            });
        }
    }

    /// Forgets outages that all peers have detected.
    pub(crate) fn forget_detected(&mut self) {
        self.undetected
            .retain(|entry| entry.by.iter().any(|&waits| waits));
    }

    /// Counts `count` more broadcasts of the current incarnation. Returns the number of the last.
    pub(crate) fn issue(&mut self, server: usize, count: u64) -> u64 {
        let issued = self.servers[server].issued.last_mut();
        issued.map_or(0, |issued| {
            *issued += count;
            *issued
        })
    }

    /// Returns how many broadcasts an incarnation was asked for so far.
    #[must_use]
    pub(crate) fn issued(&self, server: usize, incarnation: u32) -> Option<u64> {
        let issued = &self.servers.get(server)?.issued;
        issued.get(incarnation as usize).copied()
    }

    /// Returns the current incarnation of a server, counted from 0.
    #[must_use]
    pub(crate) fn incarnation(&self, server: usize) -> u32 {
        self.servers[server].issued.len() as u32 - 1
    }

    #[must_use]
    pub(crate) fn incarnations(&self) -> usize {
        self.servers.iter().map(|server| server.issued.len()).sum()
    }

    /// Returns the number of broadcasts that were asked for.
    #[must_use]
    pub(crate) fn broadcasts(&self) -> u64 {
        self.servers.iter().flat_map(|server| &server.issued).sum()
    }

    /// Records that an incarnation's own broadcast is in its log.
    pub(crate) fn record_accepted(&mut self, server: usize, incarnation: u32, number: u64) {
        if self.incarnation(server) == incarnation {
            self.servers[server].accepted = number;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grid() -> (Ledger, Instant) {
        let mut ledger = Ledger::new(3);
        let now = Instant::now();
        for server in 0..3 {
            ledger.start_incarnation(server, now);
        }
        for (server, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            ledger.up(server, peer, now);
        }
        (ledger, now + Duration::from_secs(60))
    }

    #[test]
    fn crash_is_timed_by_each_peer_that_could_detect_it() {
        let (mut ledger, now) = grid();
        ledger.record_outage(2, Outage::Crash, now);
        ledger.record_outage(1, Outage::Stop, now);
        ledger.down(0, 2, now + Duration::from_millis(5));
        ledger.down(1, 2, now + Duration::from_millis(5000));
        assert_eq!((ledger.deaths.count, ledger.deaths.late), (1, 0));
        ledger.down(0, 1, now + Duration::from_millis(1100));
        assert_eq!((ledger.stops.count, ledger.stops.late), (1, 1));
        assert_eq!(ledger.suspicions(), (0, 0));
    }

    #[test]
    fn loss_without_a_fault_counts_as_suspicion() {
        let (mut ledger, now) = grid();
        ledger.down(0, 1, now);
        assert_eq!(ledger.suspicions(), (1, 0));
        ledger.record_outage(1, Outage::Stop, now);
        ledger.record_resume(1, now + Duration::from_millis(1500));
        assert_eq!(ledger.undetected_stops, 1, "server 2 never detected it");
        ledger.down(2, 1, now + Duration::from_millis(2000));
        assert_eq!(ledger.suspicions(), (1, 0));
        ledger.down(2, 1, now + Duration::from_millis(4600));
        assert_eq!(ledger.suspicions(), (2, 0));
        ledger.record_stall(now, Duration::from_secs(1));
        assert_eq!(ledger.suspicions(), (1, 1));
    }

    #[test]
    fn quantiles_match_the_durations() {
        let mut times = Histogram::default();
        assert_eq!(times.quantile(50), Duration::ZERO);
        for millis in 0..100 {
            times.add(Duration::from_millis(millis) + Duration::from_micros(500));
        }
        assert_eq!(times.quantile(50), Duration::from_millis(50));
        assert_eq!(times.quantile(99), Duration::from_millis(99));
        assert_eq!(times.max, Duration::from_micros(99_500));
    }
}
