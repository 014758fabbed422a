//! Reports events to the observer, and adds them to the hash of the run.

use super::erased::{AnyEvent, AnyMachine, AnyObserver};
use crate::names::{Incarnation, Peer};
use crate::observer::{Event, Violation};
use crate::plan::Change;
use chatroom_machine::Instant;
use chatroom_machine::{Checked, Conn};
use std::fmt::{self, Write};

/// A hash of all events so far. It is the same on every computer, as it hashes numbers of fixed
/// width and bytes in a fixed order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Digest(u64);

impl Digest {
    fn word(&mut self, word: u64) {
        let x = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = x ^ (x >> 29);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        // Long inputs are hashed in four independent lanes, as the multiplications of a single
        // chain would wait for each other.
        let (blocks, rest) = bytes.as_chunks::<32>();
        if !blocks.is_empty() {
            let mut lanes = [Self(1), Self(2), Self(3), Self(4)];
            for block in blocks {
                for (lane, word) in lanes.iter_mut().zip(block.as_chunks::<8>().0) {
                    lane.word(u64::from_le_bytes(*word));
                }
            }
            for lane in lanes {
                self.word(lane.0);
            }
        }
        let (words, rest) = rest.as_chunks::<8>();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.word(u64::from_le_bytes(last));
        }
    }

    fn peer(peer: &Peer) -> u64 {
        match peer {
            Peer::Host(who) => Self::who(*who),
            Peer::Client(client) => {
                (1 << 63) + (u64::from(client.host.0) << 8) + u64::from(client.number)
            }
        }
    }

    fn who(who: Incarnation) -> u64 {
        (u64::from(who.number) << 16) + u64::from(who.host.0)
    }

    fn conn(conn: Conn) -> u64 {
        ((conn.slot() as u64) << 32) + u64::from(conn.generation())
    }

    /// Adds the kind of an event, the peer it belongs to and its link.
    fn head(&mut self, kind: u64, peer: u64, link: u64) {
        self.word((kind << 56) + peer);
        self.word(link);
    }

    fn event(&mut self, now: u64, event: &Event<'_, AnyEvent>) {
        const NO_LINK: u64 = u64::MAX;
        self.word(now);
        match event {
            Event::Change { change } => {
                self.head(1, 0, NO_LINK);
                if let Change::Say(client, bytes) = change {
                    self.word(Self::peer(&Peer::Client(*client)));
                    self.bytes(bytes);
                } else {
                    self.text(format_args!("{change:?}"));
                }
            }
            Event::Started { who } => self.head(2, Self::who(*who), NO_LINK),
            Event::Ended { who, how } => {
                self.head(3, Self::who(*who), NO_LINK);
                self.text(format_args!("{how:?}"));
            }
            Event::Paused { who } => self.head(4, Self::who(*who), NO_LINK),
            Event::Resumed { who } => self.head(5, Self::who(*who), NO_LINK),
            Event::Emitted { who, local, event } => {
                self.head(6, Self::who(*who), local.as_micros());
                self.text(format_args!("{event}"));
            }
            Event::Dialling {
                who,
                conn,
                to,
                host: _,
                link,
            } => {
                self.head(7, Self::who(*who), *link);
                self.word(Self::conn(*conn) + (u64::from(to.0) << 16));
            }
            Event::DialFailed { who, conn, link } => {
                self.head(8, Self::who(*who), *link);
                self.word(Self::conn(*conn));
            }
            Event::Opened {
                who,
                conn,
                link,
                peer,
                listener,
            } => {
                self.head(9, Self::who(*who), *link);
                self.word(Self::conn(*conn));
                self.word(Self::peer(peer));
                self.word(listener.map_or(256, |listener| u64::from(listener.0)));
            }
            Event::Refused {
                who,
                listener,
                link,
            } => {
                self.head(10, Self::who(*who), *link);
                self.word(u64::from(listener.0));
            }
            Event::Sent {
                who,
                conn: _,
                link,
                offset: _,
                bytes,
            } => {
                self.head(11, Self::who(*who), *link);
                self.bytes(bytes);
            }
            Event::Received {
                who,
                conn: _,
                link,
                offset: _,
                bytes,
            } => {
                self.head(12, Self::who(*who), *link);
                self.bytes(bytes);
            }
            Event::Lost {
                who,
                conn,
                link,
                loss,
                cause,
            } => {
                self.head(13, Self::who(*who), *link);
                self.word(Self::conn(*conn));
                self.text(format_args!("{loss:?}{cause:?}"));
            }
            Event::Closed { who, conn, link } => {
                self.head(14, Self::who(*who), *link);
                self.word(Self::conn(*conn));
            }
            Event::ClientOpened { client, link } => {
                self.head(15, Self::peer(&Peer::Client(*client)), *link);
            }
            Event::ClientSent {
                client,
                link,
                offset: _,
                bytes,
            } => {
                self.head(16, Self::peer(&Peer::Client(*client)), *link);
                self.bytes(bytes);
            }
            Event::ClientReceived {
                client,
                link,
                offset: _,
                bytes,
            } => {
                self.head(17, Self::peer(&Peer::Client(*client)), *link);
                self.bytes(bytes);
            }
            Event::ClientLost { client, link, loss } => {
                self.head(18, Self::peer(&Peer::Client(*client)), *link);
                self.text(format_args!("{loss:?}"));
            }
            Event::ClientClosed { client, link } => {
                self.head(19, Self::peer(&Peer::Client(*client)), *link);
            }
            Event::Over => self.head(20, 0, NO_LINK),
            Event::Disk { who, event } => {
                self.head(21, Self::who(*who), NO_LINK);
                self.text(format_args!("{event}"));
            }
        }
    }

    fn text(&mut self, text: fmt::Arguments<'_>) {
        // A digest accepts everything, so this fails only if the `Display` of an event does.
        let _ = self.write_fmt(text);
    }
}

impl Write for Digest {
    fn write_str(&mut self, s: &str) -> fmt::Result {
        self.bytes(s.as_bytes());
        Ok(())
    }
}

pub(super) struct EventReporter<'a> {
    observer: Box<dyn AnyObserver + 'a>,
    /// `None` if nobody will ask for the hash.
    pub(super) digest: Option<Digest>,
    pub(super) steps: u64,
}

impl<'a> EventReporter<'a> {
    pub(super) fn new(observer: Box<dyn AnyObserver + 'a>) -> Self {
        Self {
            observer,
            digest: Some(Digest(0x6a09_e667_f3bc_c908)),
            steps: 0,
        }
    }

    pub(super) fn hash(&self) -> u64 {
        self.digest.map_or(0, |digest| digest.0)
    }

    pub(super) fn report(
        &mut self,
        now: u64,
        machines: &[Option<Checked<AnyMachine>>],
        event: &Event<'_, AnyEvent>,
    ) -> Result<(), Box<Violation>> {
        if let Some(digest) = &mut self.digest {
            digest.event(now, event);
        }
        let step = self.steps;
        self.steps += 1;
        self.observer
            .observe(Instant::from_micros(now), step, machines, event)
            .map_err(Box::new)
    }
}
