//! The property test on message order with variants of the chat. It passes those that keep the
//! order, finds injected reorderings, and explains them briefly.

use crate::order::keeps_order;
use crate::random_grid::search;
use chatroom_chat::{Chat, ChatEvent, Config, Options};
use chatroom_core::{CloseReason, Context, FastPaths, Limits, Protocol, Receipt, Resumes};
use chatroom_machine::Conn;
use std::borrow::Borrow;

/// A chat that sends some broadcasts to each peer separately. It swaps the last two messages of a
/// read, if that has at least `SWAPS`.
struct Variant<const SWAPS: usize> {
    chat: Chat,
    read: Vec<(u32, Conn, Vec<u8>)>,
}

impl<const SWAPS: usize> Borrow<Chat> for Variant<SWAPS> {
    fn borrow(&self) -> &Chat {
        &self.chat
    }
}

type Cx<'a> = Context<'a, ChatEvent>;

impl<const SWAPS: usize> Protocol for Variant<SWAPS> {
    const WORD: &'static str = Chat::WORD;
    const FLUSHES: bool = true;
    const RESUMES: Option<Resumes<Self>> = Some(Resumes {
        lost: |_, _, _, _| {},
    });
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        batch: Some(|variant, batch| batch.pass_to(variant)),
        ..FastPaths::NONE
    };
    type Event = ChatEvent;
    type Options = Options;
    type Command<'a> = (&'a str, <Chat as Protocol>::Command<'a>);

    fn new(config: &Config) -> Self {
        let chat = Chat::new(config);
        Self { chat, read: vec![] }
    }

    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Self::Command<'a>, String> {
        Ok((line, Chat::parse(limits, line)?))
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, (line, command): Self::Command<'_>) {
        match line.strip_prefix("broadcast ").map(str::as_bytes) {
            Some(text) if cx.random_between(0, 1) == 0 => {
                let own = self.chat.message(cx, cx.id(), client, text);
                own.expect("there is room");
                (0..cx.servers()).for_each(|peer| cx.send(peer, text));
            }
            _ => self.chat.command(cx, client, command),
        }
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.chat.shared(from, to)
    }

    fn message(
        &mut self,
        _: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        text: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.read.push((peer, conn, text.into()));
        Ok(Receipt::Kept)
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        let count = self.read.len();
        if count >= SWAPS {
            self.read.swap(count - 2, count - 1);
        }
        for (peer, conn, text) in self.read.drain(..) {
            let receipt = self.chat.message(cx, peer, conn, &text);
            receipt.expect("there is room");
        }
    }
}

#[test]
fn messages_to_one_peer_keep_their_order_among_broadcasts() {
    if let Some(report) = search(keeps_order::<Variant<{ usize::MAX }>>) {
        panic!("{report}");
    }
}

fn assert_found<const SWAPS: usize>() {
    let report = search(keeps_order::<Variant<SWAPS>>).expect("the swap is found");
    let steps = report.lines().filter(|line| line.contains(": Burst"));
    assert!(report.contains("violates property"), "{report}");
    assert!((1..=SWAPS.min(8)).contains(&steps.count()), "{report}");
    assert!(report.lines().count() <= 40, "{report}");
}

#[test]
fn a_swap_in_a_small_batch_is_found() {
    assert_found::<2>();
}

#[test]
fn a_swap_in_a_large_batch_is_found() {
    assert_found::<20>();
    assert_found::<200>();
}
