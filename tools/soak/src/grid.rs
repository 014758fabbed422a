//! The main loop of the chat's soak test: random faults and requests, interrupted by checkpoints at
//! which the servers must converge.

use crate::adversary::Adversary;
use crate::incarnation::{Incarnation, Request, lock};
use crate::ledger::{Ledger, Outage, STALL};
use crate::report::{Actions, Report, Series};
use crate::sample::Usage;
use crate::{Runtimes, Settings};
use chatroom_kit::{Master, Process, Signal, command, host, link_port, master_port, retry};
use fastrand::Rng;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::process::id;
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// The exit status after a client's `crash`.
const CRASHED: i32 = 3;
/// How long a server may take to exit; it sends pending bytes for at most a second.
const EXIT_LIMIT: Duration = Duration::from_secs(20);
/// The interval between checks for due actions.
const TICK: Duration = Duration::from_millis(10);
/// The interval between samples of the processes' resource usage.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a checkpoint waits for the servers to converge. It is long enough that a slow machine
/// does not explain a timeout.
const CONDITION_LIMIT: Duration = Duration::from_secs(60);
/// If messages are still missing after this time, more are sent: a connection between two servers
/// may have broken.
const RESEND_INTERVAL: Duration = Duration::from_secs(3);
/// How long a server may take to release the descriptors of hostile clients.
const RELEASE_LIMIT: Duration = Duration::from_secs(20);
/// How much the memory of a server that runs for the whole soak may grow, without its log, in
/// bytes.
const MAX_GROWTH: u64 = 32 << 20;

/// The state kept for one server id.
struct Slot {
    incarnation: Option<Incarnation>,
    starts_at: Option<Instant>,
    resumes_at: Option<Instant>,
    usage: Usage,
    series: Series,
}

pub(crate) struct Soak<'a> {
    settings: &'a Settings,
    host: Ipv4Addr,
    rng: Rng,
    ledger: Arc<Mutex<Ledger>>,
    slots: Vec<Slot>,
    adversary: Adversary,
    actions: Actions,
    /// The maximum usage of any incarnation (one run of a server).
    peak: Usage,
    /// The processor time of ended incarnations, in milliseconds.
    cpu: u64,
}

impl<'a> Soak<'a> {
    pub(crate) fn new(settings: &'a Settings) -> Self {
        let n = settings.servers;
        let host = host();
        let slot = |_| Slot {
            incarnation: None,
            starts_at: Some(Instant::now()),
            resumes_at: None,
            usage: Usage::default(),
            series: Series::default(),
        };
        let links = (0..n).map(link_port).collect();
        let client_ports = (0..n).map(master_port).collect();
        let adversary = Adversary::new(host, links, client_ports, settings.seed);
        Self {
            settings,
            host,
            rng: Rng::with_seed(settings.seed),
            ledger: Arc::new(Mutex::new(Ledger::new(n))),
            slots: (0..n).map(slot).collect(),
            adversary,
            actions: Actions::default(),
            peak: Usage::default(),
            cpu: 0,
        }
    }

    pub(crate) fn run(mut self) -> io::Result<Report> {
        let begin = Instant::now();
        let end = begin + self.settings.time;
        record_stalls(&self.ledger);
        let mut next_action = begin;
        let mut next_sample = begin;
        // The first checkpoint, once all servers run: the last measurements are compared with it.
        self.checkpoint()?;
        let mut next_checkpoint = Instant::now() + self.settings.checkpoint;
        while Instant::now() < end {
            let now = Instant::now();
            self.start_and_resume_due(now)?;
            self.replace_dead()?;
            if now >= next_action {
                self.perform_random_action(now)?;
                next_action = now + Duration::from_millis(self.rng.u64(50..500));
            }
            if now >= next_sample {
                self.sample();
                lock(&self.ledger).forget_detected();
                next_sample = now + SAMPLE_INTERVAL;
            }
            if now >= next_checkpoint {
                self.checkpoint()?;
                next_checkpoint = Instant::now() + self.settings.checkpoint;
            }
            sleep(TICK);
        }
        self.checkpoint()?;
        self.finish()?;
        Ok(self.report(begin.elapsed()))
    }

