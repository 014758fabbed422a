//! Pairs requests with replies as a client does: by their order on its connection.
//!
//! Requests go to agents.

use chatroom_agents::reasons::UNKNOWN_AGENT;
use chatroom_agents::{Dependency, Reference};
use chatroom_core::ErrorCode;
use chatroom_machine::Instant;
use chatroom_sim::observer::Violation;
use std::collections::VecDeque;
use std::fmt;

/// Property: each request gets one reply, in order.
pub(super) const ONE_REPLY: &str = "one-reply";

const OPEN_SESSION: &str = "@grid session";
const ONCE: &str = "@grid once ";

/// Splits a request in a session into (id, number) and its message.
fn split_session(line: &str) -> Option<((u64, u64), &str)> {
    let (id, rest) = line.strip_prefix(ONCE)?.split_once(' ')?;
    let (number, message) = rest.split_once(' ')?;
    Some(((id.parse().ok()?, number.parse().ok()?), message))
}

/// A line that a client sent.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) server: u32,
    /// The name of the agent. Empty if the line is for the server itself.
    pub(super) agent: String,
    /// The id of the agent, unless it was missing or replaced at any time since the request was
    /// sent.
    pub(super) agent_id: Option<u64>,
    /// The line without `@grid once ID NUMBER`, whose session id and request number are in
    /// `session`.
    pub(super) line: String,
    pub(super) session: Option<(u64, u64)>,
    pub(super) step: u64,
    pub(super) sent: Instant,
    /// When the request became the oldest unanswered one on its connection.
    pub(super) first_in_line: Instant,
    /// The replica groups that the request depended on when it was sent or refreshed.
    pub(super) groups: Vec<Dependency>,
}

impl Request {
    pub(super) fn new(
        reference: &Reference,
        server: u32,
        agent: &str,
        line: &[u8],
        step: u64,
        now: Instant,
    ) -> Self {
        let line = String::from_utf8_lossy(line);
        let (session, message) = split_session(&line).unzip();
        let mut request = Self {
            server,
            agent: agent.into(),
            agent_id: None,
            line: message.unwrap_or(&line).into(),
            session,
            step,
            sent: now,
            first_in_line: now,
            groups: Vec::new(),
        };
        request.groups = request.dependencies(reference);
        request.agent_id = request.groups.first().map(|group| group.agent);
        request
    }

    pub(super) fn opens_session(&self) -> bool {
        self.line == OPEN_SESSION
    }

    fn dependencies(&self, reference: &Reference) -> Vec<Dependency> {
        let issuers = || reference.session_dependencies(self.server, &self.agent);
        if self.opens_session() {
            return issuers();
        }
        let mut groups = reference.dependencies(self.server, &self.agent, self.line.as_bytes());
        if self.session.is_some() {
            groups.extend(issuers());
        }
        groups
    }

    /// Adds the replica groups that the request depends on now, which a reconfiguration may have
    /// changed.
    pub(super) fn refresh(&mut self, reference: &Reference) {
        let groups = self.dependencies(reference);
        if self.agent_id != groups.first().map(|group| group.agent) {
            self.agent_id = None;
        }
        if groups != self.groups {
            self.groups.extend(groups);
        }
    }

    pub(super) fn words(&self) -> Vec<&str> {
        self.line.split(' ').collect()
    }

    /// Returns whether a line has the form of a reply to this request.
    fn fits(&self, reply: &str) -> bool {
        let reply: Vec<_> = reply.split(' ').collect();
        match (&*self.words(), &*reply) {
            (_, ["error", ..]) => true,
            // A till that has lost its state numbers its orders anew, and may mix up the goods.
            (["buy", ..], _) => reply[0] == "sold",
            (["reserve", order, name, _], _) => reply.starts_with(&["reserved", order, name]),
            (["book", order, ..], _) => reply.starts_with(&["booked", order]),
            (
                [
                    word @ ("sales" | "pages" | "payments" | "codes" | "lease"),
                    ..,
                ],
                _,
            ) => reply[0] == *word,
            (["count", _], _) => reply.contains(&"taken"),
            (["lock", ..], reply) => matches!(reply, ["token", _] | ["held"]),
            (["unlock", ..], reply) => matches!(reply, ["ok" | "stale"]),
            (["cas", ..], reply) => matches!(reply, ["ok" | "differs"]),
            (["get", _], reply) => matches!(reply, ["value", ..] | ["none"]),
            (["pay", id, _], reply) => matches!(reply, ["paid" | "refused", of] if of == id),
            _ => true,
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            server,
            agent,
            line,
            sent,
            ..
        } = self;
        write!(
            f,
            "\"{line:.60}\" (sent to {agent} through server {server} at {sent})"
        )
    }
}

