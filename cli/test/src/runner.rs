//! The part of the simulated supervisors that runs background tasks. It takes a lease on each
//! attempt that is offered, runs its function, passes its events on, and reports how it has ended.

use crate::application::Application;
use crate::clients::{BACKOFF, TIMEOUT};
use crate::directive::Fault;
use crate::faults::{Faults, SLOW_RUN};
use crate::history::{Attempt, Entry, History, LEASE};
use crate::message::{Offer, Reply, Target, Task, fields};
use crate::network::{BACKGROUND_TASKS, Network};
use crate::supervisors::MAX_RETRIES;
use crate::waits::SHORT_WAIT;
use crate::{Checked, HOUR, MS, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;

/// How often a lease is renewed, which also reveals a cancellation.
const RENEWAL: u64 = 250 * MS;
/// How many attempts of a background task a fault may end, so that one with very many still comes
/// to rest.
const MAX_FAULTY_ATTEMPTS: u64 = 8;
/// The same for all of an application's background tasks with one function and owner, which may
/// start a new background task whenever one has failed.
const MAX_FAULTY_OFFERS: usize = 20;

#[derive(Clone, Copy)]
enum Ask {
    Hold,
    /// With the number of events that the attempt has then emitted.
    Emit(usize),
    End,
}

/// A request without a reply.
struct Open {
    ask: Ask,
    tag: u64,
    connection: Option<u64>,
    /// By [`History::clock`].
    sent_at: u64,
}

/// An attempt with which a supervisor is busy.
struct Live {
    /// Its index in the history.
    index: usize,
    supervisor: Host,
    /// Where its requests go.
    server: Host,
    open: Option<Open>,
    /// When a request may be sent or repeated.
    send_at: u64,
    renew_at: u64,
    /// What ends it in place of its function's answer.
    fault: Option<Fault>,
    /// Once it has a lease: when its function runs, and when that has returned.
    run_at: u64,
    end_at: u64,
}

pub(crate) struct Runner {
    choice: Choice,
    hosts: u16,
    live: Vec<Live>,
    last_tag: u64,
    /// By how much all clocks should advance.
    pub(crate) skip: u64,
}

/// Returns what a directive names to affect the background tasks of one function and owner.
fn target(attempt: &Attempt) -> Target {
    let mut target = attempt.task.call.target.clone();
    target.entity.key.clone_from(&attempt.offer.owner);
    target
}

impl Runner {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            choice: Choice::seed(plan.seed).on("jobs"),
            hosts: plan.hosts,
            live: Vec::new(),
            last_tag: 0,
            skip: 0,
        }
    }

    pub(crate) fn current<'a>(&self, history: &'a History) -> Option<&'a Attempt> {
        Some(&history.attempts[self.live.first()?.index])
    }

    /// Cuts all supervisors off for good. Their attempts may run on for as long as their leases last.
    pub(crate) fn abandon(&mut self, history: &mut History) {
        let clock = history.clock();
        for live in self.live.drain(..) {
            let attempt = &mut history.attempts[live.index];
            attempt
                .stopped_at
                .get_or_insert(attempt.leased_until.max(clock));
        }
    }

    pub(crate) fn offer(
        &mut self,
        supervisor: Host,
        task: Task,
        offer: Offer,
        history: &mut History,
        faults: &mut Faults,
        is_traceable: bool,
    ) {
        let is_same = |known: &Attempt| known.task.id == task.id && known.offer == offer;
        let mut live = self.live.iter();
        if live.any(|live| live.supervisor == supervisor && is_same(&history.attempts[live.index]))
        {
            return;
        }
        let is_new = !history.attempts_with(&task.id).any(is_same);
        let attempt = Attempt::new(task, offer);
        let Offer {
            number, timeout, ..
        } = attempt.offer;
        let target = target(&attempt);
        let earlier = history.attempts.iter();
        let earlier =
            earlier.filter(|other| other.began_at.is_some() && self::target(other) == target);
        let is_spared = number > MAX_FAULTY_ATTEMPTS
            || !is_traceable && earlier.take(MAX_FAULTY_OFFERS).count() == MAX_FAULTY_OFFERS;
        faults.draw_for_background_task(&target);
        let fault = [Fault::Repeat, Fault::Timeout, Fault::Crash]
            .into_iter()
            .filter(|fault| *fault != Fault::Repeat || number == 1)
            .find(|fault| !is_spared && faults.has(*fault, &target));
        let mut send_at = history.now;
        // No lease would outlast a skip, so the attempt's time passes before it has one.
        if fault == Some(Fault::Timeout) && is_new && timeout > SHORT_WAIT {
            self.skip = self.skip.max(timeout.min(HOUR));
            send_at += BACKOFF;
        }
        if is_new {
            history.progress_at = history.now;
        }
        self.live.push(Live {
            index: history.attempts.len(),
            supervisor,
            server: supervisor,
            open: None,
            send_at,
            renew_at: 0,
            fault,
            run_at: u64::MAX,
            end_at: u64::MAX,
        });
        history.add_attempt(attempt);
    }

    /// Advances the attempts, and sends their requests.
    pub(crate) fn work(
        &mut self,
        network: &mut Network,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        for live in &mut self.live {
            live.advance(history, application)?;
        }
        self.live.retain(|live| {
            let attempt = &history.attempts[live.index];
            attempt.stopped_at.is_none() || attempt.ending.is_some()
        });
        for live in &mut self.live {
            if live.send_due(self.last_tag + 1, self.hosts, network, history) {
                self.last_tag += 1;
            }
        }
        Ok(())
    }

    pub(crate) fn receive(
        &mut self,
        message: &str,
        history: &mut History,
        application: &mut dyn Application,
        faults: &mut Faults,
    ) -> Checked {
        let [tag, code, running, cancelled] = fields(message);
        let has_asked = |live: &Live| live.open.as_ref().map(|open| open.tag) == tag.parse().ok();
        let Some(position) = self.live.iter().position(has_asked) else {
            return Ok(());
        };
        let live = &mut self.live[position];
        match code {
            "ok" => live.send_at = history.now,
            "unavailable" | "uncertain" => {
                live.send_at = history.now + BACKOFF;
                return Ok(());
            }
            _ => return violated("protocol", format!("a job's supervisor got {message:?}")),
        }
        let Some(Open { ask, sent_at, .. }) = live.open.take() else {
            return Ok(());
        };
        let clock = history.clock();
        let attempt = &mut history.attempts[live.index];
        let ticket = &*attempt.offer.ticket;
        let is_running = running == ticket;
        let is_cancelled = cancelled == ticket;
        match ask {
            Ask::End => {
                attempt.reported_at = Some(clock);
                history.progress_at = history.now;
                self.live.remove(position);
                return Ok(());
            }
            Ask::Hold if is_running || is_cancelled => {
                attempt.leased_until = sent_at + LEASE;
                live.renew_at = history.now + RENEWAL;
            }
            Ask::Emit(count) if is_running => {
                let events = attempt.emitted..count;
                attempt.emitted = count;
                application.emitted(history, live.index, events)?;
            }
            Ask::Hold | Ask::Emit(_) => {}
        }
        let attempt = &mut history.attempts[live.index];
        if attempt.stopped_at.is_some() {
            return Ok(());
        }
        if is_cancelled {
            live.stop(history, "cancelled", "is stopped");
        } else if attempt.began_at.is_some() && !is_running {
            live.stop(history, "failed", "has lost its lease");
        } else if !is_running {
            attempt.stopped_at = Some(clock);
        } else if attempt.began_at.is_none() && clock < attempt.leased_until {
            let choice = self.choice.on(&attempt.task.call.encode());
            live.begin(choice, history, faults);
        }
        Ok(())
    }
}

