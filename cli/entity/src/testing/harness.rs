//! Runs one entity in a unit test.

use super::Random;
use super::mocks::Mocks;
use crate::call::Call;
use crate::effect::Effects;
use crate::error::from_outcome;
use crate::json;
use crate::task::{self, Attempt, Type, Types};
use crate::{Entity, Error, ErrorKind, Result, Service, Value, app, state};
use chatroom_entity_protocol::{Effect, Invocation, Origin, Task};
use std::marker::PhantomData;
use std::mem;
use std::time::Duration;

/// One entity without a server, for unit tests.
///
/// States and calls pass through JSON and its size limits, and a failed call has no effect, as in
/// production. Sends are recorded instead of delivered: to answer one, call its callback. A
/// handler's panic reaches the test.
pub struct Harness<E: Entity> {
    key: String,
    state: String,
    now: Duration,
    finished_calls: u64,
    mocks: Mocks,
    timers: Vec<Timer>,
    /// The tokens of the calls that wait for a reply.
    deferred: Vec<String>,
    replies: Vec<Result<Value>>,
    sends: Vec<(String, String, Call)>,
    asks: Vec<(String, String)>,
    events: Vec<Value>,
    entity: PhantomData<E>,
}

struct Timer {
    name: String,
    due: Duration,
    call: Call,
}

impl<E: Entity> Harness<E> {
    /// Returns an entity without a state, at time zero.
    ///
    /// # Panics
    /// Panics if the type's declaration is wrong.
    #[must_use]
    #[track_caller]
    pub fn new(key: &str) -> Self {
        app::check_declaration::<E>();
        Self {
            key: key.to_owned(),
            state: String::new(),
            now: Duration::ZERO,
            finished_calls: 0,
            mocks: Mocks::default(),
            timers: Vec::new(),
            deferred: Vec::new(),
            replies: Vec::new(),
            sends: Vec::new(),
            asks: Vec::new(),
            events: Vec::new(),
            entity: PhantomData,
        }
    }

    /// Sets the state.
    ///
    /// # Panics
    /// Panics if the state has no JSON form.
    #[must_use]
    pub fn with_state(mut self, state: E) -> Self {
        let state = state::to_object(&state).expect("invalid state");
        if let Some(loss) = json::loss(&state, None) {
            panic!("invalid state: {loss}");
        }
        self.state = state::with_version::<E>(state).to_string();
        self
    }

    /// Sets the state as other code has stored it. Without a field `$version`, it has version 1.
    #[must_use]
    pub fn with_stored(mut self, state: Value) -> Self {
        self.state = state.to_string();
        self
    }

