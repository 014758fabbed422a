//! Makes the plans that begin with entities of a backup, and adds those that their runs reach.
//!
//! No restore runs: the simulator recreates a sample with calls of its own. Handlers then see the
//! backup's log time, date, callers, and ids of tasks and deferred calls. Three in four keys of
//! the plan's calls are replaced by keys of the sample, 15% of the seeds have no calls from clients,
//! and in 40% a deploy comes at once. Every fourth seed begins empty with `--old`, and so does every
//! fourth of the further seeds that close gaps.
//!
//! A call to an entity that the backup has and the sample lacks is *withheld*, as if it were very
//! slow. The run is then repeated with those entities, up to four times and up to 60 entities. A
//! run that still withholds a call is not checked at rest; if one entity has too much work, the
//! others run once more without it. So no handler ever finds an entity empty that is not, also
//! while the shrinker removes entities, and in a replay. A sample that fails at rest is first
//! joined by the busy entities that name one of its keys, if at most three name that key, since it
//! may only wait for their call.

mod export;

use super::story::Story;
use super::warning::Name;
use super::{ApplicationTest, Backup, Counterexample, Finding, PROTOCOL};
use crate::directive::Directive;
use crate::generate::sparse_faults;
use crate::grid::HORIZON;
use crate::message::Address;
use crate::past::{self, Aim, DATE, Past};
use crate::rollout::{Code, Rollout};
use crate::simulation::Outcome;
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

/// The note that says how many other entities have failed in the survey as this plan's has.
const EXTENT: &str = "extent";
/// The note with the property that fails in the survey, although the plan's run passes.
pub(super) const SURVEYED: &str = "surveyed";
/// The size of a sample, and how many of its entities may join it before a run has reached them.
const MAX_ENTITIES: usize = 60;
const MAX_LINKED: usize = 24;
/// How often a plan is run again with more entities.
const MAX_RERUNS: usize = 4;
/// The bytes of a sample's lines. Since they slow each check, most runs add no large entity.
const MAX_BYTES: usize = 24 << 20;
const USUAL_BYTES: usize = 2 << 20;
/// An entity that more busy ones name is a hub, which does not depend on any one of them.
const MAX_MENTIONS: usize = 3;
const DEPLOY: Directive = Directive::Rollout {
    target: Code::New,
    overlap: 0,
};

impl ApplicationTest {
    /// Keeps a Python worker from starting other programs, which could take real data to real
    /// services. Call it before the [survey](Self::survey) of a backup, or the replay of its run.
    ///
    /// # Errors
    /// The worker does not take that message.
    pub fn block_subprocesses(&mut self) -> io::Result<()> {
        self.worker
            .set_up("isolate".into(), "blocking subprocesses".into())
    }

    /// Simulates what [`survey`](Self::survey) has found wrong with an entity of the backup.
    /// `index` is below [`Backup::suspect_count`].
    ///
    /// # Errors
    /// The worker can't be started.
    pub fn find_suspect(&mut self, index: usize) -> io::Result<Option<Finding>> {
        let backup = self.backup.clone();
        let Some(suspect) = backup
            .as_ref()
            .and_then(|backup| backup.suspects().get(index))
        else {
            return Ok(None);
        };
        let mut plan = self.calm_plan(0);
        if let Some(call) = suspect.call.clone() {
            Directive::Call(call).add_to(&mut plan, 0, Host(0));
        }
        self.begin_with_past(&mut plan, [suspect.entity.clone()]);
        plan.notes
            .extend(suspect.extent().map(|extent| (EXTENT.into(), extent)));
        let finding = self.examine(plan.clone())?;
        if finding.is_some() {
            return Ok(finding);
        }
        if !suspect.is_certain {
            let warnings = &mut self.summary.warnings;
            warnings.add_example(String::new(), suspect.unconfirmed());
            return Ok(None);
        }
        plan.notes.insert(SURVEYED.into(), suspect.property.clone());
        super::purpose::set(&mut plan, Some(&suspect.property), false);
        let mut story = Story::default();
        add_extent(&mut story, &plan);
        Ok(Some(Finding {
            found: Counterexample {
                plan,
                property: suspect.property.clone(),
                reason: suspect.reason.clone(),
                story,
                is_unfinished: false,
            },
            handler_faults: BTreeSet::new(),
        }))
    }

