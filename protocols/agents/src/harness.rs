//! Tests of single agents, without a network.

use crate::agent::{Address, Agent, Key, Origin, Output, Place, Turn};
use crate::examples::fill;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use core::hash::{Hash, Hasher};

/// One agent by itself, with a clock that the test moves.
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
#[derive(Clone, Debug, Default)]
pub struct Alone<A> {
    /// The agent.
    pub agent: A,
    /// The attributes in the grid's file.
    pub attributes: BTreeMap<Arc<str>, Arc<str>>,
    /// What it has sent by routes, each after the route.
    pub sent: Vec<(String, Vec<u8>)>,
    index: u64,
    now: Duration,
    timers: BTreeMap<(Duration, u64), Vec<u8>>,
}

impl<A: Agent> Alone<A> {
    /// Sends a message as a client, and returns the answers.
    pub fn ask(&mut self, message: &str) -> Vec<String> {
        let client = Address(Origin::Client {
            server: 0,
            incarnation: 1,
            request: self.index,
        });
        self.handle("", client, message.as_bytes())
    }

    /// Sends a message as another agent whose route leads to this port, and returns the answers.
    pub fn tell(&mut self, port: &str, message: &str) -> Vec<String> {
        let place = Place {
            agent: 1,
            bucket: 0,
        };
        let sender = Address(Origin::Agent(place, "".into()));
        self.handle(port, sender, message.as_bytes())
    }

    /// Moves the clock, and delivers the agent's timers that become due. Returns the answers to earlier
    /// messages that it sends then.
    pub fn wait(&mut self, time: Duration) -> Vec<String> {
        let end = self.now + time;
        let mut answers = Vec::new();
        while let Some(timer) = self.timers.first_entry().filter(|it| it.key().0 <= end) {
            let ((at, _), message) = timer.remove_entry();
            self.now = at;
            answers.extend(self.handle(Turn::TIMER, Address(Origin::Timer), &message));
        }
        self.now = end;
        answers
    }

    fn handle(&mut self, port: &str, sender: Address, message: &[u8]) -> Vec<String> {
        let mut outputs = Vec::new();
        let mut turn = Turn {
            index: self.index,
            now: self.now,
            port,
            sender: &sender,
            attributes: &self.attributes,
            outputs: &mut outputs,
            is_heard: true,
        };
        self.agent.handle(&mut turn, message);
        self.index += 1;
        let mut answers = Vec::new();
        for output in outputs {
            match output {
                Output::Answer(_, text) => {
                    answers.push(String::from_utf8_lossy(&text).into_owned());
                }
                Output::Send(route, message) => {
                    assert!(
                        A::ROUTES.contains(&&*route) || A::ROUTES.contains(&"*"),
                        "it sends by the route {route:?}, which is not among its ROUTES"
                    );
                    self.sent.push((route, message));
                }
                Output::Wake(after, message) => {
                    let at = (self.now + after, self.index);
                    self.timers.insert(at, message);
                }
            }
        }
        answers
    }
}

/// Checks an agent with so many messages made from its [examples](Agent::MESSAGES): the same messages
/// always have the same effects, its snapshots contain everything, its [`key`](Agent::key) tells what a
/// message concerns, and only messages that [change](Agent::changes) something do.
///
/// # Panics
/// If any of that does not hold, or it has no examples.
pub fn check<A: Agent>(messages: u64) {
    assert!(
        !A::MESSAGES.is_empty(),
        "its MESSAGES are empty: expected examples"
    );
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut choose = |limit: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 11) % limit
    };
    // Until a message for all keys changes something.
    let mut is_split = true;
    let (mut one, mut other) = (Alone::<A>::default(), Alone::<A>::default());
    let mut parts = BTreeMap::<Vec<u8>, Alone<A>>::new();
    let mut reply = String::new();
    for number in 0..messages {
        let example = A::MESSAGES[choose(A::MESSAGES.len() as u64) as usize];
        let message = fill(example, &mut choose, &reply);
        if choose(10) == 0 {
            let time = Duration::from_millis(choose(1_000));
            let answers = one.wait(time);
            assert_eq!(answers, other.wait(time), "after {time:?}");
        }
        if choose(20) == 0 {
            let mut snapshot = Vec::new();
            other.agent.snapshot(&mut snapshot);
            let (mut parts, mut from) = (Vec::new(), Vec::new());
            while !other.agent.snapshot_part(&mut from, 16, &mut parts) {}
            assert_eq!(
                parts, snapshot,
                "the parts of its snapshot differ from the whole"
            );
            let restored = A::restore(&snapshot);
            other.agent = restored.unwrap_or_else(|| panic!("it can't restore {snapshot:?}"));
            let (mut agent, mut at) = (A::default(), None);
            while at != Some(snapshot.len()) {
                let next = agent.restore_part(&snapshot, at.unwrap_or(0), 16);
                assert!(next > at, "it can't restore {snapshot:?} in parts");
                at = next;
            }
            assert_eq!(
                sum(&agent),
                sum(&other.agent),
                "restored in parts, it has another state"
            );
        }
        let before = sum(&one.agent);
        let sent = (one.sent.len(), one.timers.len());
        let answers = one.ask(&message);
        assert!(
            A::changes(message.as_bytes())
                || sum(&one.agent) == before && sent == (one.sent.len(), one.timers.len()),
            "message {number}, {message:?}, has an effect, which `changes` denies"
        );
        let key = A::key(message.as_bytes());
        is_split &= key != Key::All || sum(&one.agent) == before;
        let again = other.ask(&message);
        assert_eq!(
            answers, again,
            "message {number}, {message:?}, had other answers after its state was restored"
        );
        assert_eq!(one.sent, other.sent, "message {number}, {message:?}");
        assert_eq!(
            sum(&one.agent),
            sum(&other.agent),
            "message {number}, {message:?}, had another effect after the state was restored"
        );
        if is_split && let Key::One(key) = key {
            let part = parts.entry(key.to_vec()).or_default();
            part.index = one.index - 1;
            part.now = one.now;
            assert_eq!(
                answers,
                part.ask(&message),
                "message {number}, {message:?}, depends on more than its key {:?}",
                String::from_utf8_lossy(key)
            );
        }
        if let Some(answer) = answers.into_iter().next_back() {
            reply = answer;
        }
    }
}

