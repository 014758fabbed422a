//! Applies the effects of a committed run to the model.

use super::versions::{count_events, maps_after};
use super::{History, Timer, Version};
use crate::effect::{Due, Effect};
use crate::message::{Address, Call, Origin, Reply};

impl History {
    pub(super) fn apply(&mut self, address: &Address, index: usize, ran_at: u64) {
        let effects = self.deliveries[index].effects();
        let maps = maps_after(&self.entities[address].versions.latest().maps, effects);
        let published = count_events(effects);
        let mut effects: Vec<_> = effects.iter().cloned().enumerate().collect();
        // A handler may reply to the call that it defers, and a deletion comes last.
        effects.sort_by_key(|(_, effect)| (*effect != Effect::Defer, *effect == Effect::Delete));
        for (position, effect) in effects {
            self.apply_effect(address, index, position, effect, ran_at);
        }
        let settled_at = self.clock();
        let entity = self.entity(address);
        entity.note_published(published);
        entity.versions.0.push(Version {
            state: entity.state.clone(),
            maps,
            events: entity.events.len(),
            deleted_events: entity.deleted_events(),
            made_by: Some(index),
            settled_at,
        });
    }

    /// Ends what `effect` cancels.
    fn cancel(&mut self, address: &Address, index: usize, effect: &Effect, ran_at: u64) {
        let entity = self.entities.entry(address.clone()).or_default();
        let ends_timer = !entity.spares_timer(effect);
        entity
            .held
            .take_if(|held| ends_timer && effect.cancels(&self.deliveries[*held].task.origin));
        let Some(name) = effect.takes_name() else {
            return;
        };
        if ends_timer
            && let Some(timer) = entity.timers.remove(name)
            && matches!(timer.due, Due::After(delay) if timer.set_at + delay < ran_at)
        {
            self.counts.hit("cancelled a timer that was due");
        }
        if !matches!(effect, Effect::Timer { due, .. } if due.is_unnamed()) {
            self.cancel_request(address, name, index);
        }
    }

    fn apply_effect(
        &mut self,
        address: &Address,
        index: usize,
        position: usize,
        effect: Effect,
        ran_at: u64,
    ) {
        if let Effect::Timer {
            name,
            due,
            handler,
            arguments,
        } = &effect
        {
            let call = Call::new(&address.kind, &address.key, handler, arguments);
            let timer = Timer::new(call, due.clone(), index, ran_at);
            if let Some(old) = self.entity(address).timers.get_mut(name)
                && timer.repeats(old)
                && let Due::Every(schedule) = &mut old.due
            {
                schedule.is_unnamed = due.is_unnamed();
            } else {
                self.cancel(address, index, &effect, ran_at);
                self.entity(address).timers.insert(name.clone(), timer);
            }
            return;
        }
        self.cancel(address, index, &effect, ran_at);
        let entity = self.entities.entry(address.clone()).or_default();
        match effect {
            Effect::Return(reply) => self.deliveries[index].reply = Some(reply),
            Effect::Defer => match self.deliveries[index].task.origin {
                Origin::Timer { .. } | Origin::Callback(_) => {
                    entity.unheard.extend([(index, None)])
                }
                Origin::Client | Origin::Entity | Origin::Query | Origin::BackgroundTask(_) => {
                    entity.deferred.extend([index]);
                }
            },
            Effect::Reply { id, reply } => {
                let Some(call) = self.ids.get(&id) else {
                    return;
                };
                if let Some(late) = entity.unheard.get_mut(call) {
                    late.get_or_insert(reply);
                } else if entity.deferred.remove(call) {
                    self.deliveries[*call].reply = Some(reply);
                    self.counts.hit("replied later");
                }
            }
            Effect::Delete => {
                entity.note_deleted(index);
                entity.timers.clear();
                for late in entity.unheard.values_mut() {
                    late.get_or_insert(Reply::new("failed", "deleted"));
                }
                for deferred in std::mem::take(&mut entity.deferred) {
                    self.deliveries[deferred].reply = Some(Reply::new("failed", "deleted"));
                    self.counts.hit("deleted an entity that owed a reply");
                }
            }
            Effect::Send { call, callback, .. } => {
                self.in_flight += i64::from(!self.may_lose(&call.target.entity));
                self.in_flight += i64::from(!callback.is_empty());
            }
            Effect::Ask { callback, .. } => self.in_flight += i64::from(!callback.is_empty()),
            Effect::PendingRequest(pending_request) => {
                self.begin_request(index, position, pending_request, ran_at)
            }
            Effect::Event(event) => entity.events.push(event),
            Effect::State(_)
            | Effect::Map { .. }
            | Effect::Timer { .. }
            | Effect::Cancel(_)
            | Effect::Trace(_) => {}
        }
    }
}
