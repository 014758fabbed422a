//! Agents (replicated state machines that exchange messages) that count their messages and timers,
//! so that a lost or repeated one shows.

use chatroom_agents::{Agent, AgentSpec, AgentType, Composition, Key, Turn, types};
use chatroom_machine::Duration;
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;

/// Counts each message `VERB KEY`. The agents `source` and `sink` both have this type. A `send` to
/// the source causes one timer `tick` there, one `take` at the sink, and later one answer `back` at
/// the source. Until then, a timer of the sink holds the sender's address. In the same way it causes
/// one `pass` at another key of the source itself, and the answer `passed`.
#[derive(Clone, Debug, Default, Hash)]
struct Tally(BTreeMap<String, u64>);

impl Agent for Tally {
    const MESSAGES: &'static [&'static str] = &["send NAME"];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        let words: Vec<_> = message.split(' ').collect();
        let [verb, key, rest @ ..] = &*words else {
            return turn.reply("error expected VERB KEY");
        };
        if let ("count", [counted]) = (*verb, rest) {
            return turn.reply(format!(
                "count {}",
                self.0.get(&format!("{counted} {key}")).unwrap_or(&0)
            ));
        }
        let count = self.0.entry(format!("{verb} {key}")).or_default();
        *count += 1;
        let delay = Duration::from_millis(*count % 7 * 100);
        match (*verb, rest) {
            ("send", []) => {
                turn.send("out", format!("take {key}"));
                turn.send("own", format!("pass x{key} {key}"));
                turn.wake(delay, format!("tick {key}"));
                turn.reply(format!("sent {count}"));
            }
            ("take", []) => turn.wake(delay, format!("answer {key} {} back", turn.sender())),
            ("pass", [from]) => turn.wake(delay, format!("answer {from} {} passed", turn.sender())),
            ("answer", [to, verb]) => {
                if let Ok(to) = to.parse() {
                    turn.answer(&to, format!("{verb} {key}"));
                }
            }
            _ => {}
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        for (name, count) in &self.0 {
            out.extend(format!("{name} {count}\n").bytes());
        }
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let counter = |line: &str| {
            let (name, count) = line.rsplit_once(' ')?;
            Some((name.to_owned(), count.parse().ok()?))
        };
        str::from_utf8(snapshot)
            .ok()?
            .lines()
            .map(counter)
            .collect::<Option<_>>()
            .map(Self)
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(
            message
                .split(|byte| *byte == b' ')
                .nth(1)
                .unwrap_or_default(),
        )
    }
}

/// Returns whether the last server has the only replica of the sink, in every layout.
pub(super) fn is_sink_on_one_server(variant: u64) -> bool {
    Choice::seed(variant).on("one server").chance(200)
}

/// Returns the configuration of the scenario's agents. `variant` decides which agents are sharded,
/// and `layout` their numbers of shards and voters.
pub(super) fn composition(variant: u64, hosts: u16, layout: u64) -> Composition {
    let spec = |(name, kind): (&str, &str)| {
        let choice = Choice::seed(variant).on(name);
        let mut spec = AgentSpec::new(name, kind);
        let placement = choice.at(layout);
        spec.shards = choice
            .on("is sharded")
            .chance(600)
            .then(|| placement.on("shards").between(1, 3) as u32);
        spec.voters = if hosts >= 3 && placement.on("voters").chance(750) {
            3
        } else {
            1
        };
        spec.by_chain = choice.on("is a chain").chance(150);
        if kind == "kv" && spec.shards.is_some() {
            spec.without.extend(["scan".to_owned()]);
        } else if name == "source" {
            spec.routes.insert("out".into(), ["sink".into()].into());
            spec.routes.insert("own".into(), [name.into()].into());
        } else if name == "sink" && is_sink_on_one_server(variant) {
            spec.voters = 1;
            spec.servers = [u32::from(hosts) - 1].into();
        }
        spec
    };
    Composition {
        types: [types(), vec![AgentType::of::<Tally>("tally")]].concat(),
        agents: [
            ("store", "kv"),
            ("locks", "locks"),
            ("source", "tally"),
            ("sink", "tally"),
        ]
        .map(spec)
        .into(),
        has_table: true,
        ..Composition::default()
    }
}
