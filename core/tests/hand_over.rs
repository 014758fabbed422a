//! A protocol that hands its work over delays a shutdown until it is done, or for `HAND_OVER`.

use chatroom_core::{
    CloseReason, Config, Context, HAND_OVER, Limits, MASTERS, NoEvent, Node, Protocol, Receipt,
};
use chatroom_machine::{Action, Conn, Duration, Halt, Incoming, Instant, Machine};

/// A protocol whose hand-over completes when a client sends any command.
#[derive(Clone, Debug, Hash)]
struct Leader;

impl Protocol for Leader {
    const WORD: &'static str = "lead";
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = ();

    fn new(_: &Config) -> Self {
        Self
    }

    fn longest_command(_: &Limits) -> usize {
        16
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        _: &[u8],
    ) -> Result<Receipt, CloseReason> {
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, _: Conn, (): ()) {
        cx.shut_down();
    }

    fn hand_over(&mut self) -> bool {
        true
    }
}

fn has_ended(node: &mut Node<Leader>) -> bool {
    let actions: Vec<_> = std::iter::from_fn(|| node.poll()).collect();
    actions.contains(&Action::Halt(Halt::Done))
}

fn asked_to_end() -> Node<Leader> {
    let mut node = Node::new(Config::new(0, 1)).unwrap();
    node.handle_start(Instant::ZERO);
    assert!(!has_ended(&mut node));
    node.handle_shutdown(Instant::ZERO);
    assert!(!has_ended(&mut node));
    node
}

#[test]
fn serves_until_the_protocol_is_done() {
    let mut node = asked_to_end();
    let client = node.handle_accepted(Instant::ZERO, MASTERS, Incoming::default());
    node.handle_bytes(Instant::ZERO, client.unwrap(), b"done\n")
        .unwrap();
    assert!(has_ended(&mut node));
}

#[test]
fn ends_at_the_limit_whatever_is_asked_meanwhile() {
    let limit = HAND_OVER.as_micros();
    for (micros, ends) in [(limit - 1, false), (limit, true), (limit + 1, true)] {
        let mut node = asked_to_end();
        node.handle_shutdown(Instant::ZERO + Duration::from_micros(limit / 2));
        assert!(!has_ended(&mut node));
        node.handle_timeout(Instant::from_micros(micros));
        assert_eq!(has_ended(&mut node), ends, "{micros}");
    }
}
