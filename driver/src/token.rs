//! What a runtime waits for, as the key of a [`Poller`](crate::Poller).

use chatroom_machine::{Conn, ListenerId};

/// The source of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// The runtime's timer.
    Timer,
    /// The request to [stop](crate::Stop).
    Stop,
    /// Another thread of the runtime.
    Wake,
    /// A listener.
    Listener(ListenerId),
    /// A connection.
    Conn(Conn),
}

impl Token {
    // Slots are small, so the highest numbers are free for sources that are not connections.
    const TIMER: u32 = u32::MAX;
    const STOP: u32 = u32::MAX - 1;
    const WAKE: u32 = u32::MAX - 2;
    const LISTENERS: u32 = u32::MAX - 3;

    /// Encodes the token as a poller key.
    #[must_use]
    pub fn key(self) -> u64 {
        let (high, low) = match self {
            Self::Timer => (Self::TIMER, 0),
            Self::Stop => (Self::STOP, 0),
            Self::Wake => (Self::WAKE, 0),
            Self::Listener(listener) => (Self::LISTENERS, listener.0.into()),
            Self::Conn(conn) => (conn.slot() as u32, conn.generation()),
        };
        u64::from(high) << 32 | u64::from(low)
    }

    /// Returns the token that has this key.
    #[must_use]
    pub fn of(key: u64) -> Self {
        let high = (key >> 32) as u32;
        let low = key as u32;
        match high {
            Self::TIMER => Self::Timer,
            Self::STOP => Self::Stop,
            Self::WAKE => Self::Wake,
            Self::LISTENERS => Self::Listener(ListenerId(low as u8)),
            _ => Self::Conn(Conn::new(high, low)),
        }
    }
}

#[test]
fn tokens_are_found_by_their_keys() {
    let listener = ListenerId(u8::MAX);
    let conn = Conn::new(7, u32::MAX);
    for token in [
        Token::Timer,
        Token::Stop,
        Token::Wake,
        Token::Listener(listener),
        Token::Conn(conn),
    ] {
        assert_eq!(Token::of(token.key()), token);
    }
}