    fn violation(&self, words: impl Into<String>) {
        lock(&self.ledger).violation(words);
    }

    fn client_address(&self, id: usize) -> SocketAddr {
        SocketAddr::from((self.host, master_port(id)))
    }

    fn n(&self) -> usize {
        self.slots.len()
    }

    /// Returns whether a server runs for the whole soak, so that its resource usage reveals leaks.
    fn runs_throughout(&self, id: usize) -> bool {
        id == 0 || (id + 1 == self.n() && self.n() > 2)
    }

    fn start(&mut self, id: usize) -> io::Result<()> {
        let runtime = match self.settings.runtimes {
            Runtimes::Std => "std",
            Runtimes::Smol => "smol",
            Runtimes::Mixed => ["std", "smol"][self.rng.usize(..2)],
        };
        let n = self.n();
        let host = self.host;
        let client_address = self.client_address(id);
        let port = client_address.port();
        let words = format!("serve {id} {n} {port} --host {host} --runtime {runtime} --log error");
        let slot = &mut self.slots[id];
        // Before the process starts: nothing that was accepted earlier may be in its log.
        let (number, baselines) = lock(&self.ledger).start_incarnation(id, Instant::now());
        let process = Process::start(command(&self.settings.binary).args(words.split(' ')))?;
        let incarnation = Incarnation::new(
            process,
            id,
            number,
            &baselines,
            client_address,
            &self.ledger,
        );
        slot.incarnation = Some(incarnation);
        slot.starts_at = None;
        Ok(())
    }

    fn resume(&mut self, id: usize) {
        self.slots[id].resumes_at = None;
        if let Some(incarnation) = &self.slots[id].incarnation {
            incarnation.process.signal(Signal::CONT);
            lock(&self.ledger).record_resume(id, Instant::now());
        }
    }

    /// Pauses the hostile clients, and resumes all stopped servers.
    fn unblock_output(&mut self) {
        self.adversary.set_paused(true);
        for id in 0..self.n() {
            if self.slots[id].resumes_at.is_some() {
                self.resume(id);
            }
        }
    }

    /// Starts and resumes the servers that are due.
    fn start_and_resume_due(&mut self, now: Instant) -> io::Result<()> {
        for id in 0..self.n() {
            if self.slots[id].starts_at.is_some_and(|at| at <= now) {
                self.start(id)?;
            }
            if self.slots[id].resumes_at.is_some_and(|at| at <= now) {
                self.resume(id);
            }
        }
        Ok(())
    }

    /// Replaces servers that exited without being asked to, which is a violation.
    fn replace_dead(&mut self) -> io::Result<()> {
        for id in 0..self.n() {
            if let Some(incarnation) = &mut self.slots[id].incarnation
                && let Some(status) = incarnation.process.try_wait()?
            {
                incarnation.expect_exit();
                self.violation(format!(
                    "12 bounds: server {id} exited unexpectedly: {status}"
                ));
                lock(&self.ledger).record_outage(id, Outage::Crash, Instant::now());
                self.remove(id, Instant::now());
            }
        }
        Ok(())
    }

    /// Removes an incarnation; the next one starts at `back_at`.
    fn remove(&mut self, id: usize, back_at: Instant) {
        let slot = &mut self.slots[id];
        self.cpu += std::mem::take(&mut slot.usage).cpu;
        slot.incarnation = None;
        slot.resumes_at = None;
        slot.starts_at = Some(back_at);
    }

