//! Tests of single agents, without a network.

mod checker;
#[cfg(test)]
mod tests;

pub use checker::check;

use crate::agent::{Address, Agent, BucketAddress, Origin, Output, Turn, echo};
use crate::log_rules::LogRules;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;

const OWN_ADDRESS: BucketAddress = BucketAddress {
    agent: 0,
    bucket: 0,
};

/// Runs a single agent in a unit test, without servers, on a clock that the test advances.
///
/// ```
/// use chatroom_agents::{Locks, harness::Alone};
/// use chatroom_machine::Duration;
///
/// let mut locks = Alone::<Locks>::default();
/// assert_eq!(locks.ask("lock door 1000"), ["token 0"]);
/// assert_eq!(locks.ask("lock door 1000"), ["held"]);
/// locks.wait(Duration::from_millis(1000));
/// assert_eq!(locks.ask("lock door 1000"), ["token 2"]);
/// ```
///
/// # Panics
/// Its methods panic on output that servers would not deliver: a message by a route that is not
/// among the agent's [`ROUTES`](Agent::ROUTES), or a further answer to a client's request after it
/// was answered.
#[derive(Clone, Debug, Default)]
pub struct Alone<A> {
    /// The agent.
    pub agent: A,
    /// The attributes that the agent can read, which the grid's file would set on a server.
    pub attributes: BTreeMap<Arc<str>, Arc<str>>,
    /// The messages that the agent has sent to other agents, as (route, payload).
    pub sent: Vec<(String, Vec<u8>)>,
    index: u64,
    now: Duration,
    timers: BTreeMap<TimerId, Vec<u8>>,
    /// The numbers of the client requests that have been answered.
    answered: BTreeSet<u64>,
    /// Whether to panic if the agent reads an attribute that it has not declared.
    checks_attributes: bool,
    /// How many more buckets its shard is said to have.
    pub(crate) other_buckets: usize,
    /// The replies to the messages that [`loop_back`](Self::loop_back) has delivered, with their ports.
    #[cfg(test)]
    own_replies: Vec<(String, Vec<u8>)>,
}

/// Identifies a timer. Timers fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TimerId {
    due: Duration,
    /// The index of the turn (the handling of one message) that set it.
    set_by: u64,
    /// How many timers that turn had already set for the same time.
    rank: u32,
}

impl<A: Agent> Alone<A> {
    /// Sends a message as a client, and returns the answers.
    pub fn ask(&mut self, message: &str) -> Vec<String> {
        let client = Address::new(Origin::Client {
            server: 0,
            incarnation: 1,
            request: self.index,
        });
        self.handle("", client, message.as_bytes())
    }

    /// Sends a message as another agent whose route leads to `port`, the label by which this agent
    /// tells its inputs apart, and returns the answers.
    pub fn tell(&mut self, port: &str, message: &str) -> Vec<String> {
        let address = BucketAddress {
            agent: 1,
            bucket: 0,
        };
        let sender = Address::new(Origin::Agent(address, "".into()));
        self.handle(port, sender, message.as_bytes())
    }

    /// Advances the clock by `time`, and fires the timers that become due. Returns the replies that
    /// the agent sends while it handles them.
    pub fn wait(&mut self, time: Duration) -> Vec<String> {
        self.wait_with(time, |_, index| index)
    }

    /// Advances the clock like [`wait`](Self::wait). `index_for` may override the
    /// [index](Turn::index) that each timer's turn sees.
    fn wait_with(
        &mut self,
        time: Duration,
        mut index_for: impl FnMut(TimerId, u64) -> u64,
    ) -> Vec<String> {
        let end = self.now + time;
        let mut answers = Vec::new();
        while let Some(entry) = self
            .timers
            .first_entry()
            .filter(|entry| entry.key().due <= end)
        {
            let (timer, message) = entry.remove_entry();
            self.now = timer.due;
            self.index = index_for(timer, self.index);
            answers.extend(self.handle(Turn::TIMER, Address::new(Origin::Timer), &message));
        }
        self.now = end;
        answers
    }

    /// Delivers the agent's messages to itself, as if all its routes led there, and then the replies.
    #[cfg(test)]
    pub(crate) fn loop_back(&mut self) {
        let sender = |port: &str| Address::new(Origin::Agent(OWN_ADDRESS, port.into()));
        for (route, message) in core::mem::take(&mut self.sent) {
            self.handle("", sender(&route), &message);
        }
        for (port, reply) in core::mem::take(&mut self.own_replies) {
            self.handle(&port, sender(""), &reply);
        }
    }

    fn handle(&mut self, port: &str, sender: Address, message: &[u8]) -> Vec<String> {
        let index = self.index;
        let mut outputs = Vec::new();
        let mut turn = Turn {
            rules: LogRules::LATEST,
            address: OWN_ADDRESS,
            epoch: 1,
            index,
            now: self.now,
            used_by_others: 0,
            buckets: 1 + self.other_buckets,
            port,
            sender: &sender,
            attributes: &self.attributes,
            routes: &BTreeMap::new(),
            outputs: &mut outputs,
            declared: self.checks_attributes.then_some(A::ATTRIBUTES),
            warning: None,
        };
        self.agent.handle(&mut turn, message);
        self.index += 1;
        let mut answers = Vec::new();
        for output in outputs {
            match output {
                Output::Answer(Address(Origin::Timer, _), _) => {}
                #[cfg(test)]
                Output::Answer(Address(Origin::Agent(OWN_ADDRESS, port), _), text) => {
                    self.own_replies.push((port.into(), text));
                }
                Output::Answer(to, text) => {
                    // Servers join the answers that a request gets in its own turn.
                    if let Origin::Client { request, .. } = to.0 {
                        assert!(
                            self.answered.insert(request) || to == sender,
                            "while handling {}, it answers request {request} again, with {}: a client \
                             gets one reply per request, so servers would not deliver this",
                            echo(message),
                            echo(&text)
                        );
                    }
                    answers.push(String::from_utf8_lossy(&text).into_owned());
                }
                Output::Send(route, message) => {
                    assert!(
                        A::ROUTES.contains(&&*route) || A::ROUTES.contains(&"*"),
                        "it sends by the route {route:?}, which is not among its ROUTES {:?}",
                        A::ROUTES
                    );
                    self.sent.push((route, message));
                }
                Output::Wake(after, message) => {
                    // As on servers, time passes between a turn and its timers, so every wait ends.
                    let due = self.now + after.max(Duration::from_micros(1));
                    let mut timer = TimerId {
                        due,
                        set_by: index,
                        rank: 0,
                    };
                    while self.timers.contains_key(&timer) {
                        timer.rank += 1;
                    }
                    self.timers.insert(timer, message);
                }
            }
        }
        answers
    }
}
