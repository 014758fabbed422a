//! Chats that differ from ours and keep its guarantees fail only the optional checks.

use chatroom_chat::{Chat, ChatEvent, Config, Options};
use chatroom_chat_world::chat::ChatServers;
use chatroom_chat_world::chat::judge::{ARRIVAL_TIME, WIRE_FORMAT};
use chatroom_core::{
    CloseReason, Context, Limits, Node, Protocol, ProtocolMetrics, Receipt, Resumes,
};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use std::collections::VecDeque;

type Cx<'a> = Context<'a, ChatEvent>;

/// Holds each peer's message for `HOLD` ms. If that is 0, it instead sends a long message of its
/// own before each command. `tell TEXT` puts a text into the peers' logs only.
struct Changed<const HOLD: u64>(Chat, VecDeque<(Instant, u32, Conn, Vec<u8>)>);

const OWN_MESSAGE: [u8; 100] = [1; 100];

impl<const HOLD: u64> Protocol for Changed<HOLD> {
    const WORD: &'static str = Chat::WORD;
    const RESIZES: bool = true;
    const RESUMES: Option<Resumes<Self>> = Some(Resumes {
        lost: |chat, cx, peer, count| chat.0.lost(cx, peer, count),
    });
    type Event = ChatEvent;
    type Options = Options;
    type Command<'a> = Result<<Chat as Protocol>::Command<'a>, &'a str>;

    fn new(config: &Config) -> Self {
        Self(Chat::new(config), VecDeque::new())
    }
    fn longest_command(limits: &Limits) -> usize {
        Chat::longest_command(limits)
    }
    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Self::Command<'a>, String> {
        let told = line.strip_prefix("tell ").map(|text| Ok(Err(text)));
        told.unwrap_or_else(|| Chat::parse(limits, line).map(Ok))
    }
    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Self::Command<'_>) {
        if HOLD == 0 {
            cx.broadcast(&OWN_MESSAGE);
        }
        match command {
            Ok(command) => self.0.command(cx, client, command),
            Err(text) => cx.broadcast(text.as_bytes()),
        }
    }
    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        text: &[u8],
    ) -> Result<Receipt, CloseReason> {
        if HOLD > 0 {
            let due = cx.now() + Duration::from_millis(HOLD);
            self.1.push_back((due, peer, conn, text.into()));
        } else if text != OWN_MESSAGE {
            return self.0.message(cx, peer, conn, text);
        }
        Ok(Receipt::Kept)
    }
    fn timeout(&mut self, cx: &mut Cx<'_>) {
        while self.1.front().is_some_and(|held| held.0 <= cx.now())
            && let Some((_, peer, conn, text)) = self.1.pop_front()
        {
            self.0.message(cx, peer, conn, &text).unwrap();
        }
        self.0.timeout(cx);
    }
    fn next_timeout(&self) -> Option<Instant> {
        let held = self.1.front().map(|held| held.0);
        held.into_iter().chain(self.0.next_timeout()).min()
    }
    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.0.peer_up(cx, peer);
    }
    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.0.peer_down(cx, peer);
    }
    fn metrics(&self) -> ProtocolMetrics {
        self.0.metrics()
    }
    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.0.shared(from, to)
    }
}

fn fails_only<const HOLD: u64>(check: &'static str) {
    let servers = ChatServers::new(|config| Node::<Changed<HOLD>>::new(config).unwrap());
    let hint = format!("`--skip-check {check}`");
    let mut reports =
        (0..40).filter_map(|seed| sweep_seed(&servers, seed, Profile::Swarm).violation);
    assert!(reports.any(|report| report.property == check && report.text.contains(&hint)));

    let servers = servers.without(&[check]);
    for seed in 0..100 {
        assert_eq!(
            sweep_seed(&servers, seed, Profile::Swarm).violation,
            None,
            "seed {seed}"
        );
    }
    let plan = br#"chatroom-plan 1
seed 1
hosts 2
end 5000000
at 0 start 0
at 0 start 1
at 500000 open 0/0 1
at 600000 say 0/0 "broadcast a\ntell psst\nbroadcast b\nget\n"
"#;
    let verdict = servers.verdict(&Plan::parse(plan).unwrap()).unwrap();
    assert_eq!(verdict.violation, None);
}

#[test]
fn a_chat_may_hold_messages() {
    fails_only::<400>(ARRIVAL_TIME);
}

#[test]
fn a_chat_may_send_messages_of_its_own() {
    fails_only::<0>(WIRE_FORMAT);
}