/// Returns a sum of everything in a state.
fn sum(agent: &impl Hash) -> u64 {
    struct Sum(u64);
    impl Hasher for Sum {
        fn finish(&self) -> u64 {
            self.0
        }
        fn write(&mut self, bytes: &[u8]) {
            for byte in bytes {
                self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
        }
    }
    let mut sum = Sum(0xcbf2_9ce4_8422_2325);
    agent.hash(&mut sum);
    sum.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Locks;
    use std::format;
    use std::string::ToString;

    /// An agent with one of several faults.
    #[derive(Clone, Debug, Default, Hash)]
    struct Faulty<const FAULT: u8>(BTreeMap<String, u64>, u64);

    impl<const FAULT: u8> Agent for Faulty<FAULT> {
        const MESSAGES: &'static [&'static str] = &["add NAME 1..9"];

        fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
            let text = String::from_utf8_lossy(message);
            let mut words = text.split(' ').skip(1);
            let name = words.next().unwrap_or_default().to_string();
            self.1 += 1;
            let sum = self.0.entry(name).or_default();
            *sum += words.next().and_then(|it| it.parse().ok()).unwrap_or(0);
            match FAULT {
                2 => turn.reply(format!("{sum} of {}", self.1)),
                4 => turn.reply(format!("{:p}", &raw const self.1)),
                _ => turn.reply(format!("{sum}")),
            }
        }

        fn snapshot(&self, out: &mut Vec<u8>) {
            for (name, sum) in self.0.iter().skip(usize::from(FAULT == 1)) {
                out.extend(format!("{name} {sum} ").bytes());
            }
            out.extend(self.1.to_string().bytes());
        }

        fn restore(snapshot: &[u8]) -> Option<Self> {
            let text = std::str::from_utf8(snapshot).ok()?;
            let words: Vec<_> = text.split(' ').collect();
            let (last, pairs) = words.split_last()?;
            let pairs = pairs.chunks_exact(2);
            let pairs = pairs.map(|it| Some((it[0].into(), it[1].parse().ok()?)));
            Some(Self(pairs.collect::<Option<_>>()?, last.parse().ok()?))
        }

        fn key(message: &[u8]) -> Key<'_> {
            Key::One(message.split(|it| *it == b' ').nth(1).unwrap_or_default())
        }

        fn changes(_: &[u8]) -> bool {
            FAULT != 3
        }
    }

    #[test]
    fn right_agents_pass() {
        check::<Locks>(2_000);
        check::<Faulty<0>>(2_000);
    }

    #[test]
    #[should_panic(expected = "had another effect after the state was restored")]
    fn incomplete_snapshot_is_found() {
        check::<Faulty<1>>(2_000);
    }

    #[test]
    #[should_panic(expected = "had other answers")]
    fn answer_that_depends_on_the_process_is_found() {
        check::<Faulty<4>>(1);
    }

    #[test]
    #[should_panic(expected = "has an effect, which `changes` denies")]
    fn denied_change_is_found() {
        check::<Faulty<3>>(2_000);
    }

    #[test]
    #[should_panic(expected = "depends on more than its key")]
    fn wrong_key_is_found() {
        check::<Faulty<2>>(2_000);
    }
}
