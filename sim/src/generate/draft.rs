//! Connects the generator, which knows the workload, with the trial run, which has the servers.
//!
//! Between the two is [`Subject::plan`], a user's code, which takes only a seed and returns only a
//! plan. So the generator leaves its draft in a thread-local slot. Through the same slot it gets the
//! changes of a trial run, which then pass through the user's code like its own.

use super::Profile;
use super::faults::Kind;
use super::majority::Majority;
use super::small::Material;
use crate::plan::{Plan, ScheduledChange};
use crate::random::Choice;
use crate::subject::Subject;
use std::cell::RefCell;

/// Marks a plan that awaits a trial run. Its value is the profile and the release.
pub(crate) const NOTE: &str = "trial-run";

/// The input of a trial run.
#[derive(Debug)]
pub(super) struct Draft {
    /// The generator's root choice, which tells its plans apart.
    pub(super) choice: Choice,
    /// The plan before the subject saw it.
    pub(super) plan: Plan,
    pub(super) tactic: Tactic,
    /// Whether messages may be lost, duplicated and delayed.
    pub(super) has_message_faults: bool,
    /// How many disks the trial run may take.
    pub(super) disk_losses: u64,
    /// The factor by which the period of faults is stretched.
    pub(super) scale: u64,
    /// Requests, each with the number of the client that may send it.
    pub(super) requests: Vec<(u8, Vec<u8>)>,
}

/// Which faults a trial run aims at state changes.
#[derive(Clone, Debug)]
pub(super) enum Tactic {
    /// Single faults of these kinds, of which there may be none.
    Strikes(Vec<Kind>),
    Majority(Majority),
    Interruptions(Majority),
    Small(Material),
}

enum Slot {
    /// Nobody waits for the generator.
    Closed,
    /// A subject may generate several plans, and choose one.
    Drafting(Vec<Draft>),
    /// The generator adds these changes to the plan of this choice and number of hosts.
    Adding((Choice, u16), Vec<ScheduledChange>),
}

thread_local! {
    static SLOT: RefCell<Slot> = const { RefCell::new(Slot::Closed) };
}

/// Restores the slot, even if the subject panics or makes a trial run of its own.
struct Restore(Slot);

impl Drop for Restore {
    fn drop(&mut self) {
        SLOT.with_borrow_mut(|slot| std::mem::swap(slot, &mut self.0));
    }
}

/// Returns the subject's plan of a seed, and the generator's draft if it has made one.
pub(super) fn capture(
    subject: &impl Subject,
    seed: u64,
    profile: Profile,
) -> (Plan, Option<Draft>) {
    let _restore = Restore(SLOT.replace(Slot::Drafting(Vec::new())));
    let plan = subject.plan(seed, profile);
    match SLOT.replace(Slot::Closed) {
        Slot::Drafting(drafts) => {
            // It may also have given the plan another seed.
            let is_only = drafts.len() == 1;
            let draft = drafts
                .into_iter()
                .rfind(|draft| is_only || draft.plan.seed == plan.seed);
            (plan, draft)
        }
        Slot::Closed | Slot::Adding(..) => (plan, None),
    }
}

impl Draft {
    /// Returns what the subject makes of this draft's plan if the generator includes `added`.
    pub(super) fn submit(
        &self,
        subject: &impl Subject,
        (seed, profile): (u64, Profile),
        added: Vec<ScheduledChange>,
    ) -> Plan {
        let key = (self.choice, self.plan.hosts);
        let _restore = Restore(SLOT.replace(Slot::Adding(key, added)));
        subject.plan(seed, profile)
    }
}

/// Hands a draft to the trial run, if one waits for it.
pub(super) fn offer(draft: impl FnOnce() -> Draft) {
    SLOT.with_borrow_mut(|slot| {
        if let Slot::Drafting(drafts) = slot {
            drafts.push(draft());
        }
    });
}

/// Returns the changes that a trial run has submitted for the plan of this choice and size.
pub(super) fn submitted(choice: Choice, hosts: u16) -> Vec<ScheduledChange> {
    SLOT.with_borrow(|slot| match slot {
        Slot::Adding(key, added) if *key == (choice, hosts) => added.clone(),
        Slot::Closed | Slot::Drafting(_) | Slot::Adding(..) => Vec::new(),
    })
}