/// A request with its reply.
#[derive(Debug)]
pub(super) struct Exchange<'a> {
    pub(super) request: Request,
    pub(super) reply: &'a str,
    pub(super) step: u64,
    pub(super) received: Instant,
}

impl Exchange<'_> {
    /// Returns the code of the reply, if it is an error with one.
    pub(super) fn code(&self) -> Option<ErrorCode> {
        let word = self.reply.strip_prefix("error ")?.split(' ').next()?;
        ErrorCode::ALL
            .iter()
            .copied()
            .find(|code| code.name() == word)
    }

    /// Returns whether the reply is an error which says that the request had no effect.
    pub(super) fn is_refusal(&self) -> bool {
        self.code().is_some_and(|code| code != ErrorCode::Uncertain)
    }

    pub(super) const fn steps(&self) -> [u64; 2] {
        [self.request.step, self.step]
    }
}

impl fmt::Display for Exchange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} got \"{:.160}\" at {}",
            self.request, self.reply, self.received
        )
    }
}

/// The lines of one connection that may still get a reply. Only for agents that reply to each
/// request with one line.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    chosen: Option<String>,
    waiting: VecDeque<Request>,
    last_reply: Option<Instant>,
}

impl Pipeline {
    /// Returns the name of the agent that `line` is addressed to, or "" if the server itself
    /// handles it.
    pub(super) fn receiver<'a>(&'a self, line: &[u8], default: &'a str) -> &'a str {
        let is_session_command =
            line == OPEN_SESSION.as_bytes() || line.starts_with(ONCE.as_bytes());
        if line.starts_with(b"@grid ") && !is_session_command
            || line.starts_with(b"agent ")
            || line == b"codes"
            || line == b"status"
        {
            return "";
        }
        self.chosen.as_deref().unwrap_or(default)
    }

    pub(super) fn sent(&mut self, request: Request) {
        if let Some(name) = request.line.strip_prefix("agent ") {
            self.chosen = Some(name.into());
        }
        if !request.line.starts_with("@grid want ") {
            self.waiting.push_back(request);
        }
    }

    /// Removes the request to which a line is the reply.
    pub(super) fn received(
        &mut self,
        reply: &str,
        step: u64,
        now: Instant,
    ) -> Result<Request, Violation> {
        let request = self.pop(reply).ok_or_else(|| Violation {
            property: ONE_REPLY,
            text: format!(
                "a client got \"{reply:.160}\", though all of its requests had their replies"
            ),
            events: vec![step],
        })?;
        self.last_reply = Some(now);
        Violation::unless(request.fits(reply), ONE_REPLY, [request.step, step], || {
            format!("{request} got \"{reply:.160}\", which is the reply to another request")
        })?;
        Ok(request)
    }

    /// Removes the oldest request that has no reply.
    pub(super) fn unanswered(&mut self) -> Option<Request> {
        self.pop("")
    }

    fn pop(&mut self, reply: &str) -> Option<Request> {
        // The node confirms `codes` at once, even before the replies to earlier requests.
        let is_confirmed = |request: &Request| reply == "codes" && request.line == "codes";
        if let Some(index) = self.waiting.iter().position(is_confirmed) {
            self.waiting.make_contiguous()[..=index].rotate_right(1);
        }
        loop {
            let mut request = self.waiting.pop_front()?;
            // `agent NAME`, which selects an agent, gets a reply only if it fails.
            let choice = request.line.strip_prefix("agent ");
            if choice.is_none_or(|name| reply.contains(&format!("{UNKNOWN_AGENT}{name:?}"))) {
                request.first_in_line = request.sent.max(self.last_reply.unwrap_or(request.sent));
                return Some(request);
            }
        }
    }
}
