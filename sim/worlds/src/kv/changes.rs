//! What clients of the store must see of its changes, and of the end of its leases.

use chatroom_machine::{Duration, Instant};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;
use std::ops::Range;

/// `watch` returns every revision of its range, and each has the same changes at all servers, at all times.
pub const WATCH: &str = "watch";
/// A lease lasts its time from when it was last asked for or renewed.
pub const LEASE: &str = "lease";

/// A property, and how it was violated.
type Verdict = Result<(), (&'static str, String)>;

#[derive(Clone, Debug)]
pub(super) struct Changes {
    /// The changes of each revision that a client saw.
    revisions: BTreeMap<u64, String>,
    /// By the numbers that clients were told.
    leases: BTreeMap<u64, Lease>,
    /// Whether the servers' clocks say anything about the length of a lease.
    has_clocks: bool,
}

#[derive(Clone, Debug)]
struct Lease {
    /// How long it lasts at least. A clock may be fast by half.
    lasts: Duration,
    /// When its number was told.
    granted: Instant,
    /// When the last command was sent that began or renewed it.
    renewed: Instant,
}

impl Changes {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut changes = plan.events.iter().map(|event| &event.change);
        Self {
            revisions: BTreeMap::new(),
            leases: BTreeMap::new(),
            has_clocks: !changes.any(|change| matches!(change, Change::Jump(..))),
        }
    }

    /// Checks the answer to a line. `times` are when that was sent and answered.
    pub(super) fn check(
        &mut self,
        asked: &str,
        answer: &str,
        times: Range<Instant>,
        sometimes: &mut Sometimes,
    ) -> Verdict {
        let Some((word, Ok(number))) = asked.split_once(' ').map(|(a, b)| (a, b.parse::<u64>()))
        else {
            return Ok(());
        };
        let (kind, rest) = answer.split_once(' ').unwrap_or((answer, ""));
        let lease = self.leases.get_mut(&number);
        match (word, kind, lease) {
            ("lease", "lease", _) => {
                let lease = Lease {
                    lasts: Duration::from_millis(number * 2 / 3),
                    granted: times.end,
                    renewed: times.start,
                };
                self.leases.extend(rest.parse().map(|id| (id, lease)));
            }
            ("renew", "ok", Some(lease)) => lease.renewed = lease.renewed.max(times.start),
            ("renew", _, Some(lease))
                if rest.starts_with("no lease") && lease.granted < times.start =>
            {
                self.ended(number, times.end, sometimes)?;
            }
            ("watch", "changes", _) => self.check_page(number, rest, times.end, sometimes)?,
            _ => {}
        }
        Ok(())
    }

    fn ended(&self, id: u64, now: Instant, sometimes: &mut Sometimes) -> Verdict {
        let Some(lease) = self.leases.get(&id).filter(|_| self.has_clocks) else {
            return Ok(());
        };
        sometimes.hit("saw a lease end");
        match now.since(lease.renewed) {
            lasted if lasted < lease.lasts => Err((
                LEASE,
                format!("lease {id} had ended {lasted} after it was asked for or renewed"),
            )),
            _ => Ok(()),
        }
    }

    fn check_page(
        &mut self,
        after: u64,
        page: &str,
        now: Instant,
        sometimes: &mut Sometimes,
    ) -> Verdict {
        let mut words = page.split(' ');
        let next: u64 = words.next().and_then(|it| it.parse().ok()).unwrap_or(0);
        let (mut words, mut seen) = (words.skip(1), BTreeMap::<u64, String>::new());
        while let Some(Ok(revision)) = words.next().map(str::parse) {
            let (kind, key) = (words.next(), words.next().unwrap_or_default());
            let value = (kind == Some("put")).then(|| words.next()).flatten();
            if let (None, Some(Ok(id))) = (value, key.strip_prefix('h').map(str::parse)) {
                self.ended(id, now, sometimes)?;
            }
            *seen.entry(revision).or_default() += &format!("{key}={value:?};");
        }
        if next < after || !seen.keys().copied().eq(after + 1..=next) {
            let seen = seen.keys();
            let why = format!("the changes after {after} up to {next} had the revisions {seen:?}");
            return Err((WATCH, why));
        }
        for (revision, changes) in seen {
            match self.revisions.insert(revision, changes.clone()) {
                Some(before) if before != changes => {
                    let why = format!("revision {revision} had {before} and then {changes}");
                    return Err((WATCH, why));
                }
                Some(_) => sometimes.hit("saw a revision again"),
                None => {}
            }
        }
        Ok(())
    }
}
