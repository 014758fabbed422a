//! Multiplexes the links of services as channels over the host node's link to each peer.
//!
//! The host nodes exchange the following messages, where `NUMBER` names a channel for as long as
//! the link lasts:
//!
//! - `has SERVICE WORD …`: the sender's services, each with the first word of its messages. Sent
//!   first, and again when a service stops or restarts.
//! - `open NUMBER SERVICE` and `end NUMBER`: open and close a channel.
//! - `NUMBER BYTES`: up to 16 KiB of what a service sends. A channel carries the same lines as a
//!   link, except for heartbeats. Bytes for a closed channel are ignored.
//!
//! The dialling server opens one channel for each service that both sides list with the same word.
//! The other server refuses a channel with `end`. The messages' own first word is `services`.

use super::{Cx, Endpoint, Services, expect};
use crate::event::CloseReason;
use crate::node::LINKS;
use crate::warning::Warning;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Dialled, Disconnect, Incoming, gather};
use memchr::memchr;

/// How many bytes a service may send before it is the next one's turn.
const BYTES_PER_TURN: usize = 16 << 10;
/// Services stop sending on a link while this many bytes are queued on it. A service therefore
/// waits at most for this backlog plus one turn of each other service.
const MAX_QUEUED: u64 = 64 << 10;

/// The state of the channels to one peer.
#[derive(Default)]
pub(super) struct Peer {
    /// The names of the peer's services, and the first words of their messages; `None` until it has
    /// sent them.
    has: Option<BTreeMap<Box<str>, Box<str>>>,
    /// By channel number: the service's index, and the connection handle within that service.
    channels: BTreeMap<u64, (usize, Conn)>,
    /// The channels that have data to send, in round-robin order.
    pub(super) ready: VecDeque<u64>,
    /// The number of the next channel that this server opens.
    next: u64,
}

impl Services {
    /// Sends a peer the list of running services.
    pub(super) fn send_service_list(&self, cx: &mut Cx<'_>, peer: u32) {
        let mut text = String::from("has");
        for service in self
            .services
            .iter()
            .filter(|service| service.ended.is_none())
        {
            text += &format!(" {} {}", service.name, service.node.word());
        }
        cx.send(peer, text.as_bytes());
    }

    /// Sends the list of running services to all peers that are up.
    pub(super) fn broadcast_service_list(&self, cx: &mut Cx<'_>) {
        for peer in 0..cx.servers() {
            self.send_service_list(cx, peer);
        }
    }

    /// Reports all channels to a peer as broken to their services.
    pub(super) fn disconnect_peer(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let channels = core::mem::take(&mut self.peers[peer as usize]).channels;
        for (index, conn) in channels.into_values() {
            self.disconnect(cx, index, conn, Disconnect::Broken);
        }
    }

    /// Tells a service that a channel has ended.
    fn disconnect(&mut self, cx: &mut Cx<'_>, index: usize, conn: Conn, how: Disconnect) {
        let service = &mut self.services[index];
        service.set_endpoint(conn, None);
        expect(service.node.handle_disconnected(cx.now(), conn, how));
        self.drain_outputs(cx, index);
    }

    /// Opens a channel for a link that a service dials, as soon as the peer has that service.
    pub(super) fn open(&mut self, cx: &mut Cx<'_>, index: usize, conn: Conn, to: u32) {
        let service = &mut self.services[index];
        let peer = &mut self.peers[to as usize];
        let word = peer.has.as_ref().and_then(|has| has.get(&*service.name));
        if word.is_none_or(|word| **word != *service.node.word()) {
            return;
        }
        let number = peer.next;
        peer.next += 1;
        peer.channels.insert(number, (index, conn));
        service.set_endpoint(conn, Some(Endpoint::Channel { peer: to, number }));
        cx.send(to, format!("open {number} {}", service.name).as_bytes());
        let outcome = Dialled::Connected;
        expect(service.node.handle_dialled(cx.now(), conn, outcome));
    }

    /// Closes a channel, unless the peer has done so.
    pub(super) fn close_channel(&mut self, cx: &mut Cx<'_>, peer: u32, number: u64) {
        let channels = &mut self.peers[peer as usize].channels;
        if channels.remove(&number).is_some() {
            cx.send(peer, format!("end {number}").as_bytes());
        }
    }