    /// Terminates a server by SIGTERM, the `crash` command or SIGKILL, checks its exit status, and
    /// schedules its restart after `back_in`.
    fn kill(&mut self, id: usize, back_in: Duration) -> io::Result<()> {
        let way = self.rng.usize(..4);
        let client_address = self.client_address(id);
        let stopped = self.slots[id].resumes_at.is_some();
        let shuts_down = way == 0 && !stopped && self.slots[id].incarnation.is_some();
        if shuts_down {
            // A server rightly exits with status 4 if a client or a peer does not read its output.
            self.unblock_output();
        }
        let Some(incarnation) = &mut self.slots[id].incarnation else {
            return Ok(());
        };
        incarnation.expect_exit();
        let at = Instant::now();
        let outage = if shuts_down {
            Outage::Shutdown
        } else {
            Outage::Crash
        };
        lock(&self.ledger).record_outage(id, outage, at);
        // The expected exit: a code, or the signal that was sent.
        let (code, signal) = match way {
            0 if !stopped => {
                incarnation.process.signal(Signal::TERM);
                self.actions.ends += 1;
                (Some(0), Signal::TERM)
            }
            1 if !stopped => {
                // This fails if the server does not listen yet.
                let told = TcpStream::connect_timeout(&client_address, Duration::from_millis(200))
                    .and_then(|mut socket| socket.write_all(b"crash\n"));
                if told.is_err() {
                    incarnation.process.signal(Signal::KILL);
                }
                self.actions.crashes += 1;
                (Some(CRASHED), Signal::KILL)
            }
            _ => {
                incarnation.process.signal(Signal::KILL);
                self.actions.kills += 1;
                (None, Signal::KILL)
            }
        };
        let begin = Instant::now();
        let status = incarnation.wait_for_exit(EXIT_LIMIT)?;
        self.adversary.set_paused(false);
        let slow = begin.elapsed() >= EXIT_LIMIT;
        let by_code = status.code().is_some() && status.code() == code;
        if slow || !(by_code || status.signal() == Some(signal.as_raw())) {
            self.violation(format!(
                "12 bounds: server {id} was asked to exit: {status}"
            ));
        }
        self.remove(id, Instant::now() + back_in);
        Ok(())
    }

    fn stop(&mut self, id: usize, now: Instant) {
        let long = self.rng.bool();
        let millis = if long {
            self.rng.u64(1300..4000)
        } else {
            self.rng.u64(50..700)
        };
        let slot = &mut self.slots[id];
        if let (Some(incarnation), None) = (&slot.incarnation, slot.resumes_at) {
            lock(&self.ledger).record_outage(id, Outage::Stop, Instant::now());
            incarnation.process.signal(Signal::STOP);
            slot.resumes_at = Some(now + Duration::from_millis(millis));
            if long {
                self.actions.long_stops += 1
            } else {
                self.actions.short_stops += 1
            }
        }
    }

    fn request(&mut self, id: usize, request: Request) {
        if let Some(incarnation) = &self.slots[id].incarnation
            && !incarnation.request(request)
        {
            self.actions.requests_dropped += 1;
        }
    }

    /// Performs one random action.
    fn perform_random_action(&mut self, now: Instant) -> io::Result<()> {
        let any = self.rng.usize(..self.n());
        let target = self.rng.usize(1..(self.n() - 1).max(2));
        match self.rng.u32(..100) {
            0..55 => {
                let count = self.rng.u64(1..50);
                let length = self.rng.usize(..200);
                self.request(any, Request::Broadcast { count, length });
                self.actions.talks += 1;
            }
            55..61 => {
                let count = self.rng.u64(500..2000);
                let length = self.rng.usize(..200);
                self.request(any, Request::Broadcast { count, length });
                self.actions.bursts += 1;
            }
            61..63 => {
                let count = 20;
                let length = 60_000;
                self.request(any, Request::Broadcast { count, length });
                self.actions.large += 1;
            }
            63..73 => self.request(any, Request::Get),
            73..85 => {
                let back_in = Duration::from_millis(self.rng.u64(0..1500));
                let at_once = self.rng.bool();
                self.kill(target, if at_once { Duration::ZERO } else { back_in })?;
            }
            85..87 => {
                // Killed while it broadcasts, so that a prefix arrives.
                let count = 2000;
                let length = 100;
                self.request(target, Request::Broadcast { count, length });
                sleep(Duration::from_millis(self.rng.u64(..20)));
                self.kill(target, Duration::from_millis(300))?;
            }
            87..99 => {
                if any != 0 {
                    self.stop(any, now);
                }
            }
            _ => {
                for id in 0..self.n() {
                    if !self.runs_throughout(id) {
                        self.kill(id, Duration::ZERO)?;
                    }
                }
                self.actions.all_at_once += 1;
            }
        }
        Ok(())
    }

