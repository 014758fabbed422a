//! Checks how long leases last, by the simulator's true time.

use super::checker::{Exchange, Finding};
use super::ids::used;
use crate::causes::FAST_CLOCK;
use crate::slow;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Instant};
use chatroom_paxos::{KeyValue, StateMachine};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;

/// Property: a lease never expires early, and never comes back. At least its TTL passes from when
/// its request or last renewal was sent until a reply shows its expiry, less the drift of the
/// plan's fastest clock and any clock jumps meanwhile. A revoked lease may end at any time.
pub const LEASE: &str = "lease";
/// Property: once the faults are over and a majority is up, a lease expires within half a second
/// after its TTL. Plans with permanently slow links or disks get more time.
pub const EXPIRY: &str = "expiry";

/// How late a lease may expire: two ticks of the leader, plus the time to commit the expiry.
const GRACE: Duration = Duration::from_millis(500);
const MILLION: u64 = 1_000_000;

/// The leases of one history, which lasts until all servers have lost their state.
#[derive(Clone, Debug)]
pub(super) struct Leases {
    by_id: BTreeMap<u64, Lease>,
    /// By how much the fastest clock is too fast, in parts per million.
    drift: u64,
    /// When clocks jump ahead, and how far.
    jumps: Vec<(Instant, Duration)>,
    grace: Duration,
}

#[derive(Clone, Debug)]
struct Lease {
    lifetime: Duration,
    /// When the client received the lease's id.
    granted: Instant,
    /// When the last acknowledged request to grant or renew the lease was sent.
    earliest_start: Instant,
    /// When a request to grant or renew the lease was last sent or answered.
    latest_start: Instant,
    /// When a client first received a reply that showed the lease to be gone.
    ended: Option<Instant>,
    is_revoked: bool,
}

impl Leases {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut drift = 0;
        let mut jumps = Vec::new();
        for event in &plan.events {
            match event.change {
                Change::Drift(_, ppm) => drift = u64::try_from(ppm).unwrap_or(0).max(drift),
                Change::Jump(_, by) => jumps.push((event.at, by)),
                _ => {}
            }
        }
        Self {
            by_id: BTreeMap::new(),
            drift,
            jumps,
            grace: GRACE + slow::allowance(plan),
        }
    }

    /// Notes a command that may take effect, even if it is never acknowledged.
    pub(super) fn note_attempt(&mut self, command: &str, now: Instant) {
        if let Some(("lease", id)) = used(command)
            && let Some(lease) = self.by_id.get_mut(&id)
        {
            lease.is_revoked |= command.starts_with("revoke");
            if command.starts_with("renew") {
                lease.latest_start = now;
            }
        }
    }

    /// Checks a reply. The group has had a majority and no fault from `healthy_since` on.
    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        healthy_since: Option<Instant>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let code = exchange
            .reply
            .strip_prefix("error ")
            .map(KeyValue::error_code);
        let is_gone = code == Some(ErrorCode::Expired);
        self.check_lease(exchange, is_gone, healthy_since, sometimes)
    }

    /// Checks a reply, which says that the request's lease no longer exists if `is_gone`.
    fn check_lease(
        &mut self,
        exchange: &Exchange<'_>,
        is_gone: bool,
        healthy_since: Option<Instant>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let Exchange {
            request,
            reply,
            sent,
            received,
            ..
        } = *exchange;
        let number = |line: &str| line.strip_prefix("lease ")?.parse().ok();
        if let (Some(millis), Some(id)) = (number(request), number(reply)) {
            let lease = Lease {
                lifetime: Duration::from_millis(millis),
                granted: received,
                earliest_start: sent,
                latest_start: received,
                ended: None,
                is_revoked: false,
            };
            self.by_id.insert(id, lease);
        }
        self.note_attempt(request, received);
        let Some(("lease", id)) = used(request) else {
            return Ok(());
        };
        let Some(lease) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        let deadline =
            healthy_since.map(|since| since.max(lease.latest_start) + lease.lifetime + self.grace);
        let is_overdue = deadline.is_some_and(|deadline| sent > deadline);
        if is_overdue {
            sometimes.hit("judged an expiry");
        }
        if is_gone && lease.granted < sent {
            return self.check_end(id, received, sometimes);
        }
        if reply != "ok" {
            return Ok(());
        }
        if lease.ended.is_some_and(|ended| ended < sent) {
            return Err(Finding::new(
                LEASE,
                format!("lease {id} is back after its end"),
            ));
        }
        if is_overdue {
            let lifetime = lease.lifetime;
            let age = sent.since(lease.latest_start);
            return Err(Finding::new(
                EXPIRY,
                format!("lease {id} of {lifetime} still exists after {age}"),
            ));
        }
        if request.starts_with("renew") {
            lease.earliest_start = lease.earliest_start.max(sent);
        }
        // A reply that showed the expiry may have overtaken this one.
        lease
            .ended
            .map_or(Ok(()), |ended| self.check_end(id, ended, sometimes))
    }

    /// Checks a reply about a key named `ttl` and a number. Such a key is written once with a time
    /// to live, and so must last as long as a lease would, with that number as its id.
    pub(super) fn check_ttl(
        &mut self,
        exchange: &Exchange<'_>,
        healthy_since: Option<Instant>,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let Some((command, rest)) = exchange.request.split_once(" ttl") else {
            return Ok(());
        };
        let [id, kind] =
            [rest, exchange.reply].map(|words| words.split(' ').next().unwrap_or_default());
        let (request, reply) = &match (command.strip_prefix("ttl "), kind) {
            (Some(millis), "ok") => (format!("lease {millis}"), format!("lease {id}")),
            (None, "stat") => (format!("hold {id}"), "ok".into()),
            (None, "none") => (format!("hold {id}"), "none".into()),
            _ => return Ok(()),
        };
        self.check_lease(
            &Exchange {
                request,
                reply,
                ..*exchange
            },
            kind == "none",
            healthy_since,
            sometimes,
        )
    }

    /// Records that lease `id` is gone at `now`, and checks that it did not expire early.
    pub(super) fn check_end(
        &mut self,
        id: u64,
        now: Instant,
        sometimes: &mut Sometimes,
    ) -> Result<(), Finding> {
        let Some(lease) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        sometimes.hit("saw a lease end");
        let start = lease.earliest_start;
        let end = *lease.ended.get_or_insert(now);
        let lifetime = lease.lifetime;
        let lasted = end.since(start);
        let least = Duration::from_micros(lifetime.as_micros() * MILLION / (MILLION + self.drift));
        if lasted >= least || lease.is_revoked {
            return Ok(());
        }
        let jumps = self
            .jumps
            .iter()
            .filter(|(at, _)| (start..=end).contains(at));
        if jumps.fold(lasted, |sum, (_, by)| sum + *by) >= least {
            sometimes.excuse(LEASE, FAST_CLOCK, now);
            return Ok(());
        }
        let why = format!(
            "lease {id} of {lifetime} had ended {lasted} after it was asked for or renewed"
        );
        Err(Finding::new(LEASE, why))
    }
}
