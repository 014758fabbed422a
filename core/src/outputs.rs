//! The state that every layer needs to handle a call from the driver: the current time and the
//! queue of outputs.

use crate::config::Config;
use crate::counters::Counters;
use crate::event::{CloseReason, NodeEvent};
use crate::gate::Gate;
use crate::outbox::{Held, Outbox, Receiver};
use crate::rng::Rng;
use crate::slots::{Owner, Slots};
use crate::timers::{Timer, Timers};
use crate::volumes::Barrier;
use alloc::collections::VecDeque;
use chatroom_machine::{Action, Conn, Dropped, Instant, ListenerId, RemoteId};
use core::hash::{Hash, Hasher};

/// The outputs of a node, and the time of the current call.
#[derive(Clone, Debug)]
pub(crate) struct Outputs {
    /// The latest time that the driver has passed.
    pub(crate) now: Instant,
    /// The actions for the driver. They are drained after every call, so their number is bounded by
    /// what one call can cause. `NodeEvent::Protocol(())` stands for the next event in the
    /// protocol's own queue, so that no layer depends on the type of its events.
    pub(crate) actions: VecDeque<Action<NodeEvent<()>>>,
    pub(crate) slots: Slots,
    pub(crate) timers: Timers,
    pub(crate) counters: Counters,
    /// Admission control for each listener, indexed by its id.
    gates: [Gate; 2],
    /// Whether a listener's admission state may have changed since the last
    /// [`update_gates`](Self::update_gates).
    gates_changed: bool,
    pub(crate) observe: bool,
    /// Whether the protocol requested a crash in this call.
    pub(crate) crashed: bool,
    /// Whether the protocol requested a graceful shutdown.
    pub(crate) shutdown: bool,
    /// Whether the protocol waits for room on a link.
    pub(crate) flush_when_sent: bool,
    /// Set by the default bodies of optional methods, so that [`Node::advice`](crate::Node::advice)
    /// can tell whether a protocol overrides them.
    pub(crate) ran_default_method: bool,
    pub(crate) outbox: Outbox,
    /// The messages without a link, once somebody has asked for them. Whoever asks takes them after
    /// every call.
    pub(crate) dropped: Option<Dropped>,
    /// The protocol's random numbers. The mesh has its own, so that neither disturbs the other.
    pub(crate) rng: Rng,
}

/// Excludes the counters and the other fields on which no later behaviour depends. To a model
/// checker, two nodes that differ only in them are in the same state.
impl Hash for Outputs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            now,
            actions,
            slots,
            timers,
            counters: _,
            gates,
            gates_changed,
            observe,
            crashed,
            shutdown,
            flush_when_sent,
            ran_default_method: _,
            outbox,
            dropped: _,
            rng,
        } = self;
        (outbox, rng).hash(state);
        (now, actions, slots, timers, flush_when_sent).hash(state);
        (gates, gates_changed, observe, crashed, shutdown).hash(state);
    }
}

impl Outputs {
    pub(crate) fn new<O>(config: &Config<O>) -> Self {
        let mut rng = Rng::new(config.seed);
        rng.mix([config.id.into(), config.incarnation]);
        Self {
            now: Instant::ZERO,
            actions: VecDeque::new(),
            slots: Slots::default(),
            timers: Timers::default(),
            counters: Counters::default(),
            gates: [0, 1]
                .map(|number| Gate::new(ListenerId(number), &config.times, &config.limits)),
            gates_changed: false,
            observe: config.observe,
            crashed: false,
            shutdown: false,
            flush_when_sent: false,
            ran_default_method: false,
            outbox: Outbox::default(),
            dropped: None,
            rng,
        }
    }

    pub(crate) const fn gate(&mut self, owner: Owner) -> &mut Gate {
        self.gates_changed = true;
        match owner {
            Owner::Mesh => &mut self.gates[0],
            Owner::Clients => &mut self.gates[1],
        }
    }

    pub(crate) const fn gates(&self) -> &[Gate; 2] {
        &self.gates
    }

    /// Makes the next [`update_gates`](Self::update_gates) reconsider which listeners to pause.
    pub(crate) const fn recheck_gates(&mut self) {
        self.gates_changed = true;
    }

