//! The property test on message order finds injected reorderings, and explains them briefly.

use crate::order::keeps_order;
use crate::random_grid::search;
use chatroom_chat::{Chat, ChatEvent, Config, Options};
use chatroom_core::{CloseReason, Context, FastPaths, Limits, Protocol, Receipt, Resumes, Run};
use chatroom_machine::Conn;
use std::borrow::Borrow;

/// A chat that swaps the last two messages of a peer's batch, if that has at least `BATCH`.
struct Swapping<const BATCH: usize>(Chat);

impl<const BATCH: usize> Borrow<Chat> for Swapping<BATCH> {
    fn borrow(&self) -> &Chat {
        &self.0
    }
}

type Cx<'a> = Context<'a, ChatEvent>;

impl<const BATCH: usize> Swapping<BATCH> {
    fn messages(&mut self, cx: &mut Cx<'_>, peer: u32, conn: Conn, run: &mut Run<'_>) {
        let mut texts: Vec<_> = run.collect();
        let count = texts.len();
        if count >= BATCH {
            texts.swap(count - 2, count - 1);
        }
        for text in texts {
            self.0.message(cx, peer, conn, text).expect("there is room");
        }
    }
}

impl<const BATCH: usize> Protocol for Swapping<BATCH> {
    const WORD: &'static str = Chat::WORD;
    const RESUMES: Option<Resumes<Self>> = Some(Resumes {
        lost: |_, _, _, _| {},
    });
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        messages: Some(Self::messages),
        ..FastPaths::NONE
    };
    type Event = ChatEvent;
    type Options = Options;
    type Command<'a> = <Chat as Protocol>::Command<'a>;

    fn new(config: &Config) -> Self {
        Self(Chat::new(config))
    }

    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Self::Command<'a>, String> {
        Chat::parse(limits, line)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Self::Command<'_>) {
        self.0.command(cx, client, command);
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.0.shared(from, to)
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        text: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.0.message(cx, peer, conn, text)
    }
}

fn assert_found<const BATCH: usize>() {
    let report = search(keeps_order::<Swapping<BATCH>>).expect("the swap is found");
    let steps = report.lines().filter(|line| line.contains(": Burst("));
    assert!(report.contains("violates property 3"), "{report}");
    assert!((1..=BATCH.min(8)).contains(&steps.count()), "{report}");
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
