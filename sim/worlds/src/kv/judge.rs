//! The properties that every run of the replicated key-value store must have.

use super::changes::Changes;
use super::generate::LAST_COMMANDS;
use super::linear::{Call, Operation, Verdict, check_linearizable, parse_operation};
use crate::paxos::{Availability, LAST, PROGRESS, PROGRESS_BOUND, is_uncheckable};
use crate::slow;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{NodeEvent, PaxosEvent};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::Client;
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, VecDeque};

/// There is an order of all operations that explains every answer, and in which each takes effect
/// between its call and its answer.
pub const LINEARIZABLE: &str = "linearizable";
/// A command that is repeated in a session gets the same answer each time. That it also took effect
/// only once follows from [`LINEARIZABLE`], which counts all its calls as one.
pub const ONCE: &str = "once";

/// An unanswered line of a client.
#[derive(Clone, Debug)]
struct Open {
    /// The key of the operation and its index; `None` for any other line.
    operation: Option<(String, usize)>,
    sent: Instant,
    line: String,
}

/// Observes a run and checks the properties.
#[derive(Clone, Debug)]
pub struct Judge {
    availability: Availability,
    changes: Changes,
    heal: Instant,
    /// How much longer everything may take than usual: see [`slow::allowance`].
    slow: Duration,
    uncheckable: bool,
    ops: BTreeMap<String, Vec<Call>>,
    /// The operations in sessions, by session and number: the key and the index.
    numbered: BTreeMap<String, (String, usize)>,
    open: BTreeMap<Client, VecDeque<Open>>,
    sometimes: Sometimes,
}

impl Judge {
    /// Creates a judge for a run of this plan.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let mut sometimes = Sometimes::new();
        for name in [
            "answered",
            "no quorum",
            "judged a key",
            "judged progress",
            "answered again in a session",
            "saw a revision again",
            "saw a lease end",
        ] {
            sometimes.expect(name);
        }
        Self {
            availability: Availability::new(plan),
            changes: Changes::new(plan),
            heal: plan.phases.heal,
            slow: slow::allowance(plan),
            uncheckable: is_uncheckable(plan),
            ops: BTreeMap::new(),
            numbered: BTreeMap::new(),
            open: BTreeMap::new(),
            sometimes,
        }
    }

    /// Returns the interesting cases of the run.
    pub fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    /// Checks whether the answers so far are linearizable.
    fn check_answers(&mut self, step: u64) -> Result<(), Violation> {
        for (key, ops) in &self.ops {
            let verdict = check_linearizable(ops);
            self.sometimes.hit(match verdict {
                Verdict::Unknown => "a history too long to judge",
                Verdict::Linearizable | Verdict::NotLinearizable => "judged a key",
            });
            Violation::unless(
                verdict != Verdict::NotLinearizable,
                LINEARIZABLE,
                [step],
                || {
                    let history = ops.iter().map(|op| match &op.returned {
                        Some((at, answer)) => {
                            format!("{}-{at} {:?}: {answer}", op.called, op.operation)
                        }
                        None => format!("{}- {:?}", op.called, op.operation),
                    });
                    let history = history.collect::<Vec<_>>().join("; ");
                    format!("no order explains the answers about {key}: {history}")
                },
            )?;
        }
        Ok(())
    }

    fn check_end(&mut self, step: u64, now: Instant) -> Result<(), Violation> {
        self.check_answers(step)?;
        if !self.availability.has_majority() {
            return Ok(());
        }
        self.sometimes.hit("judged progress");
        for (client, open) in &self.open {
            let since = self.heal + Duration::from_micros(LAST_COMMANDS) + self.slow;
            let bound = PROGRESS_BOUND + self.slow;
            let late = open.iter().find(|open| {
                let waited = now.since(open.sent);
                client.number == LAST && open.sent >= since && waited >= bound
            });
            let excused = late.is_none() || !self.availability.is_up(client.host);
            Violation::unless(excused, PROGRESS, [step], || {
                format!("client {client} has no answer after {bound}")
            })?;
        }
        Ok(())
    }
}

