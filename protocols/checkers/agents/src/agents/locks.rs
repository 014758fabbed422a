//! Checks locks and leases by the simulator's clock, and that no token or lease id is given out
//! twice.

use super::availability::{AGENT_REMOVED, Availability, excuse_or_fail};
use super::clients::{Exchange, Request};
use chatroom_machine::{Duration, Instant};
use chatroom_replication_checker::causes::{FAST_CLOCK, STATE_LOST};
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::BTreeMap;

/// Property: a lock never expires early. At least its TTL passes between the holder's request and
/// the grant to the next holder, less what fast or jumping clocks gained, unless the lock was
/// released or lost with its agent's state.
const LOCK_LASTS: &str = "lock-lasts";
/// Property: a lock has expired for good once its group has been available for the TTL plus
/// [`GRACE`].
const LOCK_ENDS: &str = "lock-ends";
/// No lock has the same token twice, and no store the same lease id, whatever state was lost.
const UNIQUE_IDS: &str = "unique-ids";
const UNKNOWN_HOLDER: Cause = Cause::new("a request with an unknown outcome may hold the lock");
const LATE_EXPIRY: Cause = Cause::new("a slow or faulty group may let a lock expire late");

/// How late a lock may expire, with fast links and disks.
const GRACE: Duration = Duration::from_millis(1_200);

#[derive(Debug, Default)]
pub(super) struct Locks {
    /// The state of each lock, by agent name and lock name.
    locks: BTreeMap<(String, String), Lock>,
    /// The step (the number of the simulator's event) at which a client received each lease id, by
    /// agent name and id.
    leases: BTreeMap<(String, String), u64>,
}

#[derive(Debug, Default)]
struct Lock {
    grants: Vec<Grant>,
    /// How many requests may have taken the lock without their clients knowing.
    uncertain: usize,
    /// The tokens with which anybody has tried to release the lock.
    released: Vec<String>,
}

#[derive(Debug)]
struct Grant {
    request: Request,
    token: String,
    time: Duration,
    received: Instant,
}

impl Locks {
    fn lock(&mut self, request: &Request, name: &str) -> &mut Lock {
        self.locks
            .entry((request.agent.clone(), name.into()))
            .or_default()
    }

    pub(super) fn sent(&mut self, request: &Request) {
        match *request.words() {
            ["lock", name, _] => self.lock(request, name).uncertain += 1,
            ["unlock", name, token] => self.lock(request, name).released.push(token.into()),
            _ => {}
        }
    }

    pub(super) fn check(
        &mut self,
        exchange: &Exchange<'_>,
        availability: &Availability,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let Exchange { request, reply, .. } = exchange;
        if let Some(id) = reply.strip_prefix("lease ") {
            let first = self
                .leases
                .insert((request.agent.clone(), id.into()), exchange.step);
            let steps = first.into_iter().chain([exchange.step]);
            return Violation::unless(first.is_none(), UNIQUE_IDS, steps, || {
                format!("{exchange}, which is the id of an earlier lease")
            });
        }
        let ["lock", name, millis] = *request.words() else {
            return Ok(());
        };
        let lock = self.lock(request, name);
        if !reply.starts_with("error") || exchange.is_refusal() {
            lock.uncertain -= 1;
        }
        if let Some(token) = reply.strip_prefix("token ") {
            let grant = Grant {
                request: request.clone(),
                token: token.into(),
                time: Duration::from_millis(millis.parse().unwrap_or_default()),
                received: exchange.received,
            };
            lock.check_grant(&grant, exchange, availability, counts)?;
            lock.grants.push(grant);
        } else if *reply == "held" {
            lock.check_held(exchange, availability, counts)?;
        }
        Ok(())
    }
}

impl Lock {
    fn check_grant(
        &self,
        new: &Grant,
        exchange: &Exchange<'_>,
        availability: &Availability,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let faults = &availability.faults;
        counts.add(
            "a lock had another holder",
            u64::from(!self.grants.is_empty()),
        );
        for old in &self.grants {
            let steps = [old.request.step, exchange.step];
            Violation::unless(old.token != new.token, UNIQUE_IDS, steps, || {
                format!("{exchange}, the same token as {}", old.request)
            })?;
            // Replies can overtake each other, so either may have been the first holder.
            let orders = [(old, new), (new, old)];
            let has_ended = |(first, second): (&Grant, &Grant)| {
                first.request.sent + first.time <= second.received
                    || first.request.sent <= second.received && self.released.contains(&first.token)
            };
            if orders.into_iter().any(has_ended) {
                continue;
            }
            let seems_ended = |(first, second): (&Grant, &Grant)| {
                let gain = faults.clock_error(&(first.request.sent..second.received));
                first.request.sent + first.time <= second.received + gain
            };
            let both =
                availability.with_recovery(&(old.request.sent.min(new.request.sent)..new.received));
            let forgetful = new.request.groups.iter().filter(|group| group.may_forget);
            let exemption = if orders.into_iter().any(seems_ended) {
                Some(FAST_CLOCK)
            } else if new.request.agent_id.is_none() || old.request.agent_id != new.request.agent_id
            {
                Some(AGENT_REMOVED)
            } else {
                forgetful
                    .flat_map(|group| &group.servers)
                    .any(|server| faults.was_down(*server, &both))
                    .then_some(STATE_LOST)
            };
            excuse_or_fail(
                exemption,
                exchange.received,
                counts,
                LOCK_LASTS,
                steps,
                || format!("{exchange}, while {} still held the lock", old.request),
            )?;
        }
        Ok(())
    }

    fn check_held(
        &self,
        exchange: &Exchange<'_>,
        availability: &Availability,
        counts: &mut Sometimes,
    ) -> Result<(), Violation> {
        let request = &exchange.request;
        let is_running = |grant: &Grant| request.sent < grant.received + grant.time + GRACE;
        if self.grants.iter().any(is_running) {
            counts.hit("a lock was held");
            return Ok(());
        }
        let has_ended = |grant: &Grant| {
            let groups = [&*grant.request.groups, &*request.groups].concat();
            availability.worked_for(&groups, grant.time + GRACE, &(grant.received..request.sent))
        };
        let exemption = if self.uncertain > 0 {
            Some(UNKNOWN_HOLDER)
        } else {
            (!self.grants.iter().all(has_ended)).then_some(LATE_EXPIRY)
        };
        excuse_or_fail(
            exemption,
            exchange.received,
            counts,
            LOCK_ENDS,
            exchange.steps(),
            || {
                format!(
                    "{exchange}, though the time of every holder ran out more than {GRACE} before"
                )
            },
        )
    }
}
