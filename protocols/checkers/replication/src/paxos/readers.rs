//! Checks that clients of the totally ordered chat read their own writes, and that watchers receive
//! messages in log order.

use super::checker::{ORDER, pieces};
use chatroom_paxos::reasons::Unanswered;
use chatroom_paxos::{OrderedChat, StateMachine};
use chatroom_sim::names::Client;
use chatroom_sim::observer::Violation;
use std::collections::{BTreeMap, VecDeque};

/// Property: a client that requests the log sees all messages that it sent before, except those
/// that failed with an error.
pub const OWN: &str = "own";

/// One connection of a client.
#[derive(Clone, Debug, Default)]
struct Reader {
    /// The messages that the client has sent.
    sent: Vec<String>,
    /// For each unanswered request for the log: the number of messages sent before it.
    requests: VecDeque<usize>,
    /// The number of messages that failed with an error.
    errors: usize,
    /// The possible log positions of the last message delivered to this watcher. There can be
    /// several, since equal messages of one server can't be told apart.
    told: Option<Vec<usize>>,
    /// For each sender, the number of messages reported as missed since the last delivery.
    missed: BTreeMap<u32, usize>,
}

/// The clients that are connected.
#[derive(Clone, Debug, Default)]
pub(super) struct Readers(BTreeMap<Client, Reader>);

impl Readers {
    pub(super) fn connect(&mut self, client: Client) {
        self.0.insert(client, Reader::default());
    }

    /// Handles the announcement of messages that a client missed, because its server installed a
    /// snapshot.
    pub(super) fn missed(&mut self, client: Client, sender: u32, count: usize) {
        let reader = self.0.entry(client).or_default();
        *reader.missed.entry(sender).or_default() += count;
    }

    pub(super) fn sent(&mut self, client: Client, text: &str) {
        let reader = self.0.entry(client).or_default();
        reader.sent.push(text.to_owned());
    }

    pub(super) fn requested(&mut self, client: Client) {
        let reader = self.0.entry(client).or_default();
        reader.requests.push_back(reader.sent.len());
    }

    /// Handles an error.
    pub(super) fn failed(&mut self, client: Client, line: &str) {
        let reader = self.0.entry(client).or_default();
        let why = Unanswered::of_reply(line);
        if why == Some(Unanswered::Query) {
            reader.requests.pop_front();
        } else if why.is_some() || line.strip_prefix("error ") == Some(OrderedChat::FULL) {
            reader.errors += 1;
        }
    }

    /// Handles a reply that shows the log, and returns the client's messages in it.
    pub(super) fn shown(
        &mut self,
        step: u64,
        client: Client,
        log: &[&str],
    ) -> Result<Vec<String>, Violation> {
        let reader = self.0.entry(client).or_default();
        let count = reader.requests.pop_front().unwrap_or(0);
        let (shown, missing): (Vec<_>, Vec<_>) = reader.sent[..count]
            .iter()
            .cloned()
            .partition(|text| pieces(text).all(|piece| log.contains(&piece)));
        Violation::unless(missing.len() <= reader.errors, OWN, [step], || {
            format!(
                "client {client} was not shown {missing:?}, which it had sent, and got {} errors",
                reader.errors
            )
        })?;
        Ok(shown)
    }

    /// Checks that a message delivered to a watching client is the next one due. `log` has all
    /// messages in order, each with its sender.
    pub(super) fn told(
        &mut self,
        step: u64,
        client: Client,
        sender: u32,
        text: &str,
        log: &[(u32, String)],
    ) -> Result<(), Violation> {
        let reader = self.0.entry(client).or_default();
        let missed = std::mem::take(&mut reader.missed);
        let next = |last: &usize| {
            let begin = last + 1;
            let end = last + 1 + missed.values().sum::<usize>();
            let mut between = BTreeMap::new();
            for (server, _) in log.get(begin..end)? {
                *between.entry(*server).or_default() += 1;
            }
            (between == missed).then_some(end)
        };
        let positions = match &reader.told {
            Some(last) => last.iter().filter_map(next).collect(),
            None => (0..log.len()).collect::<Vec<_>>(),
        };
        let fits = |at: &usize| {
            log.get(*at)
                .is_some_and(|(server, logged)| *server == sender && logged == text)
        };
        let fitting: Vec<_> = positions.into_iter().filter(fits).collect();
        Violation::unless(!fitting.is_empty(), ORDER, [step], || {
            let after = reader.told.as_deref().and_then(<[_]>::first);
            format!(
                "client {client} was told of {text:?} of server {sender}, which does not follow \
                 the text at position {after:?} of the log, with {missed:?} missed in between"
            )
        })?;
        reader.told = Some(fitting);
        Ok(())
    }
}
