//! Checks that a rewrite of files never stops a server whose disk is nearly full. This follows a
//! run, whose faults have then ended.
//!
//! A client first stores ballast, so that a copy of the data is much larger than the other writes
//! of the quiet grid. Other files then take most of each disk, and an operator asks for a rewrite.
//! In the middle of it, one server may lose power or more space, or get an empty disk that is too
//! small for a peer's snapshot. No server may exit, and the rewrite must end once the space is back.

use crate::grid::{FREE_SPACE, HAS_FEED};
use crate::network::{BACKUPS, CLIENTS, Network};
use crate::{Checked, MS, SECOND, violated};
use chatroom_entity_protocol::admin::{AdminRequest, ScrubProgress};
use chatroom_machine::Duration;
use chatroom_sim::engine::Engine;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, DiskFault, Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::Recorder;
use chatroom_storage::Disk;

/// The free bytes before and after the check.
const PLENTY: u64 = 1 << 40;
/// The fewest free bytes, which are enough for the elections after a restart.
pub(crate) const MIN_FREE: u64 = 160_000;
const VALUES: usize = 8;
const VALUE_SIZE: usize = 60_000;
/// The fault strikes once its server has written this many bytes.
const STRIKES_AFTER: u64 = 100_000;
const POLL_INTERVAL: u64 = 100 * MS;
/// How long the disks are nearly full, and how long the rewrite may take afterwards.
const SHORTAGE: u64 = 3 * SECOND;
const DEADLINE: u64 = 20 * SECOND;

type Servers<'a> = Engine<'a, (Option<Recorder>, Network)>;

#[derive(Clone, Copy)]
pub(crate) struct TightDisks {
    hosts: u16,
    free: u64,
    /// Whether every shard has a replica to spare.
    may_lose_disk: bool,
    choice: Choice,
}

impl TightDisks {
    /// Returns `None` if the plan does not ask for this check.
    pub(crate) fn of(plan: &Plan) -> Result<Option<Self>, PlanError> {
        let free = FREE_SPACE.get(plan)?.into();
        let mut changes = plan.events.iter().map(|event| &event.change);
        let may_lose_disk = plan.hosts >= 3
            && HAS_FEED.get(plan)? == 0
            && !changes.any(|change| matches!(change, Change::Disk(_, DiskFault::Lose)));
        Ok((free > 0).then_some(Self {
            hosts: plan.hosts,
            free,
            may_lose_disk,
            choice: Choice::seed(plan.seed).on("tight disks"),
        }))
    }

    fn hosts(self) -> impl Iterator<Item = Host> {
        (0..self.hosts).map(Host)
    }

    /// Gives the disks a capacity that no run reaches. Servers then measure their free space, and
    /// remove the checkpoints that faults interrupt.
    pub(crate) fn make_room(self, engine: &mut Servers<'_>) {
        self.set_free_space(engine, PLENTY);
    }

    fn set_free_space(self, engine: &mut Servers<'_>, bytes: u64) {
        for host in self.hosts() {
            engine.disk(host).set_free_space(bytes);
        }
    }

    pub(crate) fn check(self, engine: &mut Servers<'_>) -> Checked {
        engine.observer().1.reserve();
        if !self.wait(engine, POLL_INTERVAL)? {
            return Ok(());
        }
        self.store_ballast(engine)?;
        self.set_free_space(engine, self.free);
        self.rewrite_under_faults(engine)?;
        self.make_room(engine);
        for _ in 0..DEADLINE / POLL_INTERVAL {
            let is_done = poll(engine).is_some_and(|progress| progress.working.is_empty());
            if is_done || !self.wait(engine, POLL_INTERVAL)? {
                return Ok(());
            }
        }
        violated(
            "progress",
            "a rewrite of files never ends, although the disks have space again".into(),
        )
    }

