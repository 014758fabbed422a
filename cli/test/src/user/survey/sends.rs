//! Tries the sends of a piece of pending work on their receivers, and their sends in turn. No client
//! can call an internal handler, so nothing else may bring it to a receiver of a rare shape.

use super::dry_run::{Ending, Trial, version_after};
use super::findings::Failure;
use super::{Surveyor, why_stuck};
use crate::effect::{Answer, Effect};
use crate::history::Version;
use crate::message::{Address, Call, Target};
use crate::rollout::Code;
use crate::user::shapes::Shape;
use crate::user::worker::{MAX_CHECKED_ITEMS, SERVABLE};
use chatroom_agents::backup::saved::SavedEntity;
use chatroom_entity_protocol::{Invocation, Origin};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

/// How many sends are tried for one piece of pending work. Any more get a warning.
const MAX_SENDS: usize = 100;

struct Sent {
    call: Call,
    /// How long after the backup it would arrive.
    delay: Duration,
    /// The handlers that have led to it.
    causes: Vec<Target>,
}

/// What follows from one piece of pending work.
#[derive(Default)]
struct Chain {
    waiting: VecDeque<Sent>,
    written: BTreeMap<Address, Version>,
}

impl Chain {
    /// Queues the sends of an answer, except those that close a loop, which may never end.
    fn add_sends(
        &mut self,
        sender: Target,
        sent_at: Duration,
        answer: &Answer,
        mut causes: Vec<Target>,
    ) {
        causes.push(sender);
        let sends = answer.effects().iter().filter_map(Effect::sent);
        for (call, delay) in sends.filter(|(call, _)| !causes.contains(&call.target)) {
            self.waiting.push_back(Sent {
                call: call.clone(),
                delay: sent_at.saturating_add(Duration::from_micros(delay)),
                causes: causes.clone(),
            });
        }
    }
}

/// Returns whether checking an entity after each of many sends would take too long.
fn is_huge(entity: SavedEntity<'_>) -> bool {
    let mut items = entity.maps().flat_map(|(_, items)| items);
    items.nth(MAX_CHECKED_ITEMS).is_some()
}

impl Surveyor<'_> {
    /// Tries the sends in the new code's `answer` to `first`, and records a failure against `owner`.
    pub(super) fn try_sends(
        &mut self,
        owner: SavedEntity<'_>,
        first: Trial<'_>,
        answer: &Answer,
        shape: &mut Shape,
    ) -> io::Result<()> {
        let entities = self.backup.entities();
        let mut chain = Chain::default();
        let sender = Target::new(first.kind, first.key, first.invocation.handler);
        chain.add_sends(sender.clone(), first.delay, answer, Vec::new());
        if chain.waiting.is_empty() {
            return Ok(());
        }
        let left = version_after(first, entities.get(first.kind, first.key), answer);
        chain.written.extend(left.map(|left| (sender.entity, left)));
        for _ in 0..MAX_SENDS {
            let Some(Sent {
                call,
                delay,
                causes,
            }) = chain.waiting.pop_front()
            else {
                break;
            };
            let receiver = &call.target.entity;
            let entity = entities.get(&receiver.kind, &receiver.key);
            let is_stuck = entity.is_some_and(|entity| why_stuck(&entity.work()).is_some());
            if is_stuck || !self.has_type(Code::New, &receiver.kind) {
                continue;
            }
            if entity.is_some_and(is_huge) {
                self.findings.has_untried_sends = true;
                continue;
            }
            let trial = Trial {
                kind: &receiver.kind,
                key: &receiver.key,
                id: "0-0-0-0",
                origin: Origin::Entity,
                invocation: Invocation {
                    handler: &call.target.handler,
                    arguments: &call.arguments,
                },
                lineage: first.lineage,
                delay,
                written: chain.written.get(receiver),
            };
            let ending = self.dry_run(Code::New, trial, entity)?;
            let failure = match &ending {
                Ending::Done(answer) | Ending::Raised(answer, _) => {
                    let left = version_after(trial, entity, answer);
                    chain.add_sends(call.target.clone(), delay, answer, causes);
                    chain
                        .written
                        .extend(left.map(|left| (receiver.clone(), left)));
                    continue;
                }
                Ending::Postponed(reason) | Ending::Unservable(reason) => {
                    Failure::new(SERVABLE, reason)
                }
                Ending::Failed(failure) => failure.clone(),
            };
            let is_old = self.worker.has_old()
                && self.has_type(Code::Old, &receiver.kind)
                && self.dry_run(Code::Old, trial, entity)?.is_like(&ending);
            self.blame(owner, trial, failure, is_old, shape);
            if !is_old || self.findings.is_conclusive() {
                return Ok(());
            }
        }
        self.findings.has_untried_sends |= !chain.waiting.is_empty();
        Ok(())
    }
}
