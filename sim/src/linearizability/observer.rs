//! Builds a history for each key from the lines of a run, and checks it.

use super::accesses::{Access, classifier};
use super::history::DEFAULT_BUDGET;
use super::{COMPLETED, History, Model, UNDECIDED, Verdict};
use crate::lines::{self, ByLine, LineObserver};
use crate::names::Client;
use crate::observer::{Context, Event, Observer, Violation};
use crate::sometimes::Sometimes;
use crate::waiver::Cause;
use chatroom_machine::{Instant, Machine};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

const PROPERTY: &str = "linearizability";
/// How many conflicting replies a violation shows.
const SHOWN_CONFLICTS: usize = 3;
/// A check before the end of a run only makes a failure faster to shrink. It has this budget, and
/// starts only while such checks have taken fewer steps than the run has had events.
const EARLY_BUDGET: u64 = 100_000;

/// The meaning of a line that a client sends.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request<O> {
    /// An operation on the object with this key. If there is only one object, use any fixed key.
    Operation(String, O),
    /// A line that changes no object, such as an invalid command. Its reply is not checked.
    Other,
    /// A line that changes no object and gets no reply.
    NoReply,
}

/// The meaning of a line that a client receives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply<T> {
    /// The operation took effect, with this output.
    Output(T),
    /// The operation had no effect, and never will.
    Refused,
    /// The operation may have taken effect, or may still do so.
    Unknown,
    /// The line is not a reply. It may be a notification, for example.
    Unsolicited,
    /// The line could not be parsed. This is a violation if the line answers an operation. Lines
    /// that every server can send are exceptions: `error ...` counts as `Unknown`, and `status ...`
    /// as `Unsolicited`.
    Unreadable,
}

type Reader<T> = Arc<dyn Fn(&str) -> T + Send + Sync>;
type IdSplitter = Arc<dyn Fn(&str) -> Option<(&str, &str)> + Send + Sync>;

/// An [`Observer`] that checks the property `linearizability` for clients that send and receive
/// lines. The [module](super) has an example.
///
/// A reply that answers no request on its connection violates the property too. Every request, even
/// a retry, counts as a separate operation. If servers deduplicate retries, build a [`History`]
/// instead.
#[derive(Clone)]
pub struct Linearizability<S: Model>(ByLine<Checker<S>>);

impl<S: Model> Linearizability<S> {
    /// Creates a checker for servers that reply in the order of each connection's requests. Every
    /// key starts in the state `initial`. `read_request` and `read_reply` get each line without its
    /// newline.
    pub fn new(
        initial: S,
        read_request: impl Fn(&str) -> Request<S::Operation> + Send + Sync + 'static,
        read_reply: impl Fn(&str) -> Reply<S::Output> + Send + Sync + 'static,
    ) -> Self {
        Self(ByLine::new(Checker {
            initial,
            read_request: Arc::new(read_request),
            read_reply: Arc::new(read_reply),
            split_id: None,
            budget: DEFAULT_BUDGET,
            pending: BTreeMap::new(),
            keys: BTreeMap::new(),
            early_steps: 0,
            requested: 0,
            completed: 0,
            undecided: 0,
            ended: Instant::ZERO,
        }))
    }

    /// Matches replies to requests by id, so that they may arrive in any order. `split` divides a
    /// request or reply into its id and the text for `read_request` or `read_reply`. A line for
    /// which `split` returns `None` is read whole, and is matched in order with other such lines.
    ///
    /// Two outstanding operations with the same id on one connection violate `unique-requests`.
    #[must_use]
    pub fn with_ids(
        mut self,
        split: impl Fn(&str) -> Option<(&str, &str)> + Send + Sync + 'static,
    ) -> Self {
        self.0.observer().split_id = Some(Arc::new(split));
        self
    }

    /// Sets the budget for each key, as in [`History::check_within`].
    #[must_use]
    pub fn with_budget(mut self, steps: u64) -> Self {
        self.0.observer().budget = steps;
        self
    }

    /// Returns the run's coverage counters, and a waiver if a history was undecided or had no output
    /// to check. [`UNDECIDED`] counts the keys whose history is undecided.
    #[must_use]
    pub fn sometimes(&self) -> Sometimes {
        let checker = self.0.inner();
        let mut cases = Sometimes::new();
        cases.add(COMPLETED, checker.completed);
        cases.add(UNDECIDED, checker.undecided);
        if checker.undecided > 0 {
            cases.waive(PROPERTY, Cause::UNDECIDED, checker.ended);
        } else if checker.requested == 0 {
            cases.waive(PROPERTY, Cause::NO_OPERATION, checker.ended);
        } else if checker.completed == 0 {
            cases.waive(PROPERTY, Cause::NO_OUTPUT, checker.ended);
        }
        cases
    }

