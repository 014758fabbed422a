//! The first example of docs/services/own-protocol.md, which needs no other crate than this one.

use chatroom_simulation::{CloseReason, Config, Conn, Context, Limits, NoEvent, Receipt};
use chatroom_simulation::{Profile, Protocol, Simulation};

/// Servers gossip the greatest number that any client has sent.
pub struct Maximum(u64);

impl Maximum {
    fn raise(&mut self, cx: &mut Context<'_, NoEvent>, number: u64) {
        if number > self.0 {
            self.0 = number;
            cx.broadcast(number.to_string().as_bytes());
        }
    }
}

impl Protocol for Maximum {
    const WORD: &'static str = "max";
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = u64;

    fn new(_: &Config) -> Self {
        Self(0)
    }

    fn parse(_: &Limits, line: &str) -> Result<u64, String> {
        line.parse().map_err(|_| "expected a number".into())
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, _: Conn, number: u64) {
        self.raise(cx, number);
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let number = String::from_utf8_lossy(body).parse();
        self.raise(cx, number.map_err(|_| CloseReason::Malformed)?);
        Ok(Receipt::Kept)
    }

    fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        cx.send(peer, self.0.to_string().as_bytes());
    }
}

/// Clients send random numbers, and in the end all servers must have the same one.
pub fn simulation() -> Simulation<Maximum> {
    Simulation::<Maximum>::new(|_, choice| choice.below(1000)).eventually("agreement", |cluster| {
        let maxima: Vec<_> = cluster.servers().map(|(_, server)| server.0).collect();
        assert!(maxima.iter().all(|max| *max == maxima[0]), "{maxima:?}");
    })
}

#[test]
fn servers_agree() {
    simulation().assert_passes(Profile::Swarm, 0..20);
}
