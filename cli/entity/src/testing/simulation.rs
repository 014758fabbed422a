//! Answers the messages of `chatroom test`, one at a time and deterministically.

use super::mocks::Mocks;
use super::{Random, Workload, World};
use crate::effect::plain;
use crate::task::{Task, Types, fields};
use crate::{Entity, Error, Result, Value, panics, state, worker};

/// A workload ends early after this many steps that add no call.
const MAX_EMPTY_STEPS: usize = 10_000;
/// The built-in invariant that no handler panics or fails.
const NO_EXCEPTION: &str = "no-exception";

/// Takes an entity's type, key and state.
type EntityCheck = Box<dyn Fn(&str, &str, &str)>;
type WorldCheck = Box<dyn Fn(&World<'_>)>;
type Step = Box<dyn Fn(&mut Workload, &mut Random)>;

#[derive(Default)]
pub(crate) struct Simulation {
    invariants: Vec<(String, EntityCheck)>,
    pub(crate) at_rest: Vec<(String, WorldCheck)>,
    pub(crate) generators: Vec<fn(&mut Workload, &mut Random)>,
    pub(crate) workload: Option<Step>,
    pub(crate) mocks: Mocks,
    /// The first failure of a handler in this run. No client sees that of a timer or callback.
    failure: Option<String>,
}

impl Simulation {
    pub(crate) fn add_invariant<E: Entity>(
        &mut self,
        name: &str,
        check: impl Fn(&str, &E) + 'static,
    ) {
        let check: EntityCheck = Box::new(move |entity_type, key, text| {
            if entity_type == E::NAME && !text.is_empty() {
                check(key, &state::load(text).expect("unreadable state").0);
            }
        });
        self.invariants.push((name.to_owned(), check));
    }

    pub(crate) fn answer(&mut self, types: &Types, line: &str) -> Result<String> {
        Ok(match fields::<4>(line) {
            ["ping", ..] => "pong".to_owned(),
            ["reset", seed, ..] => {
                self.mocks.reset(seed);
                self.failure = None;
                "ready".to_owned()
            }
            ["task", ..] => {
                let (answer, failure) = Task::parse(line)?.answer(types, Some(&mut self.mocks));
                if let Some(failure) = failure {
                    self.failure.get_or_insert(failure.summary);
                }
                answer
            }
            ["workload", seed, count, _] => format!("calls\t{}", self.calls(seed, count.parse()?)?),
            ["check", entity_type, key, state] => {
                self.verdict(&self.invariants, |check| check(entity_type, key, state))
            }
            ["rest", json, ..] => {
                let world = World {
                    json: serde_json::from_str(json)?,
                    mocks: &self.mocks,
                };
                self.verdict(&self.at_rest, |check| check(&world))
            }
            [name, ..] => return Err(worker::unknown_message(name)),
        })
    }

    fn calls(&self, seed: &str, count: usize) -> Result<Value> {
        let mut random = Random::new(seed);
        let mut workload = Workload { calls: Vec::new() };
        let mut empty_steps = 0;
        while workload.count() < count && empty_steps < MAX_EMPTY_STEPS {
            let before = workload.count();
            panics::catch(|| match &self.workload {
                Some(step) => step(&mut workload, &mut random),
                None => random.choose(&self.generators)(&mut workload, &mut random),
            })
            .map_err(|panic| {
                Error::failed(format!(
                    "the workload failed{}: {}",
                    panic.location, panic.message
                ))
            })?;
            empty_steps += usize::from(workload.count() == before);
        }
        if workload.count() == 0 && count > 0 {
            return Err(Error::failed(
                "there is nothing to test: the workload calls no public handler",
            ));
        }
        Ok(workload.calls.into())
    }

    fn verdict<Check>(&self, checks: &[(String, Check)], run: impl Fn(&Check)) -> String {
        if let Some(failure) = &self.failure {
            return format!("violated\t{NO_EXCEPTION}\t{}", plain(failure));
        }
        for (name, check) in checks {
            if let Err(panic) = panics::catch(|| run(check)) {
                // The message of `assert_eq!` has several indented lines.
                let message = Vec::from_iter(panic.message.lines().map(str::trim)).join(", ");
                return format!(
                    "violated\t{}\t{}{}",
                    plain(name),
                    plain(&message),
                    plain(&panic.location)
                );
            }
        }
        "holds".to_owned()
    }
}
