//! The interface for a host that logs clients' requests unparsed and timestamps its log entries, as
//! agents do. A request is parsed once, when it is executed.
//!
//! An *alarm* is a timer that the store asks the host for, in order to end leases.

use super::apply::Outcome;
use super::query::Query;
use super::update::{self, Update};
use super::{Change, KeyValue, MAX_SIZE, unknown_command};
use crate::replica::escape::{next_word, split_word, to_text};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// How many leases one alarm ends. The rest wait for the next log entry, to keep pauses short.
const MAX_EXPIRIES: usize = 2_048;

/// What the host provides for applying a command. It must be the same on all replicas.
#[derive(Clone, Copy, Debug)]
pub struct Host {
    /// The position of the command in the log.
    pub index: u64,
    /// The command's time on the log's clock, or `None` if the host does not timestamp its entries.
    pub now: Option<Duration>,
    /// The maximum size of the store in bytes.
    pub quota: usize,
    /// How much of the quota the other stores that share it use.
    pub used_by_others: usize,
    /// The maximum length of a value in bytes.
    pub max_value: usize,
    /// Tells an operator how to get a larger quota.
    pub advice: &'static str,
}

impl Host {
    /// Describes a host that runs the store through the `StateMachine` trait. Such a host limits
    /// the length of commands rather than of values.
    pub(super) const fn of_state_machine(index: u64) -> Self {
        Self {
            index,
            now: None,
            quota: MAX_SIZE,
            used_by_others: 0,
            max_value: usize::MAX,
            advice: "move it into a kv agent with `chatroom backup`, then `chatroom restore --agent NAME`",
        }
    }
}

impl KeyValue {
    /// Returns whether a request names a query, whatever its arguments are.
    #[must_use]
    pub fn is_query(request: &[u8]) -> bool {
        let name = split_word(request).map_or(request, |(name, _)| name);
        matches!(name, b"get" | b"stat" | b"scan" | b"watch" | b"wait")
    }

    /// Returns the only key that a request reads or writes, or `None` if it may concern several. An
    /// invalid request has the empty key, since any shard can report the mistake.
    #[must_use]
    pub fn only_key(request: &[u8]) -> Option<Cow<'_, [u8]>> {
        let (name, mut rest) = split_word(request).unwrap_or((request, b""));
        match name {
            b"put" | b"cas" | b"cad" => Some(next_word(&mut rest).unwrap_or_default()),
            b"get" | b"stat" | b"delete" => Some(super::last_key(rest).unwrap_or_default()),
            b"scan" | b"watch" | b"wait" => None,
            _ => match Update::parse(&update::words_of(request).unwrap_or_default()) {
                Ok(Update::Transaction(all)) => all.only_key().map(|key| key.to_vec().into()),
                Ok(_) => None,
                Err(_) => Some(Cow::default()),
            },
        }
    }

    /// Answers a [query](Self::is_query) with a line or the body of a frame.
    #[must_use]
    pub fn query(&self, request: &[u8], is_framed: bool) -> Vec<u8> {
        let answer = |query: Query<'_>| {
            if is_framed {
                self.answer(&query)
            } else {
                self.answer::<String>(&query).into_bytes()
            }
        };
        Query::parse_lookup(request)
            .map(answer)
            .or_else(|| Query::parse(&to_text(request)).map(answer))
            .unwrap_or_else(|| format!("error {}", unknown_command(request)).into_bytes())
    }

    /// Executes a request other than a query under the latest rules, and returns the reply.
    pub fn execute(&mut self, host: &Host, request: &[u8]) -> Cow<'static, str> {
        self.adopt_v1();
        let outcome = self.parse_and_apply(host, request);
        self.finish(host, outcome)
    }

    fn parse_and_apply(&mut self, host: &Host, request: &[u8]) -> Outcome {
        if let Some(change) = Change::parse(request) {
            return self.change(host, change);
        }
        let words = update::words_of(request).ok_or_else(|| unknown_command(request))?;
        self.update(host, Update::parse_request(request, &words)?)
    }

    /// Returns after how long the host must call [`handle_alarm`](Self::handle_alarm), unless an
    /// earlier call is scheduled. So the host needs a few timers, however many leases there are.
    pub fn next_alarm(&mut self, now: Duration) -> Option<Duration> {
        let (deadline, _) = self.leases.first_deadline()?;
        let alarms = &mut self.leases.alarms;
        alarms.last().is_none_or(|next| deadline < *next).then(|| {
            alarms.push(deadline);
            Duration::from_micros(deadline.saturating_sub(now.as_micros()))
        })
    }

    /// Ends the leases whose deadlines have passed.
    pub fn handle_alarm(&mut self, host: &Host) {
        self.leases.alarms.pop();
        let now = host.now.map_or(0, Duration::as_micros);
        for _ in 0..MAX_EXPIRIES {
            let Some((_, id)) = self
                .leases
                .first_deadline()
                .filter(|(deadline, _)| *deadline <= now)
            else {
                return;
            };
            self.revoke_lease(id);
            self.history.close(self.rules, self.spare(host));
        }
    }

    /// Applies a command from the log of a `StateMachine`, such as a timer's. Returns `None` if it
    /// is invalid.
    pub fn apply_command(&mut self, host: &Host, command: &[u8]) -> Option<Cow<'static, str>> {
        let outcome = match Change::parse(command) {
            Some(change) => self.change(host, change),
            None => self.update(host, Update::parse(&update::decode(command)?).ok()?),
        };
        Some(self.finish(host, outcome))
    }

    fn finish(&mut self, host: &Host, outcome: Outcome) -> Cow<'static, str> {
        self.history.close(self.rules, self.spare(host));
        outcome.unwrap_or_else(|reason| format!("error {reason}").into())
    }
}
