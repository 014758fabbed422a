//! Runs one entity in a unit test.

mod agenda;
mod events;
mod server;
mod store;

use super::Random;
use crate::call::Call;
use crate::json::{self, Json};
use crate::lazy_map::versions::Versions;
use crate::reader::Reader;
use crate::{Entity, Result, Service, Value, app, schedule, state};
use agenda::Entry;
use server::Server;
use std::marker::PhantomData;
use std::mem;
use std::time::{Duration, SystemTime};

/// 2030-01-01 00:00 UTC.
const FIRST_DATE: u64 = 1_893_456_000_000;

/// One entity without a server, for unit tests.
///
/// States and calls pass through JSON and its size limits, and a failed call has no effect, as in
/// production. Sends are recorded instead of delivered: to answer a send, call its callback.
/// Timers, tasks, delays and timeouts wait for [`Harness::advance`], even if they are due
/// immediately. A panic in a handler or task propagates to the test.
///
/// The harness does not enforce a shard's storage quota. Handlers read only the events that servers
/// would retain by default, while `take_events` returns all events. There is only one key, so there
/// is no `find`. There is no mailbox either: a retry error is returned to the test, and takes no
/// time.
pub struct Harness<E: Entity> {
    server: Server,
    caller: String,
    /// How many events [`Harness::take_events`] has returned.
    taken_events: usize,
    entity: PhantomData<E>,
}

impl<E: Entity> Harness<E> {
    /// Creates a harness for an entity without a state. The clock starts at 2030-01-01 00:00 UTC.
    ///
    /// # Panics
    /// Panics if the type's declaration is invalid.
    #[must_use]
    #[track_caller]
    pub fn new(key: &str) -> Self {
        app::check_declaration::<E>();
        let mut server = Server::new::<E>(key);
        server.first_date = FIRST_DATE;
        Self {
            server,
            caller: String::new(),
            taken_events: 0,
            entity: PhantomData,
        }
    }

    /// Sets the date at which the harness's clock starts.
    #[must_use]
    pub fn with_date(mut self, date: SystemTime) -> Self {
        self.server.first_date = schedule::to_millis(date);
        self
    }

    /// Sets the state.
    ///
    /// # Panics
    /// Panics if the state can't be serialized to JSON.
    #[must_use]
    pub fn with_state(self, state: E) -> Self {
        // Its maps are written as objects, which the next call moves into the store.
        let (_, maps) = state::split(&state).unwrap_or_default();
        let Json::Object(mut state) = json::to_json("the state", &state).expect("invalid state")
        else {
            panic!("invalid state: expected a struct with named fields");
        };
        for map in maps.keys() {
            if let Some(Json::Object(items)) = state.get_mut(map) {
                for item in items.values_mut() {
                    *item = Versions::of::<E>().write(map, item.clone());
                }
            }
        }
        self.store(state::with_version::<E>(state).to_string())
    }

    /// Sets the raw state, as if other code had stored it. A state without a `$version` field has
    /// version 1. Give a map as an object; its items have version 1 too.
    #[must_use]
    pub fn with_stored(self, state: Value) -> Self {
        self.store(state.to_string())
    }

    fn store(mut self, state: String) -> Self {
        self.server.state = state;
        self.server.clear_maps();
        self
    }

    /// Mocks the external service `S`. `Memory` is the mock's state, or `()`.
    #[must_use]
    pub fn mock<S: Service, Memory: Default + 'static>(
        mut self,
        mock: impl Fn(S, &mut Memory, &mut Random) -> Result<S::Response> + 'static,
    ) -> Self {
        self.server.mocks.add(mock);
        self
    }

    /// Sets the [caller](crate::Context::caller) for subsequent calls.
    pub fn set_caller(&mut self, caller: &str) {
        caller.clone_into(&mut self.caller);
    }

    /// Holds or releases tasks. A held task's attempts start but do not run their code, so a test
    /// can cancel them or let them time out. Once released, they continue at the next `advance`.
    pub fn hold_tasks(&mut self, hold: bool) {
        self.server.holds_background_tasks = hold;
        if !hold {
            self.server.agenda.release_background_tasks(self.server.now);
        }
    }

    /// Runs a public or internal handler, and returns its reply, or null for a deferred reply.
    ///
    /// # Errors
    /// Returns the handler's error. After [`Error::retry`](crate::Error::retry), the next `call`
    /// reuses the call id.
    pub fn call(&mut self, call: E::Call) -> Result<Value> {
        let call = Call::encode::<E>(&call)?;
        call.check::<E>()?;
        let is_public = !E::INTERNAL.contains(&call.handler.as_str());
        self.server.call(&call, &self.caller, is_public)
    }

    /// Advances the clock, and runs the timers, tasks and callbacks that become due, in order.
    ///
    /// # Errors
    /// Stops at the first timer or callback that returns an error, and at a task that has failed
    /// permanently and has no callback. After [`Error::retry`](crate::Error::retry), that call
    /// stays due.
    pub fn advance(&mut self, time: Duration) -> Result<()> {
        self.server.advance(time)
    }

    /// Returns the state that the next handler would see.
    ///
    /// # Panics
    /// Panics if the stored state can't be read.
    #[must_use]
    pub fn state(&self) -> E {
        let reader = Reader::new(self.server.store.clone());
        state::load(&self.server.state, Some(&reader))
            .expect("unreadable state")
            .0
    }

    /// Returns the stored state, or `None` if it was never changed or has been deleted.
    #[must_use]
    pub fn stored(&self) -> Option<Value> {
        serde_json::from_str(&self.server.state).ok()
    }

    /// Returns the names of the pending timers, earliest first.
    #[must_use]
    pub fn timers(&self) -> Vec<&str> {
        self.server.agenda.timers().collect()
    }

    /// Returns the ids of the tasks that have not ended.
    #[must_use]
    pub fn tasks(&self) -> Vec<&str> {
        let background_tasks = self
            .server
            .agenda
            .entries()
            .filter_map(Entry::background_task);
        background_tasks
            .map(|background_task| background_task.id.as_str())
            .collect()
    }

    /// Returns the state shared by the mocks whose memory has this type.
    ///
    /// # Panics
    /// Panics if there is no such mock.
    #[must_use]
    #[track_caller]
    pub fn memory<Memory: 'static>(&self) -> &Memory {
        self.server.mocks.memory()
    }

    /// Removes and returns the key and call of each send to an entity of type `To`.
    pub fn take_sends<To: Entity>(&mut self) -> Vec<(String, To::Call)> {
        let sends = self
            .server
            .sends
            .extract_if(.., |send| send.route == To::NAME);
        sends
            .map(|send| {
                (
                    send.key,
                    send.call.decode::<To>().expect("checked when it was sent"),
                )
            })
            .collect()
    }

    /// Removes and returns the route and text of each message to an agent.
    pub fn take_asks(&mut self) -> Vec<(String, String)> {
        mem::take(&mut self.server.asks)
    }

    /// Returns the events published since this method was last called, including those from tasks.
    pub fn take_events(&mut self) -> Vec<Value> {
        let events = &self.server.store.events.published;
        let taken = mem::replace(&mut self.taken_events, events.len());
        let parse = |event: &String| event.parse().expect("checked when it was published");
        events[taken..].iter().map(parse).collect()
    }

    /// Removes and returns the replies to deferred calls.
    pub fn take_replies(&mut self) -> Vec<Result<Value>> {
        mem::take(&mut self.server.replies)
    }
}
