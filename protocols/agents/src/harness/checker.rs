//! Checks the rules for agents, with messages made from an agent's examples.

use super::Alone;
use crate::agent::{Agent, Key};
use crate::agent_type::PANICKED;
use crate::examples::fill;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use core::hash::{Hash, Hasher};

/// An agent that refuses every message fails the check only if it got at least this many messages
/// per example. With fewer, the refusals could be chance.
const MIN_TRIES: u64 = 10;
/// The size of a snapshot's parts in bytes: so small that most states have several.
const PART: usize = 16;

/// Sends an agent `messages` random messages, generated from its [examples](Agent::MESSAGES), and
/// checks these properties:
///
/// - The same messages and timers always have the same effects, and its snapshots contain
///   everything.
/// - A reply depends only on the state of the message's [`key`](Agent::key), and a message has no
///   effect if [`changes`](Agent::changes) returns `false` for it. Neither function panics on a
///   truncated message.
/// - It sends only by its [routes](Agent::ROUTES), reads only its [attributes](Agent::ATTRIBUTES),
///   and gives a request at most one reply.
/// - It does not refuse every message with an `error`, which would leave nothing to check.
///
/// Finally, every message that the agent has sent is answered with an error, as when its receiver
/// panics. Other answers need [`Alone::tell`], or a simulation of the whole grid.
///
/// # Panics
/// If any of that does not hold, the agent panics, or it has no examples.
pub fn check<A: Agent>(messages: u64) {
    let examples = A::MESSAGES.len() as u64;
    assert!(examples > 0, "its MESSAGES are empty: expected examples");
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut choose = |limit: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 11) % limit
    };
    let mut checker = Checker::<A> {
        original: Alone {
            checks_attributes: true,
            ..Alone::default()
        },
        restored: Alone::default(),
        shards: Some(BTreeMap::new()),
        has_accepted: false,
    };
    let mut message = String::new();
    let mut reply = String::new();
    for number in 0..messages {
        message = fill(A::MESSAGES[choose(examples) as usize], &mut choose, &reply);
        if choose(10) == 0 {
            checker.wait(Duration::from_millis(choose(1_000)));
        }
        if choose(20) == 0 {
            checker.restore();
        }
        reply = checker.ask(number, &message).pop().unwrap_or(reply);
        // Servers call both on whatever a client sends.
        let truncated = &message.as_bytes()[..choose(message.len() as u64 + 1) as usize];
        let _ = (A::key(truncated), A::changes(truncated));
    }
    assert!(
        checker.has_accepted || messages < MIN_TRIES * examples,
        "it refused all {messages} messages made from its MESSAGES, so nothing was checked: \
         {message:?} was answered with {reply:?}"
    );
    for (route, _) in checker.original.sent.clone() {
        if choose(20) == 0 {
            checker.restore();
        }
        let answers = checker.original.tell(&route, PANICKED);
        let step = format!("the answer {PANICKED:?} at port {route:?}");
        checker.repeat(&step, &answers, |agent| agent.tell(&route, PANICKED));
    }
}

/// Copies of one agent that must behave alike.
struct Checker<A> {
    original: Alone<A>,
    /// Gets the same input, but is restored from its snapshot now and then.
    restored: Alone<A>,
    /// For each key, a copy that gets only that key's messages, and its own timers. `None` once a
    /// message for all keys has changed the state or set a timer.
    shards: Option<BTreeMap<Vec<u8>, Alone<A>>>,
    /// Whether any message has had an effect, or anything but an error as its reply.
    has_accepted: bool,
}