    fn sample(&mut self) {
        for slot in &mut self.slots {
            let Some(usage) = slot
                .incarnation
                .as_ref()
                .and_then(|incarnation| Usage::of(incarnation.process.id()))
            else {
                continue;
            };
            slot.usage = usage;
            self.peak.resident = self.peak.resident.max(usage.resident);
            self.peak.descriptors = self.peak.descriptors.max(usage.descriptors);
        }
    }

    /// Pauses all faults, waits until the grid is fully connected and every server has the latest
    /// message of every server, and checks for leaks.
    fn checkpoint(&mut self) -> io::Result<()> {
        self.unblock_output();
        for id in 0..self.n() {
            if self.slots[id].starts_at.is_some() {
                self.start(id)?;
            }
        }
        self.wait_until_connected();
        self.wait_until_delivered();
        self.sample();
        self.measure();
        self.replace_dead()?;
        self.actions.checkpoints += 1;
        self.adversary.set_paused(false);
        Ok(())
    }

    /// Waits until every server lists all servers as alive.
    fn wait_until_connected(&mut self) {
        let ids: Vec<_> = (0..self.n()).map(|id| id.to_string()).collect();
        let wanted = format!("alive {}", ids.join(","));
        let connected = retry(CONDITION_LIMIT, || {
            let ask = |id| alive(self.client_address(id)).unwrap_or_else(|error| error.to_string());
            let replies: Vec<_> = (0..self.n()).map(ask).collect();
            let is_whole = replies.iter().all(|reply| *reply == wanted);
            if is_whole { Ok(()) } else { Err(replies) }
        });
        if let Err(replies) = connected {
            self.violation(format!(
                "11 accuracy: not fully connected {CONDITION_LIMIT:?} after the last fault: {replies:?}"
            ));
        }
    }

    /// Has every server broadcast, then waits until each has the last message of every server, and
    /// every log was compared.
    fn wait_until_delivered(&mut self) {
        let begin = Instant::now();
        let mut asked = vec![None; self.n()];
        let mut sent_at = None;
        loop {
            if sent_at.is_none_or(|at: Instant| at.elapsed() > RESEND_INTERVAL) {
                sent_at = Some(Instant::now());
                for id in 0..self.n() {
                    self.request(
                        id,
                        Request::Broadcast {
                            count: 10,
                            length: 30,
                        },
                    );
                }
            }
            let mut behind = Vec::new();
            for (id, asked) in asked.iter_mut().enumerate() {
                let Some(incarnation) = &self.slots[id].incarnation else {
                    continue;
                };
                let lacks: Vec<_> = {
                    let last = incarnation.progress().last.clone();
                    let ledger = lock(&self.ledger);
                    let newest = |id| {
                        let incarnation = ledger.incarnation(id);
                        ledger
                            .issued(id, incarnation)
                            .map(|number| (incarnation, number))
                    };
                    (0..self.n()).filter(|&of| last[of] != newest(of)).collect()
                };
                let replies = incarnation.progress().replies;
                match *asked {
                    _ if !lacks.is_empty() => behind.push(format!("{id} lacks {lacks:?}")),
                    None => {
                        if incarnation.request(Request::Get) {
                            // The count includes the reply to the watcher's first `get`.
                            *asked = Some(replies);
                        }
                        behind.push(format!("{id} has no pending get"));
                    }
                    Some(before) if replies <= before => {
                        behind.push(format!("{id} has not answered"));
                    }
                    Some(_) => {}
                }
            }
            if behind.is_empty() {
                return;
            }
            if begin.elapsed() > CONDITION_LIMIT {
                self.violation(format!(
                    "6 validity: {CONDITION_LIMIT:?} after the last fault {behind:?}"
                ));
                return;
            }
            sleep(Duration::from_millis(10));
        }
    }