    /// Returns a function that gives the key of a request, and whether it only reads. It learns that
    /// from a sample of the workload.
    #[doc(hidden)]
    pub fn classifier(&self, sample: &[String]) -> impl Fn(&str) -> Access + use<'_, S> {
        let checker = self.0.inner();
        let parse = |line: &str| (checker.read_request)(checker.split(line).1);
        classifier(&checker.initial, sample, parse)
    }

    /// Returns how many operations clients have requested so far, and how many have completed.
    #[doc(hidden)]
    #[must_use]
    pub const fn outcomes(&self) -> (u64, u64) {
        let checker = self.0.inner();
        (checker.requested, checker.completed)
    }
}

impl<S: Model> fmt::Debug for Linearizability<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Linearizability").finish_non_exhaustive()
    }
}

impl<M: Machine, S: Model> Observer<M> for Linearizability<S> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.0.observe(context, event)
    }
}

/// A request that waits for its reply.
#[derive(Clone)]
struct Pending {
    id: Option<String>,
    /// The key, and the request's number in the key's history.
    operation: Option<(String, usize)>,
}

/// A line, and the step at which it was sent or received.
#[derive(Clone, Default)]
struct Line {
    step: u64,
    text: String,
}

#[derive(Clone)]
struct Exchange {
    client: Client,
    request: Line,
    /// Empty until the reply arrives.
    reply: Line,
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            request,
            reply,
        } = self;
        write!(
            f,
            "client {client} got {:?} for {:?}",
            reply.text, request.text
        )
    }
}

#[derive(Clone)]
struct Key<S: Model> {
    history: History<S>,
    /// The lines of each request in `history`.
    exchanges: Vec<Exchange>,
    /// The state if operations took effect in the order of their replies.
    likely: S,
    /// Whether a reply since the last check has contradicted `likely`.
    is_suspect: bool,
}

impl<S: Model> Key<S> {
    /// Returns the violation, if the verdict is one.
    fn judge(&self, verdict: &Verdict) -> Result<(), Violation> {
        let Verdict::NotLinearizable { request, conflicts } = verdict else {
            return Ok(());
        };
        let (hidden, shown) = conflicts.split_at(conflicts.len().saturating_sub(SHOWN_CONFLICTS));
        let shown = shown.iter().map(|request| &self.exchanges[*request]);
        let blamed = &self.exchanges[*request];
        let mut reasons: Vec<_> = shown.clone().map(Exchange::to_string).collect();
        match hidden.len() {
            0 => {}
            1 => reasons.insert(0, "an earlier reply".to_owned()),
            count => reasons.insert(0, format!("{count} earlier replies")),
        }
        let text = if reasons.is_empty() {
            format!("{blamed}, which no order of the requests so far explains")
        } else {
            format!(
                "{blamed}, which is impossible after {}",
                reasons.join(" and ")
            )
        };
        let exchanges = shown.chain([blamed]);
        let steps = exchanges.flat_map(|exchange| [exchange.request.step, exchange.reply.step]);
        Err(violation(PROPERTY, steps, text))
    }
}

fn violation(
    property: &'static str,
    steps: impl IntoIterator<Item = u64>,
    text: String,
) -> Violation {
    let mut events: Vec<_> = steps.into_iter().collect();
    events.sort_unstable();
    events.dedup();
    Violation {
        property,
        text,
        events,
    }
}

#[derive(Clone)]
struct Checker<S: Model> {
    initial: S,
    read_request: Reader<Request<S::Operation>>,
    read_reply: Reader<Reply<S::Output>>,
    split_id: Option<IdSplitter>,
    budget: u64,
    /// The requests on each client's current connection, oldest first.
    pending: BTreeMap<Client, VecDeque<Pending>>,
    keys: BTreeMap<String, Key<S>>,
    /// The steps that checks before the end of the run have taken.
    early_steps: u64,
    requested: u64,
    completed: u64,
    undecided: u64,
    ended: Instant,
}

