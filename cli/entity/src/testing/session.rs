//! Sessions: simulated clients that wait for the results of their calls, and for time to pass.
//!
//! A *step* is an operation that a session awaits. The simulator executes each step, and the worker
//! then polls that session's future, so no runtime is needed.

use super::Random;
use super::simulation::violated_by;
use super::workload::Step;
use crate::{Entity, Error, ErrorKind, Result, panics, worker};
use chatroom_entity_protocol::{Fields, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

type Script = Box<dyn Fn(Session, Random) -> Running>;
type Running = Pin<Box<dyn Future<Output = Result<()>>>>;

/// A simulated client that can await the results of its calls.
/// [`App::session`](crate::App::session) provides it.
#[derive(Clone, Debug)]
pub struct Session {
    steps: Rc<RefCell<Steps>>,
    /// Its index among the run's sessions.
    index: usize,
    caller: String,
}

/// The steps of all sessions of a run.
#[derive(Debug, Default)]
struct Steps {
    /// By their numbers.
    all: Vec<Awaited>,
    /// The steps of which the simulator has not heard yet.
    new: Vec<Numbered>,
}

#[derive(Debug)]
struct Awaited {
    session: usize,
    result: Option<Result<String>>,
    /// The worker needs none, but a combinator may poll only the futures that were woken.
    waker: Waker,
}

#[derive(Debug, Serialize)]
struct Numbered {
    step: usize,
    #[serde(flatten)]
    what: Step,
}

impl Session {
    /// Returns this client with a [caller](crate::Context::caller) for its calls.
    #[must_use]
    pub fn with_caller(&self, caller: &str) -> Self {
        Self {
            caller: caller.to_owned(),
            ..self.clone()
        }
    }

    /// Calls a handler, and deserializes its reply as a `T`.
    ///
    /// # Errors
    /// Returns an error if the handler refused the call or failed.
    ///
    /// # Panics
    /// Panics if the handler is internal, the call can't be serialized to JSON, or the reply is not
    /// a `T`.
    pub async fn call<E: Entity, T: DeserializeOwned>(
        &self,
        key: &str,
        call: E::Call,
    ) -> Result<T> {
        let reply = self.take(Step::call::<E>(key, &call, &self.caller)).await?;
        Ok(serde_json::from_str(&reply).unwrap_or_else(|error| {
            panic!(
                "can't read the reply {reply} of {}({key:?}): {error}",
                E::NAME
            )
        }))
    }

    /// Waits for at least this long in simulated time, while timers fire and other clients
    /// continue.
    pub async fn sleep(&self, time: Duration) {
        self.take(Step::wait(time))
            .await
            .expect("a sleep can't fail");
    }

    async fn take(&self, what: Step) -> Result<String> {
        let step = self.steps.borrow_mut().add(self.index, what);
        poll_fn(|context| {
            let awaited = &mut self.steps.borrow_mut().all[step];
            awaited.waker.clone_from(context.waker());
            awaited.result.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Steps {
    fn add(&mut self, session: usize, what: Step) -> usize {
        let step = self.all.len();
        self.all.push(Awaited {
            session,
            result: None,
            waker: Waker::noop().clone(),
        });
        self.new.push(Numbered { step, what });
        step
    }
}

/// The application's scripts, and their sessions in the current run.
#[derive(Default)]
pub(crate) struct Sessions {
    scripts: Vec<(String, Script)>,
    /// Each with its name, and its future until that has ended.
    begun: Vec<(String, Option<Running>)>,
    steps: Rc<RefCell<Steps>>,
}

impl Sessions {
    #[track_caller]
    pub(crate) fn add(
        &mut self,
        name: &str,
        script: impl AsyncFn(&Session, &mut Random) -> Result<()> + 'static,
    ) {
        let is_new = self.scripts.iter().all(|(known, _)| known != name);
        assert!(
            is_new && !name.is_empty() && !name.contains(char::is_control),
            "the session {name:?}: expected a name of its own, without control characters"
        );
        let script = Rc::new(script);
        let start: Script = Box::new(move |session, mut random| {
            let script = Rc::clone(&script);
            Box::pin(async move { script(&session, &mut random).await })
        });
        self.scripts.push((name.to_owned(), start));
    }

    /// Returns the name of a random script, or `None` for a step of the plain workload.
    pub(super) fn choose(&self, has_plain: bool, random: &mut Random) -> Option<&str> {
        let last = self.scripts.len().checked_sub(1)? + usize::from(has_plain);
        let (name, _) = self.scripts.get(random.number(0..=last as u64) as usize)?;
        Some(name)
    }

    pub(super) fn reset(&mut self) {
        self.begun.clear();
        self.steps = Rc::default();
    }

    /// Answers `session` and `resume`, and no other message.
    pub(super) fn answer(&mut self, line: &str) -> Result<Option<String>> {
        let mut fields = Fields::new(line);
        let index = match fields.text() {
            "session" => match self.begin(fields.text(), fields.text()) {
                Some(index) => index,
                None => return Ok(Some("unknown".into())),
            },
            "resume" => self
                .resume(fields)
                .ok_or_else(|| worker::unknown_message(line))?,
            _ => return Ok(None),
        };
        let (name, running) = &mut self.begun[index];
        let mut context = Context::from_waker(Waker::noop());
        let polled = panics::catch(|| {
            if let Some(mut future) = running.take()
                && future.as_mut().poll(&mut context).is_pending()
            {
                *running = Some(future);
            }
        });
        let steps = mem::take(&mut self.steps.borrow_mut().new);
        Ok(Some(match polled {
            Ok(()) => format!("steps\t{}", serde_json::to_string(&steps)?),
            Err(panic) => violated_by(name, &panic),
        }))
    }

    fn begin(&mut self, name: &str, seed: &str) -> Option<usize> {
        let (_, start) = self.scripts.iter().find(|(known, _)| known == name)?;
        let index = self.begun.len();
        let session = Session {
            steps: Rc::clone(&self.steps),
            index,
            caller: String::new(),
        };
        let running = start(session, Random::new(seed));
        self.begun.push((name.to_owned(), Some(running)));
        Some(index)
    }

    /// Records the result of a step, and returns the index of its session.
    fn resume(&self, mut fields: Fields<'_>) -> Option<usize> {
        let step: usize = fields.text().parse().ok()?;
        let _date = fields.text();
        let mut steps = self.steps.borrow_mut();
        let awaited = steps.all.get_mut(step)?;
        awaited.result = Some(match Outcome::parse(fields.rest()).ok()? {
            Outcome::Ok(value) => Ok(value.to_owned()),
            Outcome::Error(code, reason) => Err(Error::new(ErrorKind::from_code(code), reason)),
        });
        awaited.waker.wake_by_ref();
        Some(awaited.session)
    }
}
