//! The messages between servers and workers, as protocols/entities/PROTOCOL.md defines them.
//! This parser shares no code with the servers', so that it can't share their mistakes.

use crate::MS;
use crate::effect::{BACKGROUND_TASK_TYPE, millis};
use chatroom_entity_protocol::without_marks;
use chatroom_sim::random::Choice;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// Returns the first `N` fields of a message. Missing fields are empty, and the last has the rest.
pub(crate) fn fields<const N: usize>(message: &str) -> [&str; N] {
    let mut fields = message.splitn(N, '\t');
    std::array::from_fn(|_| fields.next().unwrap_or_default())
}

/// Shortens text for a report.
pub(crate) fn excerpt(text: &str) -> String {
    const MAX_CHARS: usize = 160;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}

/// The type and key of an entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) kind: String,
    pub(crate) key: String,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", self.kind, self.key)
    }
}

/// A handler of one entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) entity: Address,
    pub(crate) handler: String,
}

impl Target {
    pub(crate) fn new(kind: &str, key: &str, handler: &str) -> Self {
        Self {
            entity: Address {
                kind: kind.into(),
                key: key.into(),
            },
            handler: handler.into(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        format!(
            "{}\t{}\t{}",
            self.entity.kind, self.entity.key, self.handler
        )
    }
}

/// A handler with its arguments, which are a JSON object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Call {
    pub(crate) target: Target,
    pub(crate) arguments: String,
}

impl Call {
    pub(crate) fn new(kind: &str, key: &str, handler: &str, arguments: &str) -> Self {
        Self {
            target: Target::new(kind, key, handler),
            arguments: arguments.into(),
        }
    }

    pub(crate) fn encode(&self) -> String {
        format!("{}\t{}", self.target.encode(), self.arguments)
    }

    /// Formats it without long arguments, so that the rest of a sentence stays on its first line.
    pub(crate) fn brief(&self) -> String {
        const MAX_ARGUMENTS: usize = 16;
        let mut call = self.clone();
        if call.arguments.len() > MAX_ARGUMENTS {
            call.arguments = "…".into();
        }
        call.to_string()
    }
}

impl Call {
    /// Returns its arguments by name, without what only Python's workers need to know.
    pub(crate) fn shown_arguments(&self) -> Option<BTreeMap<String, String>> {
        /// Stands for the mark of a typed client, which a plan could not keep.
        const TYPED: &str = "$typed";
        let mut named: BTreeMap<String, &RawValue> = serde_json::from_str(&self.arguments).ok()?;
        named.remove(TYPED);
        let shown = named
            .into_iter()
            .map(|(name, value)| (name, without_marks(value.get()).into()));
        Some(shown.collect())
    }
}

/// Formatted as in `Account("ann").deposit(amount=5)`, or for a background task as in
/// `charge(amount=5)`.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = match self.shown_arguments() {
            Some(named) => named
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(", "),
            None => self.arguments.clone(),
        };
        if !self.target.entity.kind.starts_with(BACKGROUND_TASK_TYPE) {
            write!(f, "{}.", self.target.entity)?;
        }
        write!(f, "{}({})", self.target.handler, excerpt(&arguments))
    }
}

/// The result of a call: `ok` with a JSON value, or an error's code with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) code: String,
    pub(crate) value: String,
}

impl Reply {
    pub(crate) fn new(code: &str, value: &str) -> Self {
        Self {
            code: code.into(),
            value: value.into(),
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.code == "ok"
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ok() {
            f.write_str(&excerpt(&without_marks(&self.value)))
        } else {
            write!(f, "{}: {}", self.code, excerpt(&self.value))
        }
    }
}

/// Wraps the arguments of a timer, a post or a pending request's callback as `{"TAG":ARGUMENTS}`,
/// since a task does not say which effect has caused it. Workers never see the wrapper.
pub(crate) fn tagged(tag: u64, arguments: &str) -> String {
    format!("{{\"{tag}\":{arguments}}}")
}

pub(crate) fn timer_tag(name: &str) -> u64 {
    Choice::seed(0).on(name).bits()
}

/// Returns the tag for the effect at `position` in an answer to the call `id`.
pub(crate) fn request_tag(id: &str, position: usize) -> u64 {
    Choice::seed(0).on(id).at(position as u64).bits()
}

pub(crate) fn untag(wrapped: &str) -> Option<(u64, &str)> {
    let (tag, arguments) = wrapped.strip_prefix("{\"")?.split_once("\":")?;
    Some((tag.parse().ok()?, arguments.strip_suffix('}')?))
}

/// Who made a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    Entity,
    /// The timer whose name has this [`timer_tag`].
    Timer {
        tag: u64,
    },
    Callback(Reply),
    Query,
    BackgroundTask(Offer),
}

/// What the task for an attempt of a background task has beside the fields of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) epoch: String,
    pub(crate) ticket: String,
    /// Counts the background task's attempts, from 1.
    pub(crate) number: u64,
    pub(crate) timeout: u64,
    /// The key of the entity that has started the background task.
    pub(crate) owner: String,
}

impl Offer {
    /// Returns whether its ticket was issued before that of another offer of its function.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        let ticket = |offer: &Self| offer.ticket.parse::<u64>().ok();
        self.epoch == other.epoch && ticket(self) < ticket(other)
    }

    fn parse(text: &str) -> Option<Self> {
        let [epoch, ticket, number, timeout, owner, _] = fields(text);
        Some(Self {
            epoch: epoch.into(),
            ticket: ticket.into(),
            number: number.parse().ok()?,
            timeout: millis(timeout)?,
            owner: owner.into(),
        })
    }
}