impl Live {
    fn begin(&mut self, choice: Choice, history: &mut History, faults: &mut Faults) {
        let now = history.now;
        let clock = history.clock();
        let attempt = &mut history.attempts[self.index];
        attempt.began_at = Some(clock);
        let choice = choice.at(attempt.offer.number);
        let longest = if choice.on("long").chance(300) {
            400
        } else {
            10
        };
        self.run_at = now + choice.on("run").below(10 * MS);
        self.end_at = self.run_at + choice.on("end").below(longest * MS);
        if self.fault == Some(Fault::Timeout) && attempt.offer.timeout <= SHORT_WAIT {
            self.end_at = now + attempt.offer.timeout;
        } else if faults.is_slow(&target(attempt), now) {
            self.end_at = now + SLOW_RUN;
            let text = format!("{attempt} is slow");
            history.record(Entry::Fault(text));
        }
    }

    fn advance(&mut self, history: &mut History, application: &mut dyn Application) -> Checked {
        let now = history.now;
        let clock = history.clock();
        let attempt = &history.attempts[self.index];
        let (Some(began_at), None) = (attempt.began_at, attempt.stopped_at) else {
            return Ok(());
        };
        let has_ended = now >= self.end_at && attempt.emitted == attempt.events.len();
        if clock >= attempt.leased_until {
            self.stop(history, "failed", "has lost its lease");
        } else if clock >= began_at + attempt.offer.timeout {
            self.stop(history, "timeout", "times out");
        } else if attempt.answer.is_none() {
            if now >= self.run_at {
                self.run(history, application)?;
            }
        } else if has_ended {
            let attempt = &mut history.attempts[self.index];
            match self.fault {
                Some(Fault::Timeout) => self.stop(history, "timeout", "times out"),
                Some(Fault::Crash) => self.stop(history, "crashed", "crashes its worker"),
                // Cut off from the servers, it may run on for as long as its lease lasts.
                Some(Fault::Repeat) => {
                    attempt.stopped_at = Some(attempt.leased_until);
                    let text = format!("{attempt} is lost with its supervisor");
                    history.record(Entry::Fault(text));
                }
                Some(Fault::Slow) | None => {
                    attempt.stopped_at = Some(clock);
                    attempt.ending.clone_from(&attempt.answer);
                }
            }
        }
        Ok(())
    }

