//! Clients that contest locks and leases of agents, and check them by this machine's clock.
//!
//! In each round a holder takes a new lock, and may renew it. A rival then asks for the same lock,
//! at any server, until it gets it. On a store, a lock is a key that is held with a lease.

mod checker;

use super::Report;
use super::client::{ask, connect};
use crate::lock;
use chatroom_agents::AgentSpec;
use checker::{Call, Hold, Outcome, RIVAL_TTL};
use fastrand::Rng;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of concurrent pairs of a holder and a rival. It is small, so that replica groups are
/// sometimes idle while a lock is held.
pub(super) const CONTESTS: usize = 9;
/// The pause between two attempts to get a lock.
const POLL: Duration = Duration::from_millis(40);
/// How long the faults pause at a checkpoint.
const CALM: Duration = Duration::from_secs(4);

/// Returns the agents that only the contests use: sharded locks, locks on a chain, and a store.
pub(super) fn agents() -> [AgentSpec; 3] {
    [
        AgentSpec {
            shards: Some(1),
            ..AgentSpec::new("doors", "locks")
        },
        AgentSpec {
            by_chain: true,
            ..AgentSpec::new("gates", "locks")
        },
        AgentSpec::new("leases", "kv"),
    ]
}

/// A clock that runs only while the grid has no faults.
#[derive(Debug, Default)]
pub(super) struct CalmClock(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    finished: u32,
    current: Option<Instant>,
}

impl CalmClock {
    /// Lets the clock run for one calm period, and returns after it.
    pub(super) fn run(&self) {
        lock(&self.0).current = Some(Instant::now());
        sleep(CALM);
        let mut periods = lock(&self.0);
        periods.finished += 1;
        periods.current = None;
    }

    fn now(&self) -> Duration {
        let periods = lock(&self.0);
        let current = periods.current.map(|began| began.elapsed().min(CALM));
        CALM * periods.finished + current.unwrap_or_default()
    }
}

/// A holder and its rival.
pub(super) struct Contest<'a> {
    pub(super) agent: AgentSpec,
    pub(super) addresses: &'a [SocketAddr],
    pub(super) calm: &'a CalmClock,
    pub(super) is_over: &'a AtomicBool,
    pub(super) rng: Rng,
}

impl Contest<'_> {
    /// Plays rounds until the soak ends.
    pub(super) fn run(mut self) -> Report {
        let mut report = Report::default();
        while self.pause(POLL) {
            let name = format!("n{:x}", self.rng.u64(..));
            if let Err(violation) = self.round(&name, &mut report) {
                report
                    .violations
                    .push(format!("{name} of {}: {violation}", self.agent.name));
            }
        }
        report
    }

    fn round(&mut self, name: &str, report: &mut Report) -> Result<(), String> {
        let longest = if self.rng.bool() { 600 } else { 4_000 };
        let ttl = Duration::from_millis(self.rng.u64(200..longest));
        let mut lease = None;
        let first = self.timed(|contest| contest.acquire(name, ttl, &mut lease));
        match first.outcome {
            Outcome::Granted => {}
            Outcome::Refused => return Err("it is held, but nobody has asked for it before".into()),
            Outcome::Uncertain | Outcome::NoEffect => return Ok(()),
        }
        let mut hold = Hold::new(ttl, &first);
        if self.rng.bool() {
            // No request moves the log's clock meanwhile.
            let idle = ttl * self.rng.u32(..90) / 100;
            self.pause(idle);
        }
        if let Some(lease) = lease.as_ref().filter(|_| self.rng.bool()) {
            hold.renew(&self.timed(|contest| outcome(contest.ask(&format!("renew {lease}")))));
        }
        while self.pause(POLL) {
            let rival = self.timed(|contest| contest.challenge(name));
            report.overdue = report.overdue.max(hold.check(&rival)?);
            if rival.outcome == Outcome::Granted {
                report.locks += u64::from(lease.is_none());
                report.leases += u64::from(lease.is_some());
                break;
            }
        }
        Ok(())
    }

    /// Asks for a lock. On a store, `lease` gets the id of its lease.
    fn acquire(&mut self, name: &str, ttl: Duration, lease: &mut Option<String>) -> Outcome {
        let ttl = ttl.as_millis();
        if self.agent.kind == "locks" {
            return outcome(self.ask(&format!("lock {name} {ttl}")));
        }
        let reply = self.ask(&format!("lease {ttl}")).unwrap_or_default();
        *lease = reply.strip_prefix("lease ").map(str::to_owned);
        lease.as_ref().map_or(Outcome::NoEffect, |lease| {
            outcome(self.ask(&format!("txn absent {name} hold {lease} {name} x")))
        })
    }

    /// Asks as the rival. On a store it only looks whether the key is free, since a short lease of
    /// its own could expire before it is used.
    fn challenge(&mut self, name: &str) -> Outcome {
        if self.agent.kind == "locks" {
            return self.acquire(name, RIVAL_TTL, &mut None);
        }
        match self.ask(&format!("get {name}")).as_deref() {
            Ok("none") => Outcome::Granted,
            Ok("value x") => Outcome::Refused,
            _ => Outcome::NoEffect,
        }
    }

    /// Sends a request to a random server. Returns the reply, or what is known without one.
    fn ask(&mut self, request: &str) -> Result<String, Outcome> {
        let address = self.addresses[self.rng.usize(..self.addresses.len())];
        let mut connection = connect(address).ok_or(Outcome::NoEffect)?;
        let lines = format!("agent {}\n{request}", self.agent.name);
        ask(&mut connection, &lines).ok_or(Outcome::Uncertain)
    }

    fn timed(&mut self, call: impl FnOnce(&mut Self) -> Outcome) -> Call {
        let sent = Instant::now();
        let calm = self.calm.now();
        let outcome = call(self);
        Call {
            sent,
            received: Instant::now(),
            calm,
            outcome,
        }
    }

    /// Sleeps, and returns whether the soak goes on.
    fn pause(&self, time: Duration) -> bool {
        sleep(time);
        !self.is_over.load(Ordering::Acquire)
    }
}

fn outcome(reply: Result<String, Outcome>) -> Outcome {
    match reply.as_deref() {
        Ok(reply) if reply == "ok" || reply.starts_with("token ") => Outcome::Granted,
        Ok("held" | "differs") => Outcome::Refused,
        Ok(_) => Outcome::Uncertain,
        Err(outcome) => *outcome,
    }
}
