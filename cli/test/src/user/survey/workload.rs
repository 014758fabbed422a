//! Tries the workload's calls on each representative. A seed makes only a few calls to each of its
//! entities, and may miss the one handler that can't cope with a rare state.

use super::Surveyor;
use super::dry_run::{Ending, Trial};
use super::findings::{Concern, Findings};
use crate::directive::{ClientCall, Directive, Session};
use crate::generate::moment;
use crate::rollout::Code;
use crate::user::ApplicationTest;
use crate::user::deploy::without_rollouts;
use crate::user::samples::Samples;
use chatroom_entity_protocol::{Invocation, Lineage, Origin};
use chatroom_sim::names::Host;
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// From how many seeds, each of how many calls, the calls are taken.
const SEEDS: u64 = 8;
const CALLS: u64 = 30;
/// How many calls with different arguments each handler gets.
const VARIANTS: usize = 3;
/// How many sessions of each async workload are run for their calls.
const SESSIONS: usize = 8;
const MAX_TRIALS: usize = 8_000;

/// The calls to one type, each with whether it fails at an entity that nothing has prepared for it.
type Calls = Vec<(ClientCall, bool)>;

fn trial(ClientCall { call, lineage, .. }: &ClientCall) -> Trial<'_> {
    Trial {
        kind: &call.target.entity.kind,
        key: &call.target.entity.key,
        id: "0-0-0-0",
        origin: Origin::Client,
        invocation: Invocation {
            handler: &call.target.handler,
            arguments: &call.arguments,
        },
        lineage: Lineage {
            caller: &lineage.caller,
            trace: "",
        },
        delay: Duration::ZERO,
        written: None,
    }
}

impl ApplicationTest {
    /// Returns some of the calls that the new version's workloads make to each handler.
    pub(in crate::user) fn workload_calls(&mut self) -> io::Result<Vec<ClientCall>> {
        let mut calls = Vec::new();
        let mut sessions = Vec::<Session>::new();
        for seed in 0..SEEDS {
            for directive in self.worker.workload(Code::New, seed, CALLS)? {
                match directive {
                    Directive::Call(made) => calls.push(made),
                    Directive::Session(session) => {
                        let alike = sessions.iter().filter(|known| known.name == session.name);
                        if alike.count() < SESSIONS {
                            sessions.push(session);
                        }
                    }
                    _ => {}
                }
            }
        }
        calls.extend(self.calls_of(sessions)?);
        let mut variants = BTreeMap::<_, Vec<ClientCall>>::new();
        for made in calls {
            let target = &made.call.target;
            let handler = (target.entity.kind.clone(), target.handler.clone());
            let known = variants.entry(handler).or_default();
            let is_new = known
                .iter()
                .all(|known| known.call.arguments != made.call.arguments);
            if is_new && known.len() < VARIANTS {
                known.push(made);
            }
        }
        Ok(variants.into_values().flatten().collect())
    }

    /// Runs sessions on empty servers without faults, since their calls may depend on results.
    fn calls_of(&mut self, sessions: Vec<Session>) -> io::Result<Vec<ClientCall>> {
        if sessions.is_empty() {
            return Ok(Vec::new());
        }
        let mut plan = without_rollouts(self.calm_plan(0));
        for session in sessions {
            let at = moment(&plan, Choice::seed(session.seed));
            Directive::Session(session).add_to(&mut plan, at, Host(0));
        }
        plan.events.sort_by_key(|event| event.at);
        let requests = self.run(&plan)?.history.requests.into_iter();
        Ok(requests.map(|request| request.made).collect())
    }
}

impl Surveyor<'_> {
    pub(in crate::user) fn try_workload(
        &mut self,
        calls: Vec<ClientCall>,
        samples: &Samples,
        findings: &mut Findings,
    ) -> io::Result<()> {
        std::mem::swap(&mut self.findings, findings);
        let by_type = self.gather_calls(calls)?;
        let entities = samples.representatives().iter();
        let entities = entities.filter_map(|address| self.backup.get(address));
        let mut trials = entities.flat_map(|entity| {
            let calls = by_type.get(entity.kind).into_iter().flatten();
            calls.map(move |call| (entity, call))
        });
        for (entity, (call, needs_state)) in trials.by_ref().take(MAX_TRIALS) {
            if self.findings.is_conclusive() {
                break;
            }
            let mut call = call.clone();
            call.call.target.entity.key = entity.key.into();
            let ending = self.dry_run(Code::New, trial(&call), Some(entity))?;
            let Ending::Failed(failure) = &ending else {
                continue;
            };
            let handler = call.call.target.handler.clone();
            let is_old = self.worker.has_old()
                && self
                    .dry_run(Code::Old, trial(&call), Some(entity))?
                    .is_like(&ending);
            if !is_old {
                let subject = trial(&call).subject();
                self.findings
                    .suspect(entity, Some(&subject), Some(call), failure.clone());
            } else if !needs_state {
                self.findings
                    .note(entity, Concern::BothFail(handler), &failure.reason);
            }
        }
        self.findings.has_untried_calls = trials.next().is_some() || self.findings.is_conclusive();
        std::mem::swap(&mut self.findings, findings);
        Ok(())
    }

    /// Sorts calls by type. It leaves out those that only the new code fails even at a new entity,
    /// since ordinary runs find these.
    fn gather_calls(&mut self, calls: Vec<ClientCall>) -> io::Result<BTreeMap<String, Calls>> {
        self.worker.reset(0)?;
        let mut by_type = BTreeMap::<String, Calls>::new();
        for made in calls {
            if self.findings.is_conclusive() {
                break;
            }
            let own = by_type
                .entry(made.call.target.entity.kind.clone())
                .or_default();
            // A session may have prepared the entity for this call.
            let mut needs_state = false;
            if self.worker.has_old() {
                let old = self.dry_run(Code::Old, trial(&made), None)?;
                needs_state = matches!(&old, Ending::Failed(failure) if !failure.ends_worker);
            }
            let new = self.dry_run(Code::New, trial(&made), None)?;
            if !matches!(&new, Ending::Failed(failure) if failure.ends_worker || !needs_state) {
                own.push((made, needs_state));
            }
        }
        Ok(by_type)
    }
}