impl<S: Model> Checker<S> {
    fn split<'a>(&self, line: &'a str) -> (Option<&'a str>, &'a str) {
        let parts = self.split_id.as_ref().and_then(|split| split(line));
        parts.map_or((None, line), |(id, rest)| (Some(id), rest))
    }

    fn sent(&mut self, step: u64, client: Client, line: &str) -> Result<(), Violation> {
        let (id, rest) = self.split(line);
        let operation = match (self.read_request)(rest) {
            Request::NoReply => return Ok(()),
            // The node answers this by itself, possibly before earlier requests.
            Request::Other if line == "status" => return Ok(()),
            Request::Other => None,
            Request::Operation(name, operation) => {
                self.requested += 1;
                let key = self.keys.entry(name.clone()).or_insert_with(|| Key {
                    history: History::new(self.initial.clone()),
                    exchanges: Vec::new(),
                    likely: self.initial.clone(),
                    is_suspect: false,
                });
                let text = line.to_owned();
                key.exchanges.push(Exchange {
                    client,
                    request: Line { step, text },
                    reply: Line::default(),
                });
                Some((name, key.history.request(step, operation)))
            }
        };
        let pending = self.pending.entry(client).or_default();
        let is_ambiguous = |other: &Pending| {
            other.id.as_deref() == id && (operation.is_some() || other.operation.is_some())
        };
        if id.is_some() && pending.iter().any(is_ambiguous) {
            let text = format!(
                "client {client} sent {line:?} while another request with that id was unanswered: \
                 the checker needs unique ids"
            );
            return Err(violation("unique-requests", [step], text));
        }
        let id = id.map(str::to_owned);
        pending.push_back(Pending { id, operation });
        Ok(())
    }

    fn received(&mut self, step: u64, client: Client, line: &str) -> Result<(), Violation> {
        let (id, rest) = self.split(line);
        let is_error = line.starts_with("error ");
        let is_status = line.starts_with("status ");
        let reply = match (self.read_reply)(rest) {
            Reply::Unsolicited => return Ok(()),
            Reply::Unreadable if is_status => return Ok(()),
            Reply::Unreadable if is_error => Reply::Unknown,
            reply @ (Reply::Output(_) | Reply::Refused | Reply::Unknown | Reply::Unreadable) => {
                reply
            }
        };
        let pending = self.pending.entry(client).or_default();
        let position = pending.iter().position(|other| other.id.as_deref() == id);
        let Some(request) = position.and_then(|position| pending.remove(position)) else {
            // The node knows no ids, and also sends an error before it closes a connection.
            return Violation::unless(is_error || is_status, PROPERTY, [step], || {
                format!("client {client} got {line:?}, which answers no request")
            });
        };
        let Some((name, request)) = request.operation else {
            return Ok(());
        };
        let key = self.keys.get_mut(&name).expect("the request added its key");
        let exchange = &mut key.exchanges[request];
        let text = line.to_owned();
        exchange.reply = Line { step, text };
        match reply {
            Reply::Output(output) => {
                self.completed += 1;
                key.is_suspect |= key.likely.apply(key.history.operation(request)) != output;
                key.history.reply(step, request, output);
            }
            Reply::Refused => key.history.refuse(step, request),
            Reply::Unknown | Reply::Unsolicited => {}
            Reply::Unreadable => {
                let text = format!("{exchange}, which the checker cannot read as a reply");
                return Err(violation(PROPERTY, [exchange.request.step, step], text));
            }
        }
        if !key.is_suspect || self.early_steps > step {
            return Ok(());
        }
        key.is_suspect = false;
        let (verdict, steps) = key.history.check_and_count(self.budget.min(EARLY_BUDGET));
        self.early_steps += steps;
        key.judge(&verdict)
    }

    fn check_all(&mut self) -> Result<(), Violation> {
        let mut violations = Vec::new();
        for key in self.keys.values() {
            let verdict = key.history.check_within(self.budget);
            self.undecided += u64::from(verdict == Verdict::Undecided);
            violations.extend(key.judge(&verdict).err());
        }
        let end = |violation: &Violation| violation.events.last().copied();
        violations.into_iter().min_by_key(end).map_or(Ok(()), Err)
    }
}

impl<M: Machine, S: Model> LineObserver<M> for Checker<S> {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.sent(context.step, client, &lines::text(line))
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.received(context.step, client, &lines::text(line))
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        match event {
            Event::ClientOpened { client, .. } => {
                self.pending.remove(client);
            }
            Event::Over => {
                self.ended = context.now;
                return self.check_all();
            }
            _ => {}
        }
        Ok(())
    }
}