/// What a call passes on. An empty field stands for none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lineage {
    pub(crate) caller: String,
    pub(crate) trace: String,
}

impl Lineage {
    pub(crate) fn new(caller: &str, trace: &str) -> Self {
        Self {
            caller: caller.into(),
            trace: trace.into(),
        }
    }

    /// Returns the last fields of a request, each after a tab.
    pub(crate) fn encode(&self) -> String {
        let fields = format!("\t{}\t{}", self.caller, self.trace);
        fields.trim_end_matches('\t').into()
    }
}

/// Where a call is when its handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// First in its mailbox, unless it is a query or a background task.
    First,
    /// Behind other calls of its batch.
    Further,
    /// Not in the log yet.
    Early,
}

/// A server's request to run a handler.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    /// The message for this call alone, without the tag of its arguments.
    pub(crate) line: String,
    /// Identifies this attempt on its connection.
    pub(crate) number: u64,
    /// Identifies the call.
    pub(crate) id: String,
    /// The log time at which the call joined its mailbox.
    pub(crate) time: u64,
    pub(crate) origin: Origin,
    /// The [`request_tag`] of the post that it is, or of the pending request whose callback it is.
    pub(crate) pending_request: Option<u64>,
    pub(crate) call: Call,
    pub(crate) state: String,
    pub(crate) lineage: Lineage,
    /// The date at which its timer was due.
    pub(crate) date: Option<u64>,
    pub(crate) place: Place,
    /// The other calls of its batch. Their states are not known yet.
    pub(crate) further: Vec<Self>,
}

impl Task {
    /// The positions of fields in the message.
    pub(crate) const ID: usize = 4;
    pub(crate) const TIME: usize = 5;
    const ORIGIN: usize = 7;
    const ARGUMENTS: usize = 9;
    pub(crate) const STATE: usize = 10;
    pub(crate) const CODE: usize = 11;
    const DATE: usize = 15;
    pub(crate) const ATTEMPT: usize = 18;
    pub(crate) const TIMEOUT: usize = 19;

    /// The number of fields of a further call, with its `then`.
    const FURTHER: usize = 11;

    pub(crate) fn parse(line: &str) -> Option<Self> {
        let all: Vec<_> = line.split('\t').collect();
        let Some((first, rest @ ["then" | "early", ..])) = all.split_at_checked(Self::DATE + 1)
        else {
            return Self::parse_one(line, Place::First);
        };
        if all[Self::ORIGIN] == "task" {
            return Self::parse_one(line, Place::First);
        }
        if rest == ["early"] {
            return Self::parse_one(&first.join("\t"), Place::Early);
        }
        let mut task = Self::parse_one(&first.join("\t"), Place::First)?;
        let entity = first[..Self::ID].join("\t");
        for call in rest.chunks(Self::FURTHER) {
            let ["then", id, time, origin, handler, arguments, rest @ ..] = call else {
                return None;
            };
            let rest = rest.join("\t");
            let line =
                format!("{entity}\t{id}\t{time}\t0\t{origin}\t{handler}\t{arguments}\t\t{rest}");
            task.further.push(Self::parse_one(&line, Place::Further)?);
        }
        Some(task)
    }

    fn parse_one(line: &str, place: Place) -> Option<Self> {
        let ["task", number, kind, key, id, time, _, origin, rest] = fields(line) else {
            return None;
        };
        let [handler, arguments, state, code, value, rest] = fields(rest);
        let [caller, trace, date, offer] = fields(rest);
        let is_internal = matches!(origin, "entity" | "timer" | "callback");
        let untagged = untag(arguments).filter(|_| is_internal);
        let mut tag = untagged.map(|(tag, _)| tag);
        let arguments = untagged.map_or(arguments, |(_, arguments)| arguments);
        let mut line: Vec<_> = line.split('\t').collect();
        *line.get_mut(Self::ARGUMENTS)? = arguments;
        Some(Self {
            line: line.join("\t"),
            number: number.parse().ok()?,
            id: id.into(),
            time: millis(time)?,
            origin: match origin {
                "client" => Origin::Client,
                "entity" => Origin::Entity,
                "timer" => Origin::Timer { tag: tag.take()? },
                "callback" => Origin::Callback(Reply::new(code, value)),
                "query" => Origin::Query,
                "task" => Origin::BackgroundTask(Offer::parse(offer)?),
                _ => return None,
            },
            pending_request: tag,
            call: Call::new(kind, key, handler, arguments),
            state: state.into(),
            lineage: Lineage::new(caller, trace),
            date: millis(date),
            place,
            further: Vec::new(),
        })
    }

    /// Returns the message for a worker, which has `date` unless the server has set one.
    pub(crate) fn line_at(&self, date: u64) -> String {
        self.line_with(Self::DATE, &(self.date.unwrap_or(date) / MS).to_string())
    }

    /// Returns the same with its further calls.
    pub(crate) fn batch_at(&self, date: u64) -> String {
        let mut batch = self.line_at(date);
        for call in &self.further {
            let line = call.line_at(date);
            let [_, _, _, _, id, time, _, origin, handler, arguments, _, rest] = fields(&line);
            batch += &["", "then", id, time, origin, handler, arguments, rest].join("\t");
        }
        batch
    }

    /// Changes a field for the worker alone.
    pub(crate) fn show(&mut self, position: usize, value: &str) {
        self.line = self.line_with(position, value);
    }

    fn line_with(&self, position: usize, value: &str) -> String {
        let mut line: Vec<_> = self.line.split('\t').collect();
        line.resize(line.len().max(position + 1), "");
        line[position] = value;
        line.join("\t")
    }

    pub(crate) fn entity(&self) -> &Address {
        &self.call.target.entity
    }
}
