//! Answers the messages of `chatroom test`, one at a time and deterministically.

use super::mocks::Mocks;
use super::renames::{self, Renames};
use super::session::Sessions;
use super::{Random, Workload, World, generator};
use crate::call::Call;
use crate::effect::plain;
use crate::json::Json;
use crate::task::{self, Registry};
use crate::worker::link::Link;
use crate::{Entity, Error, Result, batch, json, names, panics, state, worker};
use chatroom_entity_protocol::testing::{Answer, Question};
use chatroom_entity_protocol::{Assignment, Batch};
use std::any::Any;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A workload ends early after this many steps that add no call.
const MAX_EMPTY_STEPS: usize = 10_000;
/// The built-in invariant that no handler panics or fails.
const NO_EXCEPTION: &str = "no-exception";
/// The built-in invariant that a type calls no service if it is declared to do no I/O.
const NO_IO: &str = "no-io";
/// The built-in invariant that this code can read each stored state.
const SERVABLE: &str = "servable";

/// The type in a `check` that asks only how the last task has gone.
const NO_TYPE: &str = "-";

/// Takes an entity's key and state.
type EntityCheck = Box<dyn Fn(&str, &dyn Any)>;
type WorldCheck = Box<dyn Fn(&World<'_>)>;
type Step = Box<dyn Fn(&mut Workload, &mut Random)>;

struct Invariant<Check> {
    name: String,
    check: Check,
    /// How often it was evaluated in this run.
    evaluations: u64,
}

impl<Check> Invariant<Check> {
    fn new(name: &str, check: Check) -> Self {
        Self {
            name: name.to_owned(),
            check,
            evaluations: 0,
        }
    }

    /// Returns the verdict if the invariant is violated.
    fn evaluate(&mut self, run: impl FnOnce(&Check)) -> Option<String> {
        self.evaluations += 1;
        let panic = panics::catch(|| run(&self.check)).err()?;
        Some(violated_by(&self.name, &panic))
    }
}

pub(super) fn violated_by(name: &str, panic: &panics::Panic) -> String {
    // The message of `assert_eq!` has several indented lines.
    let message = panic
        .message
        .lines()
        .map(str::trim)
        .collect::<Vec<_>>()
        .join(", ");
    violated(&plain(name), &(plain(&message) + &plain(&panic.location)))
}

fn holds(warnings: &BTreeSet<String>) -> String {
    let report = (!warnings.is_empty()).then(|| json!(warnings).to_string());
    Answer::Holds(report.as_deref()).to_string()
}

fn violated(name: &str, reason: &str) -> String {
    Answer::Violated { name, reason }.to_string()
}

/// An entity, and the state from which it was read.
type Loaded = (Box<dyn Any>, state::Original);

/// What a test needs of an entity type.
struct Type {
    load: fn(&str) -> Result<Loaded>,
    handlers: fn() -> BTreeSet<String>,
}

/// Returns `TYPE.HANDLER` for each handler. serde lists aliases like other names, and only writing
/// a call shows which one is in use.
fn handlers<E: Entity>() -> BTreeSet<String> {
    let mut random = Random::new(E::NAME);
    let variants = names::of::<E::Call>().variants.iter();
    let names = variants.map(|&name| {
        let call = panics::catch(|| {
            let call = generator::variant::<E::Call>(name, &mut random).ok()?;
            Call::encode::<E>(&call).ok()
        });
        let call = call.ok().flatten();
        let name = call.as_ref().map_or(name, |call| &call.handler);
        format!("{}.{name}", E::NAME)
    });
    names.collect()
}

#[derive(Default)]
pub(crate) struct Simulation {
    types: BTreeMap<&'static str, Type>,
    /// The names of all handlers and tasks.
    handlers: OnceCell<Vec<String>>,
    /// Each with the name of its entity type.
    invariants: Vec<(&'static str, Invariant<EntityCheck>)>,
    at_rest: Vec<Invariant<WorldCheck>>,
    generators: Vec<fn(&mut Workload, &mut Random)>,
    workload: Option<Step>,
    pub(crate) sessions: Sessions,
    warning: Option<&'static str>,
    /// The warnings that the application accepts.
    pub(crate) accepted: Vec<String>,
    pub(crate) mocks: Mocks,
    renames: Renames,
    /// The verdict on the first failure of a handler in this run. No client sees that of a timer or
    /// callback.
    failure: Option<String>,
}

impl Simulation {
    pub(crate) fn add_type<E: Entity>(&mut self) {
        let entity_type = Type {
            load: |text| {
                let (entity, original) = state::load::<E>(text, None)?;
                Ok((Box::new(entity), original))
            },
            handlers: handlers::<E>,
        };
        self.types.insert(E::NAME, entity_type);
        self.generators.push(Workload::generate::<E>);
    }

    pub(crate) fn add_invariant<E: Entity>(
        &mut self,
        name: &str,
        check: impl Fn(&str, &E) + 'static,
    ) {
        let check: EntityCheck = Box::new(move |key, state| {
            check(key, state.downcast_ref().expect("a name has one type"));
        });
        self.invariants.push((E::NAME, Invariant::new(name, check)));
    }

    pub(crate) fn add_at_rest(&mut self, name: &str, check: impl Fn(&World<'_>) + 'static) {
        self.at_rest.push(Invariant::new(name, Box::new(check)));
    }

    pub(crate) fn set_workload(&mut self, step: impl Fn(&mut Workload, &mut Random) + 'static) {
        if self.workload.replace(Box::new(step)).is_some() {
            self.warning = Some(
                "`App::workload` was called again, and only the last one is used: make one workload of them [unused-declaration:workload]",
            );
        }
    }

    /// Runs a task, and returns its answer.
    pub(crate) fn run(
        &mut self,
        assignment: Assignment<&str>,
        registry: &Registry,
        link: &Arc<Link>,
    ) -> Result<String> {
        self.mocks.has_failed = false;
        let entity_type = Batch::parse(assignment.task).map_or("", |batch| batch.first.entity_type);
        let run = || batch::answer(assignment, registry, link, Some(&mut self.mocks));
        let (answer, failures) = self.renames.watch(entity_type, run)?;
        let io = self
            .mocks
            .undeclared_io
            .take()
            .map(|reason| (NO_IO, reason));
        let exceptions = failures
            .into_iter()
            .map(|failure| (NO_EXCEPTION, failure.summary));
        if let Some((name, reason)) = io.into_iter().chain(exceptions).next() {
            self.failure.get_or_insert(violated(name, &plain(&reason)));
        }
        Ok(answer)
    }

    pub(crate) fn answer(&mut self, line: &str, registry: &Registry) -> Result<String> {
        if let Some(answer) = self.sessions.answer(line)? {
            return Ok(answer);
        }
        let question = Question::parse(line).ok_or_else(|| worker::unknown_message(line))?;
        Ok(match (question, &self.failure) {
            (Question::Reset { seed }, _) => {
                self.reset(seed);
                Answer::Ready.to_string()
            }
            (Question::Workload { seed, count }, _) => {
                Answer::Calls(&self.calls(seed, count)?).to_string()
            }
            (Question::Check { .. } | Question::Rest { .. }, Some(verdict)) => verdict.clone(),
            (
                Question::Check {
                    entity_type,
                    key,
                    state,
                },
                None,
            ) => self.check_entity(entity_type, key, state),
            (Question::Rest { world }, None) => {
                self.check_world(serde_json::from_str(world)?, registry)
            }
        })
    }

    fn reset(&mut self, seed: &str) {
        self.sessions.reset();
        self.mocks.reset(seed);
        self.renames = Renames::default();
        self.failure = None;
        for (_, invariant) in &mut self.invariants {
            invariant.evaluations = 0;
        }
        for invariant in &mut self.at_rest {
            invariant.evaluations = 0;
        }
    }

    fn calls(&self, seed: &str, count: usize) -> Result<String> {
        let mut random = Random::new(seed);
        let mut workload = Workload::new();
        let mut empty_steps = 0;
        while workload.count() < count && empty_steps < MAX_EMPTY_STEPS {
            if let Some(name) = self.sessions.choose(self.workload.is_some(), &mut random) {
                workload.add_session(name);
                continue;
            }
            let before = workload.count();
            workload.caller.clear();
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
        Ok(serde_json::to_string(&workload.steps)?)
    }

    fn check_entity(&mut self, entity_type: &str, key: &str, state: &str) -> String {
        if entity_type == NO_TYPE {
            let mocks = if self.mocks.has_failed {
                "failed"
            } else {
                "ok"
            };
            let report = if self.accepted.is_empty() {
                json!({ "mocks": mocks })
            } else {
                json!({ "mocks": mocks, "accepted": self.accepted })
            };
            return Answer::Holds(Some(&report.to_string())).to_string();
        }
        let mut warnings = BTreeSet::new();
        if self.renames.knows(entity_type)
            && let Ok(state) = serde_json::from_str(state)
        {
            warnings = self.renames.warnings(entity_type, &state);
        }
        let Some(known) = self.types.get(entity_type).filter(|_| !state.is_empty()) else {
            return holds(&warnings);
        };
        let (state, original) = match task::try_to_load(|| (known.load)(state)) {
            Ok(loaded) => loaded,
            Err(error) => return violated(SERVABLE, &plain(error.reason())),
        };
        warnings.extend(renames::in_state(entity_type, &original));
        self.invariants
            .iter_mut()
            .filter(|(name, _)| *name == entity_type)
            .find_map(|(_, invariant)| invariant.evaluate(|check| check(key, &*state)))
            .unwrap_or_else(|| holds(&warnings))
    }

    fn check_world(&mut self, json: Json, registry: &Registry) -> String {
        let mut warnings = Vec::from_iter(self.warning.map(str::to_owned));
        for entity_type in self.types.keys() {
            for state in json.field("entities").field(entity_type).children() {
                warnings.extend(self.renames.warnings(entity_type, state));
            }
        }
        let world = World::new(json, &self.mocks);
        let mut set_aside = Vec::new();
        for invariant in &mut self.at_rest {
            let verdict = invariant.evaluate(|check| check(&world));
            match (verdict, world.take_excuse()) {
                (None, _) => {}
                (Some(verdict), None) => return verdict,
                (Some(_), Some(excuse)) => {
                    invariant.evaluations -= 1;
                    let name = &invariant.name;
                    set_aside.push(format!(
                        "the invariant {name:?} is set aside, since {excuse} [invariant-set-aside:{name}]"
                    ));
                }
            }
        }
        let handlers = self.handlers.get_or_init(|| {
            let of_types = self
                .types
                .values()
                .flat_map(|declared| (declared.handlers)());
            let tasks = registry.functions.keys().map(|name| format!("task {name}"));
            of_types.chain(tasks).collect()
        });
        let of_entities = self
            .invariants
            .iter()
            .map(|(_, invariant)| (&invariant.name, invariant.evaluations));
        let of_world = self
            .at_rest
            .iter()
            .map(|invariant| (&invariant.name, invariant.evaluations));
        let report = json!({
            "invariants": of_entities.chain(of_world).collect::<Vec<_>>(),
            "warnings": warnings,
            "set_aside": set_aside,
            "handlers": handlers,
            "mocks": self.mocks.usages().collect::<Vec<_>>(),
        });
        Answer::Holds(Some(&report.to_string())).to_string()
    }
}