    /// Repeats a failure that only the survey has shown, if `plan` is that of one.
    pub(super) fn replay_survey(&mut self, plan: &Plan) -> io::Result<Option<Counterexample>> {
        let Some(property) = plan.notes.get(SURVEYED) else {
            return Ok(None);
        };
        let Some(backup) = &self.backup else {
            return Err(io::Error::other(
                "the plan's failure shows only in the survey of a backup: expected --from with that backup",
            ));
        };
        let mut suspects = backup.suspects().iter();
        match suspects.position(|suspect| suspect.is_certain && suspect.property == *property) {
            Some(index) => Ok(self.find_suspect(index)?.map(|finding| finding.found)),
            None => Ok(None),
        }
    }

    /// Returns the plan in which a seed's sample is left to itself under the new code. A rare entity
    /// may be in no other sample, and a call or a late deploy could hide what time alone does to it.
    pub(super) fn undisturbed_sample(&self, seed: u64) -> Option<Plan> {
        let sample = self.backup.as_ref()?.sample(seed).into_iter();
        let mut plan = self.calm_plan(seed);
        self.begin_with_past(
            &mut plan,
            sample.map(|entity| address(entity.kind, entity.key)),
        );
        Some(plan)
    }

    /// Returns a plan without calls and faults, in which any deploy comes at once.
    pub(super) fn calm_plan(&self, seed: u64) -> Plan {
        let mut plan = sparse_faults(seed);
        plan.hosts = 1;
        plan.events.clear();
        plan.notes.insert(PROTOCOL.0.into(), PROTOCOL.1.into());
        if self.worker.has_old() {
            DEPLOY.add_to(&mut plan, 0, Host(0));
        }
        plan
    }

    /// Lets a generated plan begin with its seed's sample, if there is a backup.
    pub(super) fn add_past(&self, plan: &mut Plan) {
        let choice = Choice::seed(plan.seed).on("past");
        // Only a run that begins empty can check the invariants that know no past, or reach a timer
        // beyond the horizon.
        let may_begin_empty = self.worker.has_old() || self.summary.further_seeds > 0;
        let begins_empty = may_begin_empty && plan.seed % 4 == 3;
        let Some(backup) = self.backup.as_ref().filter(|_| !begins_empty) else {
            return;
        };
        let sample = backup.sample(plan.seed).into_iter();
        self.begin_with_past(plan, sample.map(|entity| address(entity.kind, entity.key)));
        let past = Past::of(plan).expect("these lines were just written");
        let mut aim = Aim::default();
        // An argument may name an entity before a call goes to it.
        for directive in Directive::all(plan) {
            if let Directive::Call(made) = directive {
                aim.alias(&past, plan.seed, &made.call.target.entity);
            }
        }
        let has_clients = !choice.on("alone").chance(150);
        // Otherwise the old version would do all the work that is due soon.
        let mut deploys_at_once = choice.on("deploy").chance(400);
        let mut called = Vec::new();
        for event in std::mem::take(&mut plan.events) {
            match Directive::of(&event.change) {
                Some((_, Directive::Call(_) | Directive::Session(_))) if !has_clients => {}
                Some((host, Directive::Call(mut made))) => {
                    aim.redirect(&past, plan.seed, &mut made);
                    called.push(made.call.target.entity.clone());
                    Directive::Call(made).add_to(plan, event.at.as_micros(), host);
                }
                Some((host, deploy @ Directive::Rollout { .. })) if deploys_at_once => {
                    deploys_at_once = false;
                    deploy.add_to(plan, 0, host);
                }
                Some(_) | None => plan.events.push(event),
            }
        }
        // Only a deploy has a control, which tells the faults of the data from those of the code.
        if self.worker.has_old() && !Rollout::new(plan).has_old {
            DEPLOY.add_to(plan, 0, Host(0));
        }
        self.add_entities(plan, called, false);
        plan.events.sort_by_key(|event| event.at);
    }

    fn begin_with_past(&self, plan: &mut Plan, entities: impl IntoIterator<Item = Address>) {
        let date = self.backup.as_deref().map_or(0, Backup::date);
        plan.notes.insert(DATE.into(), date.to_string());
        HORIZON.set(plan, self.horizon.as_secs().max(1));
        self.add_entities(plan, entities, true);
    }

