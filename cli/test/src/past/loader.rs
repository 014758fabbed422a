//! Loads the entities of a backup into the simulated servers, so that the model needs no second way
//! to start.
//!
//! The *loader* stands between the servers and the supervisors. It makes calls of its own, and
//! answers them with the effects that recreate an entity: first all states, and then all work. A
//! mailbox is refilled by delayed effects, one for each *slot* of time, since its calls have
//! different senders and must keep their order. The application's tasks wait until this setup
//! has ended, and are then given the ids, results and log time that the backup had.

use super::lines::Waiter;
use super::{Item, Past};
use crate::application::Application;
use crate::directive::ClientCall;
use crate::effect::{Answer, Due, Effect, PendingRequest, RequestKind};
use crate::grid::Grid;
use crate::history::{Entry, History, Run};
use crate::message::{
    Address, Call, Lineage, Origin, Place, Reply, Target, Task, request_tag, timer_tag,
};
use crate::network::Network;
use crate::{Checked, MS, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The connection on which the loader makes its calls.
pub(crate) const SETUP_CLIENT: Client = Client {
    host: Host(0),
    number: 6,
};
/// The handler of the loader's calls. A story shows it for a call whose own handler is forgotten.
const HANDLER: &str = "…";
/// Longer than a send takes to reach its mailbox, while there are no faults.
const SLOT: u64 = 60 * MS;
const RESEND: u64 = 100 * MS;
/// By when the states are in place, unless a plan has invalid ones.
const DEADLINE: u64 = 60 * SECOND;
/// How many effects one call has, so that large ones stay below the limit for all of them.
const MAX_EFFECTS: usize = 3;
/// An answer with more sends than this loses those that would be withheld, which saves their time.
const MANY_SENDS: usize = 100;

/// From when on the delay of an effect counts.
#[derive(Clone, Copy)]
enum Start {
    Now,
    Slot(u64),
    AfterSetup,
}

/// What the backup has in place of what the servers make of an effect.
#[derive(Clone)]
enum Original {
    Same,
    /// The id of a deferred call.
    Id(String),
    Result(Reply),
    Date(u64),
    BackgroundTask {
        id: String,
        failures: u64,
    },
}

/// A call of the loader.
struct SetupCall {
    entity: Address,
    caller: String,
    effects: Vec<(Start, Effect, Original)>,
    is_done: bool,
}

#[derive(Default)]
pub(crate) struct BackupLoader {
    /// The first ones, one for each entity, set the states.
    setup_calls: Vec<SetupCall>,
    /// The calls that clients had put into mailboxes, by their slot.
    calls: Vec<(u64, ClientCall)>,
    slots: u64,
    /// When the first slot begins, once the states are in place.
    first_slot_at: Option<u64>,
    /// By the tag of a pending request, or by the entity and tag of a timer, or by the id of a
    /// background task.
    pending_requests: BTreeMap<u64, Original>,
    dates: BTreeMap<(Address, u64), u64>,
    background_tasks: BTreeMap<String, Original>,
    /// The id that each deferred call has here, by its entity and its id in the backup.
    ids: BTreeMap<(Address, String), String>,
    /// The call that each fired timer has become.
    fired: BTreeMap<String, u64>,
    needs_dates: bool,
}

impl BackupLoader {
    /// Plans the setup calls, and gives the model what it alone keeps: the maps and events.
    pub(crate) fn new(history: &mut History) -> Self {
        let mut past = std::mem::take(&mut history.past);
        let mut loader = Self::default();
        for (address, saved) in &past.entities {
            history.record(Entry::Saved(address.clone()));
            let entity = history.entity(address);
            entity.events.clone_from(&saved.events);
            entity.versions.0[0].maps = Rc::clone(&saved.maps);
            let state = (!saved.state.is_empty()).then(|| Effect::State(saved.state.clone()));
            loader.setup_calls.push(SetupCall {
                entity: address.clone(),
                caller: String::new(),
                effects: state
                    .map(|state| (Start::Now, state, Original::Same))
                    .into_iter()
                    .collect(),
                is_done: false,
            });
        }
        let mut missed = Vec::new();
        for (address, saved) in &past.entities {
            let mut slot = 0;
            for (caller, item) in &saved.work {
                missed.extend(loader.plan(&past, address, caller, item, &mut slot));
            }
            loader.slots = loader.slots.max(slot);
        }
        past.missed.extend(missed);
        history.past = past;
        loader
    }

    /// Plans a piece of work, in `slot` if it is a call. Returns its other party, if that is missing.
    fn plan(
        &mut self,
        past: &Past,
        entity: &Address,
        caller: &str,
        item: &Item,
        slot: &mut u64,
    ) -> Option<Address> {
        let is_present = |waiter: &&Waiter| past.entities.contains_key(waiter.entity());
        let own_call = Call::new(&entity.kind, &entity.key, HANDLER, "{}");
        let mut missed = None;
        let in_mailbox = Start::Slot(*slot);
        let (sender, start, effect, original) = match item {
            Item::Planned(effect) => (entity, Start::AfterSetup, effect.clone(), Original::Same),
            Item::BackgroundTask {
                pending_request,
                id,
                failures,
            } => {
                let mut pending_request = pending_request.clone();
                if let RequestKind::BackgroundTask(policy) = &mut pending_request.kind {
                    policy.attempts = policy.attempts.saturating_sub(*failures).max(1);
                }
                let original = Original::BackgroundTask {
                    id: id.clone(),
                    failures: *failures,
                };
                (
                    entity,
                    Start::AfterSetup,
                    Effect::PendingRequest(pending_request),
                    original,
                )
            }
            Item::Client(call) => {
                let mut made = ClientCall::from(call.clone());
                made.lineage = Lineage::new(caller, "");
                self.calls.push((*slot, made));
                *slot += 1;
                return None;
            }
            Item::Sent(call, waiter) => {
                let present = waiter.as_ref().filter(is_present);
                if present.is_none() {
                    missed = waiter.as_ref().map(|waiter| waiter.entity().clone());
                }
                let sender = present.map_or(entity, Waiter::entity);
                (sender, in_mailbox, post(call, present), Original::Same)
            }
            Item::Fired { call, name, date } => {
                let timer = Effect::Timer {
                    name: name.clone(),
                    due: Due::After(0),
                    handler: call.target.handler.clone(),
                    arguments: call.arguments.clone(),
                };
                let original = date.map_or(Original::Same, Original::Date);
                (entity, in_mailbox, timer, original)
            }
            // A timeout puts the callback into the mailbox without another call before it.
            Item::Answered { call, name, result } => {
                let waiter = Waiter {
                    callback: call.clone(),
                    name: name.clone(),
                    timeout: Some(MS),
                };
                let effect = post(&own_call, Some(&waiter));
                (entity, in_mailbox, effect, Original::Result(result.clone()))
            }
            Item::Owed(id, waiter) => {
                let waiter = waiter.as_ref().filter(is_present)?;
                let effect = post(&own_call, Some(waiter));
                (
                    waiter.entity(),
                    Start::Now,
                    effect,
                    Original::Id(id.clone()),
                )
            }
            Item::Awaits(other) => {
                return (!past.entities.contains_key(other)).then(|| other.clone());
            }
        };
        *slot += u64::from(matches!(start, Start::Slot(_)));
        self.needs_dates |=
            matches!(&effect, Effect::Timer { due, .. } if !matches!(due, Due::After(_)));
        // Effects inherit the caller of their call.
        let fits = |setup_call: &&mut SetupCall| {
            setup_call.entity == *sender
                && setup_call.caller == caller
                && setup_call.effects.len() < MAX_EFFECTS
        };
        match self.setup_calls[past.entities.len()..]
            .last_mut()
            .filter(fits)
        {
            Some(setup_call) => setup_call.effects.push((start, effect, original)),
            None => self.setup_calls.push(SetupCall {
                entity: sender.clone(),
                caller: caller.into(),
                effects: vec![(start, effect, original)],
                is_done: false,
            }),
        }
        missed
    }

    /// Checks that the servers have every type that the past needs.
    pub(crate) fn check(&self, grid: &Grid) -> Checked {
        for SetupCall {
            entity, effects, ..
        } in &self.setup_calls
        {
            let kind = &entity.kind;
            if !grid.kinds.contains(kind) {
                let text = format!("the backup has {entity}, but the code has no type {kind}");
                return violated("servable", text);
            }
            for (_, effect, _) in effects {
                if let Effect::PendingRequest(PendingRequest { call, .. }) = effect
                    && !grid.kinds.contains(&call.target.entity.kind)
                    && !grid.has_route(kind, &call.target.entity.kind)
                {
                    let text =
                        format!("{entity} waits for {call}, but the code has no such type or task");
                    return violated("servable", text);
                }
            }
        }
        Ok(())
    }

    /// Returns when the application's first handler may run, or a time that is certainly before.
    pub(crate) fn setup_ends_at(&self, now: u64) -> u64 {
        match self.first_slot_at {
            _ if self.setup_calls.is_empty() => 0,
            Some(first) => first + (self.slots + 1) * SLOT,
            None => now + SECOND,
        }
    }

    /// Makes or repeats the loader's calls. Returns the clients' calls whose slot has come.
    pub(crate) fn advance(
        &mut self,
        network: &mut Network,
        history: &mut History,
    ) -> Checked<Vec<ClientCall>> {
        let now = history.now;
        let states = history.past.entities.len();
        let is_next = self.first_slot_at.is_none()
            && self.setup_calls[..states]
                .iter()
                .all(|setup_call| setup_call.is_done);
        if self.first_slot_at.is_none() && now > DEADLINE {
            return violated(
                "protocol",
                "the servers do not take the entities of the plan".into(),
            );
        }
        if is_next {
            let work = (self.setup_calls.len() - states) as u64;
            self.first_slot_at = Some(now + (work + 2) * SLOT);
        }
        if (is_next || now.is_multiple_of(RESEND)) && network.admits(SETUP_CLIENT.host) {
            let count = self
                .first_slot_at
                .map_or(states, |_| self.setup_calls.len());
            let setup_calls = self.setup_calls[..count].iter().enumerate();
            for (index, SetupCall { entity, caller, .. }) in
                setup_calls.filter(|(_, setup_call)| !setup_call.is_done)
            {
                let target = Target::new(&entity.kind, &entity.key, HANDLER).encode();
                let call = format!("{target}\t{{\"act\":{index}}}\tact{index}\t0\t0\t{caller}");
                network.send(SETUP_CLIENT, format!("submit\t{index}\t{call}"));
            }
        }
        // A date that has passed must not fire before its entity is whole.
        history.calendar.is_needed |= self.needs_dates && now >= self.setup_ends_at(now);
        let first = self.first_slot_at;
        let is_due =
            |(slot, _): &mut (u64, _)| first.is_some_and(|first| first + *slot * SLOT <= now);
        let due = self.calls.extract_if(.., is_due);
        Ok(due.map(|(_, made)| made).collect())
    }

    /// Returns the message that answers a task which is not for the application: one of the loader's
    /// calls, or one that is withheld.
    pub(crate) fn intercept(
        &mut self,
        task: &Task,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked<Option<String>> {
        let is_new = |entity: &Address| application.is_new(entity);
        let is_withheld = history.past.misses(task.entity(), is_new);
        let is_ours = is_withheld || task.call.target.handler == HANDLER;
        // The calls that refill a mailbox must join it in their order.
        if task.place == Place::Early && (is_ours || history.now < self.setup_ends_at(history.now))
        {
            return Ok(Some(Answer::Again(String::new()).encode(task)));
        }
        if !is_ours {
            return Ok(None);
        }
        if task.origin == Origin::Query {
            let refusal = Reply::new("refused", "the entity is not in the sample");
            return Ok(Some(
                Answer::Done(vec![Effect::Return(refusal)]).encode(task),
            ));
        }
        if let Some(delivery) = history.find(task)? {
            return Ok(Some(
                history.deliveries[delivery].runs[0].answer.encode(task),
            ));
        }
        application.catch_up(history, task.entity(), &task.state, Some(&task.id))?;
        let delivery = history.deliver(task)?;
        let effects = if is_withheld {
            vec![Effect::Defer]
        } else if let Some(Original::Id(id)) = task
            .pending_request
            .and_then(|tag| self.pending_requests.get(&tag))
        {
            self.ids
                .insert((task.entity().clone(), id.clone()), task.id.clone());
            vec![Effect::Defer]
        } else {
            let mut effects = self.perform(task, history.now).unwrap_or_default();
            effects.push(Effect::Return(Reply::new("ok", "null")));
            effects
        };
        let answer = Answer::Done(effects);
        let message = answer.encode(task);
        let run = Run::new(history.clock(), task, answer);
        history.deliveries[delivery].runs.push(run);
        Ok(Some(message))
    }

    /// Returns the effects of the setup call that `task` is, if it is one.
    fn perform(&mut self, task: &Task, now: u64) -> Option<Vec<Effect>> {
        let index = task.call.arguments.strip_prefix("{\"act\":")?;
        let setup_end = self.setup_ends_at(now).saturating_sub(now);
        let setup_call = self
            .setup_calls
            .get_mut(index.strip_suffix('}')?.parse::<usize>().ok()?)?;
        setup_call.is_done = true;
        let mut effects = Vec::new();
        let mut background_tasks = 0;
        for (start, mut effect, original) in std::mem::take(&mut setup_call.effects) {
            let wait = match start {
                Start::Now => 0,
                Start::Slot(slot) => (self.first_slot_at? + slot * SLOT).saturating_sub(now),
                Start::AfterSetup => setup_end,
            };
            if let Effect::Timer { name, due, .. } = &mut effect {
                if let Due::After(delay) = due {
                    *delay += wait;
                }
                if let Original::Date(date) = original {
                    self.dates
                        .insert((setup_call.entity.clone(), timer_tag(name)), date);
                }
            } else if let Effect::PendingRequest(PendingRequest { delay, kind, .. }) = &mut effect {
                *delay += wait;
                match kind {
                    RequestKind::BackgroundTask(_) => {
                        background_tasks += 1;
                        self.background_tasks
                            .insert(format!("{}.{background_tasks}", task.id), original);
                    }
                    RequestKind::Post { timeout } => {
                        if let Some(timeout) = timeout
                            && !matches!(original, Original::Result(_))
                        {
                            *timeout += setup_end.saturating_sub(wait);
                        }
                        self.pending_requests
                            .insert(request_tag(&task.id, effects.len()), original);
                    }
                }
            }
            effects.push(effect);
        }
        Some(effects)
    }

    /// Makes a task for the application what it would have been on the backup's servers.
    pub(crate) fn adapt(&mut self, task: &mut Task, past: &Past) {
        let mut further = task.further.iter();
        if let Some(ours) = further.position(|call| call.call.target.handler == HANDLER) {
            task.further.truncate(ours);
        }
        for call in &mut task.further {
            self.adapt(call, past);
        }
        // A new entity shares the log time of the others of its type.
        let mut entities = past.entities.iter();
        let peer = entities.find(|(entity, _)| entity.kind == task.entity().kind);
        let saved = past
            .entities
            .get(task.entity())
            .or(peer.map(|(_, saved)| saved));
        let time = task.time + saved.map_or(0, |saved| saved.log_time);
        task.show(Task::TIME, &(time / MS).to_string());
        match &task.origin {
            Origin::Callback(reply) if reply.code != "cancelled" => {
                let original = task
                    .pending_request
                    .and_then(|tag| self.pending_requests.get(&tag));
                if let Some(Original::Result(result)) = original {
                    task.show(Task::CODE, &result.code);
                    task.show(Task::CODE + 1, &result.value);
                    task.origin = Origin::Callback(result.clone());
                }
            }
            Origin::Timer { tag } => {
                if let Some(date) = self.dates.remove(&(task.entity().clone(), *tag)) {
                    self.fired.insert(task.id.clone(), date);
                }
                task.date = task.date.or(self.fired.get(&task.id).copied());
            }
            Origin::BackgroundTask(offer) => {
                if let Some(Original::BackgroundTask { id, failures }) =
                    self.background_tasks.get(&task.id)
                {
                    task.show(Task::ATTEMPT, &(offer.number + failures).to_string());
                    task.show(Task::ID, id);
                }
            }
            Origin::Client | Origin::Entity | Origin::Query | Origin::Callback(_) => {}
        }
    }

    /// Makes the effects of a handler of `entity` fit these servers.
    pub(crate) fn translate(
        &self,
        entity: &Address,
        effects: &mut Vec<Effect>,
        past: &mut Past,
        application: &dyn Application,
    ) {
        let count = effects.len();
        let is_large = count > MANY_SENDS;
        effects.retain_mut(|effect| {
            if let Effect::Reply { id, .. } = effect {
                match self.ids.get(&(entity.clone(), id.clone())) {
                    Some(own) => id.clone_from(own),
                    None => past.missed.extend(past.waiter(entity, id)),
                }
            } else if let (Effect::Send { call, .. }, true) = (effect, is_large) {
                return !past.misses(&call.target.entity, |entity| application.is_new(entity));
            }
            true
        });
        if effects.len() < count {
            past.hubs.insert(entity.clone());
        }
    }
}

impl Past {
    /// Returns the entity that waited for the deferred call `id` of `entity`.
    fn waiter(&self, entity: &Address, id: &str) -> Option<Address> {
        self.entities
            .get(entity)?
            .work
            .iter()
            .find_map(|(_, item)| {
                let Item::Owed(owed, Some(waiter)) = item else {
                    return None;
                };
                (owed == id).then(|| waiter.entity().clone())
            })
    }
}

impl Waiter {
    const fn entity(&self) -> &Address {
        &self.callback.target.entity
    }
}

/// Returns the effect that sends `call` for a waiter, or for nobody.
fn post(call: &Call, waiter: Option<&Waiter>) -> Effect {
    let text = |field: fn(&Waiter) -> &String| waiter.map(field).cloned().unwrap_or_default();
    Effect::PendingRequest(PendingRequest {
        name: text(|waiter| &waiter.name),
        delay: 0,
        kind: RequestKind::Post {
            timeout: waiter.and_then(|waiter| waiter.timeout),
        },
        call: call.clone(),
        callback: text(|waiter| &waiter.callback.target.handler),
        context: text(|waiter| &waiter.callback.arguments),
    })
}