impl<A: Agent> Checker<A> {
    fn ask(&mut self, number: u64, message: &str) -> Vec<String> {
        let step = format!("message {number}, {message:?},");
        let effects = |copy: &Alone<A>| (checksum(&copy.agent), copy.timers.len());
        let before = effects(&self.original);
        let sent = self.original.sent.len();
        let index = self.original.index;
        let answers = self.original.ask(message);
        let has_changed = effects(&self.original) != before;
        let has_effect = has_changed || self.original.sent.len() > sent;
        assert!(
            A::changes(message.as_bytes()) || !has_effect,
            "{step} has an effect, which `changes` denies"
        );
        self.has_accepted |= has_effect || !answers.last().is_some_and(|reply| is_error(reply));
        self.repeat(&step, &answers, |agent| agent.ask(message));
        match (A::key(message.as_bytes()), &mut self.shards) {
            (Key::One(key), Some(shards)) => {
                let shard = shards.entry(key.to_vec()).or_default();
                shard.index = index;
                shard.now = self.original.now;
                assert_eq!(
                    answers,
                    shard.ask(message),
                    "{step} depends on more than its key {:?}",
                    String::from_utf8_lossy(key)
                );
            }
            (Key::All, _) if has_changed => self.shards = None,
            _ => {}
        }
        answers
    }

    fn wait(&mut self, time: Duration) {
        // An agent may keep the index of a timer's turn, so its shard must see the same one.
        let mut indices = BTreeMap::new();
        let answers = self.original.wait_with(time, |timer, index| {
            indices.insert(timer, index);
            index
        });
        self.repeat(&format!("a wait of {time}"), &answers, |agent| {
            agent.wait(time)
        });
        for shard in self.shards.iter_mut().flat_map(BTreeMap::values_mut) {
            shard.wait_with(time, |timer, index| *indices.get(&timer).unwrap_or(&index));
        }
    }

    /// Repeats on the restored copy a step that gave these answers on the original.
    fn repeat(
        &mut self,
        step: &str,
        answers: &[String],
        run: impl FnOnce(&mut Alone<A>) -> Vec<String>,
    ) {
        const CAUSE: &str = "its snapshot is incomplete, or it is not deterministic";
        let original = &self.original;
        let restored = &mut self.restored;
        let compared = restored.sent.len();
        assert_eq!(
            answers,
            run(restored),
            "{step} had other answers after its state was restored: {CAUSE}"
        );
        assert_eq!(
            original.sent[compared..],
            restored.sent[compared..],
            "{step} sent other messages after its state was restored: {CAUSE}"
        );
        assert!(
            original.timers == restored.timers,
            "{step} set other timers after its state was restored: {CAUSE}"
        );
        assert!(
            checksum(&original.agent) == checksum(&restored.agent),
            "{step} had another effect after the state was restored: {CAUSE}"
        );
    }

    fn restore(&mut self) {
        let agent = &mut self.restored.agent;
        let mut snapshot = Vec::new();
        agent.snapshot(&mut snapshot);
        let mut parts = Vec::new();
        let mut from = Vec::new();
        while !agent.snapshot_part(&mut from, PART, &mut parts) {}
        assert_eq!(
            parts, snapshot,
            "the parts of its snapshot differ from the whole"
        );
        let shown = snapshot.escape_ascii();
        *agent = A::restore(&snapshot).unwrap_or_else(|| panic!("it can't restore \"{shown}\""));
        let mut from_parts = A::default();
        let mut offset = None;
        while offset != Some(snapshot.len()) {
            let next = from_parts.restore_part(&snapshot, offset.unwrap_or(0), PART);
            assert!(next > offset, "it can't restore \"{shown}\" in parts");
            offset = next;
        }
        assert!(
            checksum(&from_parts) == checksum(agent),
            "restored in parts, it has another state"
        );
    }
}

/// Recognises `error …`, and its usual forms in JSON: `{"error":…}` and `{"Err":…}`.
fn is_error(reply: &str) -> bool {
    let mut words = reply
        .split(|character: char| !character.is_alphanumeric())
        .filter(|word| !word.is_empty());
    let first = words.next().unwrap_or_default().to_ascii_lowercase();
    matches!(&*first, "error" | "err") && !matches!(words.next(), Some("null" | "false"))
}

/// Returns a checksum of everything in a state.
fn checksum(agent: &impl Hash) -> u64 {
    struct FnvHasher(u64);
    impl Hasher for FnvHasher {
        fn finish(&self) -> u64 {
            self.0
        }
        fn write(&mut self, bytes: &[u8]) {
            for byte in bytes {
                self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
        }
    }
    let mut hasher = FnvHasher(0xcbf2_9ce4_8422_2325);
    agent.hash(&mut hasher);
    hasher.finish()
}