    /// Adds those of `entities` that the backup has, and the other parties of their pending calls,
    /// as far as they fit. Returns whether it has added any.
    fn add_entities(
        &self,
        plan: &mut Plan,
        entities: impl IntoIterator<Item = Address>,
        are_chosen: bool,
    ) -> bool {
        let Some(backup) = &self.backup else {
            return false;
        };
        let mut sample = BTreeSet::new();
        let mut bytes = 0;
        for line in past::lines(plan).filter(|line| !past::is_new(line)) {
            sample.insert(past::subject(&line));
            bytes += line.len();
        }
        let before = sample.len();
        let kinds = self.worker.all_kinds();
        let mut queue: VecDeque<_> = entities.into_iter().map(|entity| (entity, false)).collect();
        while let Some((entity, is_linked)) = queue.pop_front() {
            let Address { kind, key } = &entity;
            let is_chosen = are_chosen && !is_linked;
            let has_room = sample.len() < if is_linked { MAX_LINKED } else { MAX_ENTITIES };
            let can_run = is_chosen || kinds.contains(kind) && !backup.is_excused(kind, key);
            if !has_room || !can_run || sample.contains(&entity) {
                continue;
            }
            let Some(saved) = backup.entities().get(kind, key) else {
                continue;
            };
            let lines = export::lines(saved, backup.date());
            let size = lines.iter().map(String::len).sum::<usize>();
            let may_be_large = is_chosen || plan.seed.is_multiple_of(10);
            if bytes + size > MAX_BYTES || size > USUAL_BYTES && !may_be_large {
                continue;
            }
            for line in lines {
                Directive::Past(format!("{kind}\t{key}\t{line}")).add_to(plan, 0, Host(0));
            }
            let parties = export::parties(&saved.work());
            queue.extend(parties.map(|(kind, key)| (address(kind, key), true)));
            bytes += size;
            sample.insert(entity);
        }
        sample.len() > before
    }

    /// Runs a plan, and again while that reaches further entities of the backup.
    pub(super) fn run_with_all_it_reaches(
        &mut self,
        mut plan: Plan,
    ) -> io::Result<(Plan, Outcome)> {
        let mut outcome = self.run(&plan)?;
        let mut has_searched = false;
        for _ in 0..MAX_RERUNS {
            let past = &outcome.history.past;
            let mut missed: Vec<_> = past.missed.iter().cloned().collect();
            if past.has_rested && outcome.verdict.violation.is_some() && !has_searched {
                has_searched = true;
                missed = self.possible_senders(past);
            }
            if !self.add_entities(&mut plan, missed, false) {
                break;
            }
            outcome = self.run(&plan)?;
        }
        Ok((plan, outcome))
    }

    /// Returns the busy entities that name one of the sample, which may wait for their call.
    fn possible_senders(&self, past: &Past) -> Vec<Address> {
        let Some(backup) = &self.backup else {
            return Vec::new();
        };
        let keys: BTreeSet<_> = past.entities.keys().map(|entity| &*entity.key).collect();
        let mut senders = BTreeMap::<_, BTreeSet<_>>::new();
        let others = backup.with_work().iter();
        for other in others.filter(|other| !past.entities.contains_key(other)) {
            let lines = backup
                .get(other)
                .map(|saved| export::lines(saved, backup.date()));
            let lines = lines.unwrap_or_default();
            let words = lines.iter().flat_map(|line| line.split(['"', '\t']));
            // Entities of different types often share their key.
            for key in words.chain([&*other.key]).filter_map(|word| keys.get(word)) {
                senders.entry(key).or_default().insert(other);
            }
        }
        let few = senders
            .into_values()
            .filter(|senders| senders.len() <= MAX_MENTIONS);
        few.flatten().cloned().collect()
    }

    /// Warns if a run has passed without its entities being checked at rest.
    pub(super) fn warn_of_gaps(&mut self, Outcome { history, .. }: &Outcome) {
        let past = &history.past;
        let mut warn = |entity: &Address, reason: &str| {
            let text =
                format!("some runs were not checked at rest, since {reason}, such as {entity}");
            self.worker.warn(Name::NotCheckedAtRest, &entity.kind, text);
        };
        for (entity, _) in past
            .entities
            .iter()
            .filter(|(_, saved)| saved.is_incomplete)
        {
            warn(
                entity,
                "they have entities that wait for an agent, or whose work or data does not fit",
            );
        }
        let reason = match self.backup {
            Some(_) => "they reach entities that are stuck, too large or too many",
            None => "they reach entities that the saved failure lacks without --from",
        };
        for entity in &past.missed {
            warn(entity, reason);
        }
        if past.is_whole() && past.is_from_backup() {
            for request in history.unanswered() {
                let reason = "they have entities that still owe a client a deferred reply";
                warn(&request.made.call.target.entity, reason);
            }
        }
    }
}

/// Ends a story with how many other entities of the backup fail alike, if its plan says so.
pub(super) fn add_extent(story: &mut Story, plan: &Plan) {
    if let Some(extent) = plan.notes.get(EXTENT) {
        story.push(format!("note: {extent}"));
    }
}

pub(super) fn address(kind: &str, key: &str) -> Address {
    Address {
        kind: kind.into(),
        key: key.into(),
    }
}