    /// Handles a message of a peer's node.
    pub(super) fn handle_message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        body: &[u8],
    ) -> Result<(), CloseReason> {
        let (word, rest) = match memchr(b' ', body) {
            Some(space) => (&body[..space], &body[space + 1..]),
            None => (body, &[][..]),
        };
        if let Some(number) = parse_number(word) {
            self.receive(cx, peer, number, rest);
            return Ok(());
        }
        let text = core::str::from_utf8(rest).map_err(|_| CloseReason::NotUtf8)?;
        match word {
            b"has" => {
                let words: Vec<&str> = text.split(' ').collect();
                let services = words.as_chunks().0.iter();
                let has = services
                    .map(|&[name, word]| (name.into(), word.into()))
                    .collect();
                self.peers[peer as usize].has = Some(has);
                self.open_waiting(cx, peer);
            }
            b"open" => {
                let (number, name) = text.split_once(' ').ok_or(CloseReason::Malformed)?;
                let number = parse_number(number.as_bytes()).ok_or(CloseReason::Malformed)?;
                let index = self.running().find(|at| *self.services[*at].name == *name);
                // A service has at most one channel per peer, so it never has to pause a duplicate
                // link.
                let mut channels = self.peers[peer as usize].channels.iter();
                if channels.any(|(other, (at, _))| *other == number || Some(*at) == index) {
                    return Err(CloseReason::Malformed);
                }
                self.accept_channel(cx, peer, number, index);
            }
            b"end" => {
                let number = parse_number(rest).ok_or(CloseReason::Malformed)?;
                let channel = self.peers[peer as usize].channels.remove(&number);
                if let Some((index, conn)) = channel {
                    self.disconnect(cx, index, conn, Disconnect::Broken);
                }
            }
            _ => return Err(CloseReason::Malformed),
        }
        Ok(())
    }

    /// Opens the channels that services dialled before the peer had announced a matching service.
    pub(super) fn open_waiting(&mut self, cx: &mut Cx<'_>, peer: u32) {
        for index in self.running() {
            let mut endpoints = self.services[index].endpoints.iter().flatten();
            let dials = |end: &Endpoint| matches!(end, Endpoint::Dialling(to) if *to == peer);
            if let Some((conn, _)) = endpoints.find(|(_, end)| dials(end)).copied() {
                self.open(cx, index, conn, peer);
                self.drain_outputs(cx, index);
            }
        }
    }

    fn accept_channel(&mut self, cx: &mut Cx<'_>, peer: u32, number: u64, index: Option<usize>) {
        let index = index.filter(|index| self.services[*index].accepts[LINKS.0 as usize]);
        let remote = Incoming {
            source: peer.into(),
            gone: false,
        };
        let accepted = index.and_then(|index| {
            let node = &mut self.services[index].node;
            let conn = node.handle_accepted(cx.now(), LINKS, remote).ok()?;
            Some((index, conn))
        });
        let Some((index, conn)) = accepted else {
            return cx.send(peer, format!("end {number}").as_bytes());
        };
        let channels = &mut self.peers[peer as usize].channels;
        channels.insert(number, (index, conn));
        self.services[index].set_endpoint(conn, Some(Endpoint::Channel { peer, number }));
        self.drain_outputs(cx, index);
    }

    /// Handles what a peer's service sent, unless the channel has ended since.
    fn receive(&mut self, cx: &mut Cx<'_>, peer: u32, number: u64, bytes: &[u8]) {
        let channel = self.peers[peer as usize].channels.get(&number);
        if let Some(&(index, conn)) = channel {
            expect(
                self.services[index]
                    .node
                    .handle_bytes(cx.now(), conn, bytes),
            );
            self.drain_outputs(cx, index);
        }
    }

    /// Lets the services send in turn, as far as the links have room.
    pub(super) fn send_round_robin(&mut self, cx: &mut Cx<'_>) {
        let room = MAX_QUEUED.min(self.config.limits.lag as u64 / 2);
        let turn = BYTES_PER_TURN.min(self.config.limits.lag / 4).max(1);
        for id in 0..cx.servers() {
            let peer = id as usize;
            while !self.peers[peer].ready.is_empty()
                && cx.mesh.queued(id) < room
                && let Some(number) = self.peers[peer].ready.pop_front()
            {
                let Some(&(index, conn)) = self.peers[peer].channels.get(&number) else {
                    continue;
                };
                let node = &mut self.services[index].node;
                let bytes = gather(&**node, conn, turn);
                let count = bytes.len();
                if count == 0 {
                    continue;
                }
                let mut message = format!("{number} ").into_bytes();
                message.extend_from_slice(&bytes);
                cx.send(id, &message);
                if !node.pending(conn, count).is_empty() {
                    self.peers[peer].ready.push_back(number);
                }
                expect(node.handle_sent(cx.now(), conn, count));
                self.drain_outputs(cx, index);
            }
        }
    }

    /// Returns a warning for each running service that a peer lacks or runs with another protocol.
    pub(super) fn differences(&self) -> impl Iterator<Item = Warning> {
        (0..).zip(&self.peers).flat_map(move |(peer, state)| {
            let lacks = |has: &BTreeMap<Box<str>, Box<str>>| {
                let running = self
                    .services
                    .iter()
                    .filter(|service| service.ended.is_none());
                let lacking = running.filter(|service| {
                    has.get(&*service.name)
                        .is_none_or(|word| **word != *service.node.word())
                });
                lacking
                    .map(|service| (*service.name).into())
                    .collect::<Vec<_>>()
            };
            let lacking = state.has.as_ref().map(lacks).unwrap_or_default();
            let warning = move |service| Warning::NoService { peer, service };
            lacking.into_iter().map(warning)
        })
    }
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    let is_number = digits.first().is_some_and(u8::is_ascii_digit);
    core::str::from_utf8(digits)
        .ok()?
        .parse()
        .ok()
        .filter(|_| is_number)
}