/// Splits a command in a session into `@ID NUMBER` and the rest.
fn split_session(line: &str) -> (Option<&str>, &str) {
    let mut spaces = line.match_indices(' ').map(|(at, _)| at);
    match (line.starts_with('@'), spaces.nth(1)) {
        (true, Some(end)) => (Some(&line[..end]), &line[end + 1..]),
        _ => (None, line),
    }
}

impl<M: Machine<Event = NodeEvent>> LineObserver<M> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        let (name, command) = split_session(&line);
        let operation = match name.and_then(|name| self.numbered.get(name)) {
            Some(known) => Some(known.clone()),
            // These get no reply.
            None if line.starts_with("crash") || line == "watch" => return Ok(()),
            None => parse_operation(command).map(|(key, operation)| {
                // Reads are not numbered: each may get another answer.
                let reads = operation == Operation::Get;
                let ops = self.ops.entry(key.to_owned()).or_default();
                ops.push(Call {
                    operation,
                    called: context.step,
                    returned: None,
                });
                let new = (key.to_owned(), ops.len() - 1);
                if let Some(name) = name.filter(|_| !reads) {
                    self.numbered.insert(name.to_owned(), new.clone());
                }
                new
            }),
        };
        let sent = context.now;
        let open = Open {
            operation,
            sent,
            line: line.into_owned(),
        };
        self.open.entry(client).or_default().push_back(open);
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let open = self.open.get_mut(&client).and_then(VecDeque::pop_front);
        let Some(Open {
            operation,
            sent,
            line: asked,
        }) = open
        else {
            return Ok(());
        };
        let answer = String::from_utf8_lossy(line).into_owned();
        if !self.uncheckable {
            let times = sent..context.now;
            let broken = self
                .changes
                .check(&asked, &answer, times, &mut self.sometimes);
            if let Err((property, why)) = broken {
                return Violation::unless(false, property, [context.step], || why);
            }
        }
        if answer.starts_with("error") {
            // The command may still have taken effect.
            if answer.starts_with("error no quorum") {
                self.sometimes.hit("no quorum");
            }
            let late =
                operation.is_some() && client.number == LAST && self.availability.has_majority();
            let unexpected =
                late && sent >= self.heal + Duration::from_micros(LAST_COMMANDS) + self.slow;
            return Violation::unless(
                !unexpected || self.uncheckable,
                PROGRESS,
                [context.step],
                || format!("client {client} got {answer:?} although a majority is up"),
            );
        }
        self.sometimes.hit("answered");
        let Some((key, index)) = operation else {
            return Ok(());
        };
        let call = self.ops.get_mut(&key).and_then(|ops| ops.get_mut(index));
        let Some(call) = call else {
            return Ok(());
        };
        let Some((step, first)) = &call.returned else {
            call.returned = Some((context.step, answer));
            return Ok(());
        };
        self.sometimes.hit("answered again in a session");
        let same = *first == answer || self.uncheckable;
        Violation::unless(same, ONCE, [*step, context.step], || {
            format!(
                "client {client} got {answer:?} for {:?}, repeated in a session, which was answered \
                 with {first:?} before",
                call.operation
            )
        })
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        self.availability.observe(context.now, event);
        if self.availability.has_new_log() && !self.uncheckable {
            self.uncheckable = true;
            self.check_answers(context.step)?;
        }
        if !self.uncheckable {
            self.availability.check_refusal(context, event)?;
        }
        if let Event::ClientOpened { client, .. }
        | Event::ClientLost { client, .. }
        | Event::ClientClosed { client, .. } = event
        {
            self.open.remove(client);
        } else if let Event::Over = event
            && !self.uncheckable
        {
            self.check_end(context.step, context.now)?;
        } else if let Event::Emitted {
            event: NodeEvent::Protocol(PaxosEvent::Restored { .. }),
            ..
        } = event
        {
            self.sometimes.hit("installed a peer's snapshot");
        }
        Ok(())
    }
}
