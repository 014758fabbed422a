//! Sessions: clients whose code runs in the application's worker, and waits for the results of its
//! calls and for time to pass. A plan lists only where each begins, so its calls follow from the
//! results of this run.

use super::Simulation;
use crate::Checked;
use crate::application::Steps;
use crate::clients;
use crate::directive::{Directive, MAX_SPAN, Session, Span};
use crate::history::History;
use crate::message::Reply;
use crate::network::Network;
use crate::waits::SHORT_WAIT;
use chatroom_sim::names::Host;

/// A step that has not ended.
struct Step {
    /// The index of its session, and its number in the worker.
    session: usize,
    number: u64,
    /// When it began, by the simulator's time.
    began_at: u64,
    awaits: Awaited,
}

enum Awaited {
    Request(usize),
    Search(usize),
    /// A sleep that ends at this [`History::clock`].
    Nap(u64),
    /// A longer one, whose time is skipped. It ends only once all earlier timers have had their effects.
    Sleep(u64),
}

#[derive(Default)]
pub(super) struct Sessions {
    /// Each with the steps that it has taken.
    begun: Vec<(Session, u64)>,
    steps: Vec<Step>,
}

impl Step {
    fn result(&self, history: &History) -> Option<Reply> {
        match self.awaits {
            Awaited::Request(index) => history.requests[index].reply.clone(),
            Awaited::Search(index) => history.searches[index].result(),
            Awaited::Nap(due) => (due <= history.clock()).then(|| Reply::new("ok", "")),
            Awaited::Sleep(_) => None,
        }
    }

    const fn wakes_at(&self) -> Option<u64> {
        match self.awaits {
            Awaited::Sleep(due) => Some(due),
            Awaited::Request(_) | Awaited::Search(_) | Awaited::Nap(_) => None,
        }
    }
}

impl Sessions {
    pub(super) const fn have_ended(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns whether a session is about to go on, so that no time may be skipped.
    pub(super) fn are_busy(&self, now: u64) -> bool {
        let mut awake = self.steps.iter().filter(|step| step.wakes_at().is_none());
        awake.any(|step| now < step.began_at + clients::TIMEOUT)
    }

    /// Returns the clock at which the first long sleep ends.
    pub(super) fn next_wake(&self) -> Option<u64> {
        self.steps.iter().filter_map(Step::wakes_at).min()
    }

    /// Ends the long sleeps that are due by `clock`.
    pub(super) fn wake(&mut self, clock: u64) {
        for step in &mut self.steps {
            if let Some(due) = step.wakes_at().filter(|due| *due <= clock) {
                step.awaits = Awaited::Nap(due);
            }
        }
    }

    /// Prolongs the long sleeps by a time in which the entities could do nothing.
    pub(super) fn oversleep(&mut self, time: u64) {
        for step in &mut self.steps {
            if let Awaited::Sleep(due) = &mut step.awaits {
                *due += time;
            }
        }
    }
}

impl Simulation<'_> {
    pub(super) fn begin_session(&mut self, network: &mut Network, session: Session) -> Checked {
        let steps = self.application.begin_session(&session, &self.history)?;
        self.sessions.begun.push((session, 0));
        self.take_steps(network, self.sessions.begun.len() - 1, steps)
    }

    /// Gives the sessions the results that have come.
    pub(super) fn resume_sessions(&mut self, network: &mut Network) -> Checked {
        loop {
            let mut waiting = self.sessions.steps.iter().enumerate();
            let ended =
                waiting.find_map(|(index, step)| Some((index, step.result(&self.history)?)));
            let Some((index, result)) = ended else {
                return Ok(());
            };
            let Step {
                session, number, ..
            } = self.sessions.steps.remove(index);
            self.history.progress_at = self.history.now;
            let steps = self
                .application
                .resume_session(session, number, &result, &self.history)?;
            self.take_steps(network, session, steps)?;
        }
    }

    fn take_steps(&mut self, network: &mut Network, session: usize, steps: Steps) -> Checked {
        for (number, directive) in steps {
            let (line, taken) = &mut self.sessions.begun[session];
            if *taken == line.steps {
                self.application.stop_session(line);
                break;
            }
            *taken += 1;
            let requests = self.history.requests.len();
            let searches = self.history.searches.len();
            let awaits = if let Directive::Pass(Span::Time(time)) = directive {
                match self.history.clock() + time {
                    due if due > self.horizon.unwrap_or(MAX_SPAN) => continue,
                    due if time <= SHORT_WAIT => Awaited::Nap(due),
                    due => Awaited::Sleep(due),
                }
            } else {
                let host = Host(((requests + searches) % usize::from(self.plan.hosts)) as u16);
                let awaits = if matches!(directive, Directive::Find(_)) {
                    Awaited::Search(searches)
                } else {
                    Awaited::Request(requests)
                };
                self.follow(network, host, directive)?;
                awaits
            };
            self.sessions.steps.push(Step {
                session,
                number,
                began_at: self.history.now,
                awaits,
            });
        }
        Ok(())
    }
}