    /// Samples the servers that run for the whole soak, and checks them for leaks.
    fn measure(&mut self) {
        for id in 0..self.n() {
            if !self.runs_throughout(id) {
                continue;
            }
            let begin = Instant::now();
            loop {
                let slot = &self.slots[id];
                let Some(incarnation) = &slot.incarnation else {
                    return;
                };
                let log = incarnation.progress().log_bytes;
                let Some(usage) = Usage::of(incarnation.process.id()) else {
                    return;
                };
                let first = slot
                    .series
                    .first
                    .map_or(u64::MAX, |first| first.descriptors);
                let may_wait = begin.elapsed() < RELEASE_LIMIT;
                if usage.descriptors > first && may_wait {
                    sleep(Duration::from_millis(50));
                    continue;
                }
                if usage.descriptors > first {
                    self.violation(format!(
                        "12 bounds: server {id} has {} descriptors at a checkpoint, {first} at the first one",
                        usage.descriptors
                    ));
                }
                let slot = &mut self.slots[id];
                slot.series.add(usage, log);
                let growth = slot.series.growth();
                if growth > MAX_GROWTH {
                    self.violation(format!(
                        "12 bounds: server {id} grew by {growth} bytes without its log"
                    ));
                }
                break;
            }
        }
    }

    /// Shuts down every server cleanly.
    fn finish(&mut self) -> io::Result<()> {
        self.adversary.set_paused(true);
        for (id, slot) in self.slots.iter().enumerate() {
            if let Some(incarnation) = &slot.incarnation {
                incarnation.expect_exit();
                lock(&self.ledger).record_outage(id, Outage::Shutdown, Instant::now());
                incarnation.process.signal(Signal::TERM);
            }
        }
        for id in 0..self.n() {
            if let Some(incarnation) = &mut self.slots[id].incarnation {
                let status = incarnation.wait_for_exit(EXIT_LIMIT)?;
                if !status.success() {
                    self.violation(format!(
                        "12 bounds: server {id} was asked to exit: {status}"
                    ));
                }
            }
            self.remove(id, Instant::now());
        }
        Ok(())
    }

    fn report(self, elapsed: Duration) -> Report {
        let mut ledger = lock(&self.ledger);
        if self.settings.strict {
            let late = ledger.deaths.late + ledger.stops.late + ledger.undetected_stops;
            let (suspicions, _) = ledger.suspicions();
            if late > 0 {
                ledger.violation(format!(
                    "10 completeness: {late} failures detected after more than 1 s"
                ));
            }
            if suspicions > 0 {
                ledger.violation(format!(
                    "11 accuracy: {suspicions} sessions lost without a cause"
                ));
            }
        }
        Report {
            settings: self.settings.clone(),
            elapsed,
            ledger: ledger.clone(),
            actions: self.actions,
            adversary: self.adversary.counts(),
            permanent: self.slots.into_iter().map(|slot| slot.series).collect(),
            peak: self.peak,
            cpu: Duration::from_millis(self.cpu),
            own: Usage::of(id()).unwrap_or_default(),
        }
    }
}

/// Records when the whole machine stalls, until the soak is over.
fn record_stalls(ledger: &Arc<Mutex<Ledger>>) {
    let ledger = Arc::downgrade(ledger);
    thread::spawn(move || {
        let mut last = Instant::now();
        while let Some(ledger) = ledger.upgrade() {
            let now = Instant::now();
            if now > last + STALL {
                lock(&ledger).record_stall(now, now - last);
            }
            last = now;
            drop(ledger);
            sleep(TICK);
        }
    });
}

/// Returns a server's reply to `alive` (which asks who is up) on a new connection.
fn alive(client_address: SocketAddr) -> io::Result<String> {
    let socket = TcpStream::connect_timeout(&client_address, CONDITION_LIMIT)?;
    Master::new(socket, CONDITION_LIMIT)?.try_ask("alive")
}