    /// Returns false if the run is over.
    fn wait(self, engine: &mut Servers<'_>, time: u64) -> Checked<bool> {
        let changes = std::mem::take(&mut engine.observer().1.changes);
        for change in &changes {
            engine.apply(change);
        }
        let goes_on = engine.run_until(engine.now() + Duration::from_micros(time));
        match self.hosts().find(|host| {
            !engine.observer().1.is_running(*host) || engine.disk(*host).has_overflowed()
        }) {
            Some(host) if goes_on => violated(
                "disk-space",
                format!("server {host} has filled its disk, although nobody added data"),
            ),
            _ => Ok(goes_on),
        }
    }

    /// Returns once no disk has changed for two seconds.
    fn store_ballast(self, engine: &mut Servers<'_>) -> Checked {
        let client = Client {
            host: Host(0),
            number: BACKUPS,
        };
        engine.observer().1.send(client, "agent store");
        for key in 0..VALUES {
            let put = format!("put ballast{key} {}", "x".repeat(VALUE_SIZE));
            engine.observer().1.send(client, put);
        }
        let mut before = Vec::new();
        while self.wait(engine, 2 * SECOND)? {
            let free: Vec<_> = self.hosts().map(|host| free_space(engine, host)).collect();
            if free == before {
                break;
            }
            before = free;
        }
        Ok(())
    }

    fn rewrite_under_faults(self, engine: &mut Servers<'_>) -> Checked {
        let victim = Host(self.choice.on("victim").below(self.hosts.into()) as u16);
        let mut free_after_fault = None;
        let mut has_waited = false;
        for time in (0..SHORTAGE).step_by(MS as usize) {
            if time.is_multiple_of(POLL_INTERVAL)
                && let Some(progress) = poll(engine)
            {
                if progress.working.is_empty() {
                    hit(engine, "rewrote files on nearly full disks");
                    return Ok(());
                }
                has_waited = !progress.short_of_space.is_empty();
            }
            if !self.wait(engine, MS)? {
                break;
            }
            if free_after_fault.is_none() && free_space(engine, victim) + STRIKES_AFTER < self.free
            {
                self.strike(engine, victim);
                free_after_fault = Some(free_space(engine, victim));
            }
        }
        if has_waited {
            hit(engine, "a rewrite waited for disk space");
            let free = free_space(engine, victim);
            if free_after_fault.is_some_and(|before| free > before + STRIKES_AFTER / 2) {
                hit(engine, "removed an abandoned checkpoint");
            }
        }
        Ok(())
    }

    fn strike(self, engine: &mut Servers<'_>, victim: Host) {
        if self.may_lose_disk && self.choice.on("disk").chance(300) {
            hit(engine, "replaced a disk by one that is too small");
            engine.apply(&Change::Disk(victim, DiskFault::Lose));
            engine.disk(victim).set_free_space(2 * MIN_FREE);
            return engine.apply(&Change::Start(victim));
        }
        let loses_power = self.choice.on("power").chance(500);
        if loses_power {
            engine.apply(&Change::Disk(victim, DiskFault::PowerCut));
        }
        if self.choice.on("space").chance(700) {
            engine.disk(victim).set_free_space(MIN_FREE);
        }
        if loses_power {
            engine.apply(&Change::Start(victim));
        }
    }
}

fn free_space(engine: &mut Servers<'_>, host: Host) -> u64 {
    let free = engine.disk(host).free_space();
    free.expect("the disk has a capacity")
}

fn hit(engine: &mut Servers<'_>, case: &'static str) {
    engine.observer().1.counts.hit(case);
}

/// Asks for the rewrite, and returns the answer to an earlier request if one has arrived.
fn poll(engine: &mut Servers<'_>) -> Option<ScrubProgress> {
    let network = &mut engine.observer().1;
    let client = Client {
        host: Host(0),
        number: CLIENTS,
    };
    network.send(client, AdminRequest::Scrub(1).encode("rewrite"));
    let (_, reply) = std::mem::take(&mut network.received).pop()?;
    ScrubProgress::parse(reply.strip_prefix("rewrite\tok\t")?)
}