    fn run(&self, history: &mut History, application: &mut dyn Application) -> Checked {
        let Attempt { task, .. } = &history.attempts[self.index];
        let earlier = history.attempts_with(&task.id);
        let runs = earlier.filter(|other| other.answer.is_some()).count();
        history.rollout.begin_run(&task.call, runs);
        history.record(Entry::Attempt(self.index));
        let attempt = &history.attempts[self.index];
        let (events, answer) = application.run_background_task(attempt, history)?;
        let earlier = history.attempts_with(&attempt.task.id);
        let retries = earlier.filter(|other| other.has_code("again")).count();
        let attempt = &mut history.attempts[self.index];
        attempt.events = events;
        let answer = attempt.answer.insert(answer);
        if answer.code != "again" {
            return application.attempted(&history.attempts[self.index], history.date());
        }
        let reason = &answer.value;
        let tries = if retries + 1 >= MAX_RETRIES {
            format!(" (still after {MAX_RETRIES} tries)")
        } else if application.is_unservable(reason)? {
            String::new()
        } else {
            return Ok(());
        };
        let task = attempt.task.call.brief();
        let owner = &attempt.offer.owner;
        let text = format!("the task {task} of {owner:?} can't run: {reason}{tries}");
        violated("stuck", text)
    }

    /// Ends the attempt without its function's answer.
    fn stop(&self, history: &mut History, code: &str, why: &str) {
        let clock = history.clock();
        let attempt = &mut history.attempts[self.index];
        attempt.stopped_at = Some(clock.min(attempt.leased_until));
        attempt.ending = Some(Reply::new(code, &format!("the attempt {why}")));
        let text = format!("{attempt} {why}");
        history.record(match code {
            "cancelled" => Entry::Cancelled(text),
            _ => Entry::Fault(text),
        });
    }

    /// Sends the next request, or repeats one at the next server. Returns whether it used `tag`.
    fn send_due(&mut self, tag: u64, hosts: u16, network: &mut Network, history: &History) -> bool {
        let client = |host| Client {
            host,
            number: BACKGROUND_TASKS,
        };
        if let Some(open) = &self.open
            && open.connection != network.connection(client(self.server))
        {
            self.send_at = self.send_at.min(history.now + BACKOFF);
        }
        if history.now < self.send_at {
            return false;
        }
        if self.open.take().is_some() || !network.admits(self.server) {
            self.server = Host((self.server.0 + 1) % hosts);
        }
        if !network.admits(self.server) {
            return false;
        }
        let attempt = &history.attempts[self.index];
        let (ask, verb, rest) = if let Some(Reply { code, value }) = &attempt.ending {
            (Ask::End, "end", format!("\t{code}\t{value}"))
        } else if history.now >= self.renew_at {
            (Ask::Hold, "hold", String::new())
        } else if attempt.emitted < attempt.events.len() {
            // All but the last event go first, so that an attempt has several requests.
            let count = (attempt.events.len() - 1).max(attempt.emitted + 1);
            let events = attempt.events[attempt.emitted..count].join("\t");
            let rest = format!("\t{}\t{events}", attempt.emitted);
            (Ask::Emit(count), "emit", rest)
        } else {
            return false;
        };
        let entity = attempt.task.entity();
        let Offer { epoch, ticket, .. } = &attempt.offer;
        let lease = format!("holder{}\t{epoch}\t{ticket}", self.index);
        let message = format!(
            "{verb}\t{tag}\t{}\t{}\t{lease}{rest}",
            entity.kind, entity.key
        );
        network.send(client(self.server), message);
        self.send_at = history.now + TIMEOUT;
        self.open = Some(Open {
            ask,
            tag,
            connection: network.connection(client(self.server)),
            sent_at: history.clock(),
        });
        true
    }
}
