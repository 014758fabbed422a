//! Measures agents without sockets or a disk: the latency of a message between two agents of one
//! server, and the checker's throughput.

use chatroom_agents::{
    Agent, AgentSpec, AgentType, Agents, AgentsEvent, Composition, Reference, Turn, types,
};
use chatroom_core::{Config, MASTERS, Node, NodeEvent};
use chatroom_machine::{Action, Conn, Incoming, Instant, Machine, gather};
use std::error::Error;
use std::time;

type Res<T> = Result<T, Box<dyn Error>>;

const MESSAGES: u32 = 1_000_000;
/// How many requests the client sends at once in the checker's benchmark.
const BURST: u32 = 1_000;

/// Forwards each message to the other player, until it has handled half of `MESSAGES`.
#[derive(Clone, Debug, Default, Hash)]
struct Player(u32);

impl Agent for Player {
    const MESSAGES: &'static [&'static str] = &["ball"];
    const ROUTES: &'static [&'static str] = &["other"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        self.0 += 1;
        if message == b"count" {
            turn.reply(self.0.to_string());
        } else if self.0 <= MESSAGES / 2 {
            turn.send("other", message);
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(self.0.to_le_bytes());
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(u32::from_le_bytes(snapshot.try_into().ok()?)))
    }
}

/// A grid of one server that stores nothing, with one client.
struct Server {
    node: Node<Agents>,
    client: Conn,
    events: Vec<AgentsEvent>,
}

impl Server {
    fn start(composition: Composition, observe: bool) -> Res<Self> {
        let mut config = Config::new(0, 1);
        (config.ephemeral, config.incarnation) = (true, 1);
        (config.protocol, config.observe) = (composition, observe);
        let mut node = Node::new(config)?;
        node.handle_start(Instant::ZERO);
        let client = node.handle_accepted(Instant::ZERO, MASTERS, Incoming::default());
        let client = client.map_err(|_| "the client is refused")?;
        let events = Vec::new();
        Ok(Self {
            node,
            client,
            events,
        })
    }

    /// Sends lines, and returns the answers once nothing is left to do.
    fn ask(&mut self, lines: &str) -> Res<String> {
        let (node, now, mut answers) = (&mut self.node, Instant::ZERO, Vec::new());
        node.handle_bytes(now, self.client, lines.as_bytes())?;
        loop {
            while let Some(action) = node.poll() {
                if let Action::Send(conn) = action {
                    let sent = gather(node, conn, usize::MAX).into_owned();
                    node.handle_sent(now, conn, sent.len())?;
                    answers.extend(sent);
                } else if let Action::Event(NodeEvent::Protocol(event)) = action {
                    self.events.push(event);
                }
            }
            if node.poll_timeout().is_none_or(|timeout| timeout.at > now) {
                return Ok(String::from_utf8(answers)?);
            }
            node.handle_timeout(now);
        }
    }
}

/// Returns the mean time per message in µs, with one in flight at a time.
fn message() -> Res<f64> {
    let player = |name: &str, other: &str| AgentSpec {
        routes: [("other".into(), vec![other.into()])].into(),
        ..AgentSpec::new(name, "player")
    };
    let composition = Composition {
        types: vec![AgentType::of::<Player>("player")],
        agents: vec![player("ping", "pong"), player("pong", "ping")],
        ..Composition::default()
    };
    let mut server = Server::start(composition, false)?;
    let begin = time::Instant::now();
    server.ask("ball\n")?;
    let took = begin.elapsed();
    match server.ask("count\n")?.trim().parse::<u32>()? {
        count if count == MESSAGES / 2 + 2 => Ok(took.as_secs_f64() * 1e6 / f64::from(MESSAGES)),
        count => Err(format!("an agent has handled {count} messages").into()),
    }
}

/// Returns how many operations on a store the checker verifies per second.
fn judge() -> Res<f64> {
    let composition = Composition {
        types: types(),
        agents: vec![AgentSpec::new("store", "kv")],
        ..Composition::default()
    };
    let mut reference = Reference::new(&composition, 1, true).map_err(|error| error.to_string())?;
    let mut server = Server::start(composition, true)?;
    let line = |at: u32| match at % 2 {
        0 => format!("put key{} {at}\n", at / 2 % 100),
        _ => format!("get key{}\n", at / 2 % 100),
    };
    let (mut took, mut answers) = (time::Duration::ZERO, 0);
    for first in (0..MESSAGES).step_by(BURST as usize) {
        server.ask(&(first..first + BURST).map(line).collect::<String>())?;
        let begin = time::Instant::now();
        for event in &server.events {
            let answer = reference.observe(0, 0, event).map_err(|error| error.text)?;
            answers += u32::from(answer.is_some());
        }
        took += begin.elapsed();
        server.events.clear();
    }
    match answers {
        MESSAGES => Ok(f64::from(MESSAGES) / took.as_secs_f64()),
        _ => Err(format!("the judge has seen {answers} answers").into()),
    }
}

fn main() -> Res<()> {
    println!(
        "a message between agents of one server: {:.2} µs",
        message()?
    );
    println!("the judge: {:.0} operations a second", judge()?);
    Ok(())
}