    /// Returns whether a listener's admission state changed, or a shutdown was requested.
    pub(crate) const fn has_changes(&self) -> bool {
        self.gates_changed || self.shutdown
    }

    /// Tells the driver which listeners to pause or resume, and sets the timers for resuming them
    /// and for evicting unidentified connections.
    pub(crate) fn update_gates(&mut self) {
        if core::mem::take(&mut self.gates_changed) {
            self.update_changed_gates();
        }
    }

    fn update_changed_gates(&mut self) {
        let now = self.now;
        for gate in &mut self.gates {
            self.actions.extend(gate.action(now));
        }
        let resumes = self.gates.iter().filter_map(|gate| gate.resumes_at(now));
        self.timers.set(Timer::ResumeAccept, resumes.min());
        let evicts = self.gates.iter().filter_map(Gate::evicts_at);
        self.timers.set(Timer::Evict, evicts.min());
    }

    pub(crate) fn push(&mut self, action: Action<NodeEvent<()>>) {
        self.actions.push_back(action);
    }

    /// Adds a message or reply to the outbox.
    pub(crate) fn hold(&mut self, barrier: Barrier, receiver: Receiver, bytes: &[u8]) {
        let held = Held {
            barrier,
            receiver,
            bytes: bytes.to_vec(),
        };
        self.outbox.push(&self.slots, held);
    }

    /// Notes that there is no link for a message, which consists of `prefix`, `body` and a newline.
    #[cold]
    pub(crate) fn drop_message(&mut self, peer: u32, prefix: &[u8], body: &[u8]) {
        if let Some(dropped) = &mut self.dropped {
            dropped.push((RemoteId(peer), [prefix, body, b"\n"].concat()));
        }
    }

    /// Moves the sends on open links behind all other actions, and keeps their order.
    pub(crate) fn send_to_peers_last(&mut self) {
        let slots = &self.slots;
        self.actions.make_contiguous().sort_by_key(
            |action| matches!(action, Action::Send(conn) if slots.owner(*conn) == Ok(Owner::Mesh)),
        );
    }

    pub(crate) fn emit(&mut self, event: NodeEvent<()>) {
        self.push(Action::Event(event));
    }

    /// Ends a connection: its handle is dead, and the driver closes it unless it is already `gone`.
    pub(crate) fn end(&mut self, conn: Conn, reason: CloseReason, gone: bool) {
        if let Ok(owner) = self.slots.owner(conn) {
            let by_itself = matches!(reason, CloseReason::Finished | CloseReason::Broken);
            self.gate(owner).remove(conn, !by_itself);
        }
        self.slots.release(conn);
        self.counters.closes[reason as usize] += 1;
        if gone {
            self.slots.free(conn);
        } else {
            self.push(Action::Close(conn));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hash::DefaultHasher;

    fn hash(out: &Outputs) -> u64 {
        let mut hasher = DefaultHasher::new();
        out.hash(&mut hasher);
        hasher.finish()
    }

    #[test]
    fn hash_ignores_only_the_counters() {
        let out = Outputs::new(&Config::<()>::new(0, 1));
        let mut counted = out.clone();
        counted.counters.dials += 1;
        counted.counters.bytes_in += 7;
        assert_eq!(hash(&out), hash(&counted));
        let later = Outputs {
            now: Instant::from_micros(1),
            ..out.clone()
        };
        let mut busy = out.clone();
        busy.emit(NodeEvent::Ending);
        let mut timed = out.clone();
        timed.timers.set(Timer::Heartbeat, Some(Instant::ZERO));
        let mut taken = out.clone();
        taken.slots.take(Owner::Mesh);
        let observed = Outputs {
            observe: true,
            ..out.clone()
        };
        let crashed = Outputs {
            crashed: true,
            ..out.clone()
        };
        let shutdown = Outputs {
            shutdown: true,
            ..out.clone()
        };
        for other in [later, busy, timed, taken, observed, crashed, shutdown] {
            assert_ne!(hash(&out), hash(&other), "{other:?}");
        }
    }
}