    /// Replaces the outside service `S`. `Memory` is what the service remembers, or `()`.
    #[must_use]
    pub fn mock<S: Service, Memory: Default + 'static>(
        mut self,
        mock: impl Fn(S, &mut Memory, &mut Random) -> Result<S::Response> + 'static,
    ) -> Self {
        self.mocks.add(mock);
        self
    }

    /// Runs a public or internal handler, and returns its reply, which is null if it is deferred.
    ///
    /// # Errors
    /// Returns the handler's error. After [`Error::retry`], the next call has the same id.
    pub fn call(&mut self, call: E::Call) -> Result<Value> {
        self.run(&Call::encode_checked::<E>(&call)?)
    }

    /// Lets time pass, and runs the timers that become due, in order.
    ///
    /// # Errors
    /// Stops at the first timer that returns an error. After [`Error::retry`], that timer stays due.
    pub fn advance(&mut self, time: Duration) -> Result<()> {
        let end = self.now.saturating_add(time);
        while self.timers.first().is_some_and(|timer| timer.due <= end) {
            let timer = self.timers.remove(0);
            self.now = timer.due;
            let result = self.run(&timer.call);
            if is_retry(&result) {
                self.timers.insert(0, timer);
            }
            result?;
        }
        self.now = end;
        Ok(())
    }

    /// Returns the state that the next handler would see.
    ///
    /// # Panics
    /// Panics if the stored state can't be read.
    #[must_use]
    pub fn state(&self) -> E {
        state::load(&self.state).expect("unreadable state").0
    }

    /// Returns the stored state, or `None` if it was never changed or has been deleted.
    #[must_use]
    pub fn stored(&self) -> Option<Value> {
        serde_json::from_str(&self.state).ok()
    }

    /// Returns the names of the pending timers, earliest first.
    #[must_use]
    pub fn timers(&self) -> Vec<&str> {
        self.timers
            .iter()
            .map(|timer| timer.name.as_str())
            .collect()
    }

    /// Returns what the mocks with a memory of this type have remembered.
    ///
    /// # Panics
    /// Panics if there is no such mock.
    #[must_use]
    #[track_caller]
    pub fn memory<Memory: 'static>(&self) -> &Memory {
        self.mocks.memory()
    }

    /// Removes and returns the key and call of each send to an entity of type `To`.
    pub fn take_sends<To: Entity>(&mut self) -> Vec<(String, To::Call)> {
        let sends = self.sends.extract_if(.., |(route, ..)| *route == To::NAME);
        sends
            .map(|(_, key, call)| (key, call.decode::<To>().expect("checked when it was sent")))
            .collect()
    }

    /// Removes and returns the route and text of each message to an agent.
    pub fn take_asks(&mut self) -> Vec<(String, String)> {
        mem::take(&mut self.asks)
    }

    /// Removes and returns the published events.
    pub fn take_events(&mut self) -> Vec<Value> {
        mem::take(&mut self.events)
    }

    /// Removes and returns the replies to deferred calls.
    pub fn take_replies(&mut self) -> Vec<Result<Value>> {
        mem::take(&mut self.replies)
    }

    fn run(&mut self, call: &Call) -> Result<Value> {
        let id = format!("call-{}", self.finished_calls + 1);
        let task = &Task {
            entity_type: E::NAME,
            key: &self.key,
            id: &id,
            time: self.now.as_millis().try_into().unwrap_or(u64::MAX),
            crashes: 0,
            origin: Origin::Entity,
            invocation: Invocation {
                handler: &call.handler,
                arguments: &call.arguments.to_string(),
            },
            state: &self.state,
            lineage: Default::default(),
            date: None,
        };
        let types = &Types::from([(E::NAME, Type::of::<E>())]);
        let now = self.now;
        let effects = task::run::<E>(Attempt { task, now, types }, Some(&mut self.mocks));
        self.finished_calls += u64::from(!is_retry(&effects));
        self.commit(&id, effects?)
    }

    /// Applies the effects of the call `id` as a server does, and returns its reply.
    fn commit(&mut self, id: &str, effects: Effects) -> Result<Value> {
        let parsed = Effect::parse_all(&effects.text);
        let mut delays = effects.exact_delays.into_iter();
        let mut reply = Ok(Value::Null);
        for effect in parsed.map_err(|failure| Error::failed(failure.reason))? {
            match effect {
                Effect::Return(result) => reply = from_outcome(result)?,
                Effect::At { .. }
                | Effect::Every { .. }
                | Effect::Post { .. }
                | Effect::Start { .. }
                | Effect::Trace(_) => todo!(),
                Effect::Put { .. } | Effect::Remove { .. } | Effect::Clear(_) => todo!(),
                Effect::Defer => self.deferred.push(id.to_owned()),
                Effect::Reply { id, result } => {
                    if let Some(index) = self.deferred.iter().position(|token| token == id) {
                        self.deferred.remove(index);
                        self.replies.push(from_outcome(result)?);
                    }
                }
                Effect::State(state) => state.clone_into(&mut self.state),
                // It takes effect after all others, and a worker writes it last.
                Effect::Delete => {
                    self.state.clear();
                    self.timers.clear();
                    let failure = |_| Err(Error::failed("the entity was deleted"));
                    self.replies.extend(self.deferred.drain(..).map(failure));
                }
                Effect::Send {
                    route,
                    key,
                    invocation,
                    ..
                } => {
                    let call = Call::parse(invocation)?;
                    self.sends.push((route.to_owned(), key.to_owned(), call));
                }
                Effect::Ask { route, message, .. } => {
                    self.asks.push((route.to_owned(), message.to_owned()));
                }
                Effect::Timer {
                    name, invocation, ..
                } => {
                    let delay = delays.next().expect("each timer has one");
                    self.timers.retain(|timer| timer.name != name);
                    self.timers.push(Timer {
                        name: name.to_owned(),
                        due: self.now.saturating_add(delay),
                        call: Call::parse(invocation)?,
                    });
                    self.timers.sort_by_key(|timer| timer.due);
                }
                Effect::Cancel(name) => self.timers.retain(|timer| timer.name != name),
                Effect::Event(event) => self.events.push(serde_json::from_str(event)?),
            }
        }
        reply
    }
}

fn is_retry<T>(result: &Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Retry)
}
