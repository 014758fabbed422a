//! The changes of a plan that have yet to happen. The directives `pass` and `reach` *pause* the
//! plan: the rest of it is put off while time passes, and timers fire in their order.

use crate::directive::{Directive, Span};
use crate::past;
use chatroom_sim::plan::{Change, Plan, ScheduledChange};
use std::borrow::Cow;
use std::collections::VecDeque;

pub(crate) struct Pause {
    /// When it began, by the simulator's time.
    began_at: u64,
    pub(crate) span: Span,
    /// When it ends by [`History::clock`](crate::history::History::clock), once that is known.
    pub(crate) until: Option<u64>,
}

pub(crate) struct Script<'a> {
    future: VecDeque<&'a ScheduledChange>,
    /// The plan's times at which its faults end, and at which its calls have begun too.
    heal: u64,
    last: u64,
    /// By how much the pauses have put the plan off, if there has been one.
    delay: Option<u64>,
    /// Whether it has yet to begin, even if it is empty.
    is_waiting: bool,
    pub(crate) pause: Option<Pause>,
}

impl<'a> Script<'a> {
    pub(crate) fn new(plan: &'a Plan) -> Self {
        let events = plan.events.iter();
        let mut future: Vec<_> = events.filter(|event| past::line(event).is_none()).collect();
        future.sort_by_key(|event| event.at);
        let heal = plan.phases.heal.as_micros();
        Self {
            heal,
            last: heal.max(future.last().map_or(0, |event| event.at.as_micros())),
            future: future.into(),
            delay: None,
            is_waiting: false,
            pause: None,
        }
    }

    /// Returns the part of `plan` whose times are known in advance, which the engine applies itself.
    pub(crate) fn before_pauses(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        let pauses = |event: &&ScheduledChange| {
            matches!(Directive::of(&event.change), Some((_, Directive::Pass(_))))
        };
        let known = self.delay.map(|_| 0);
        let Some(count) = known.or_else(|| self.future.iter().position(pauses)) else {
            return Cow::Borrowed(plan);
        };
        let events = self.future.iter().take(count);
        Cow::Owned(Plan {
            events: events.map(|event| (*event).clone()).collect(),
            ..plan.clone()
        })
    }

    /// Lets the plan begin at another time than 0, which must not have come.
    pub(crate) const fn begin_at(&mut self, time: u64) {
        self.delay = Some(time);
        self.is_waiting = true;
    }

    /// Returns the next change that is due.
    pub(crate) fn pop(&mut self, now: u64) -> Option<&'a Change> {
        self.is_waiting &= now < self.delay.unwrap_or(0);
        let at = self.future.front()?.at.as_micros() + self.delay.unwrap_or(0);
        if self.pause.is_some() || at > now {
            return None;
        }
        self.future.pop_front().map(|event| &event.change)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.future.is_empty() && self.pause.is_none() && !self.is_waiting
    }

    /// Returns whether the engine has lost track of the plan.
    pub(crate) const fn was_paused(&self) -> bool {
        self.delay.is_some()
    }

    /// Returns when the faults end, for good or for the current pause.
    pub(crate) fn heal_at(&self) -> u64 {
        self.moment(self.heal)
    }

    /// Returns when all faults have ended and all calls have begun, likewise.
    pub(crate) fn calm_at(&self) -> u64 {
        self.moment(self.last)
    }

    fn moment(&self, planned: u64) -> u64 {
        let pause = self.pause.as_ref();
        pause.map_or(planned + self.delay.unwrap_or(0), |pause| pause.began_at)
    }

    pub(crate) const fn begin_pause(&mut self, span: Span, now: u64) {
        self.pause = Some(Pause {
            began_at: now,
            span,
            until: None,
        });
    }

    pub(crate) fn end_pause(&mut self, now: u64) {
        if let Some(pause) = self.pause.take() {
            *self.delay.get_or_insert(0) += now - pause.began_at;
        }
    }
}
