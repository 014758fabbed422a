//! The lines that arrive on links: messages, and control lines such as `ping` and `hello`.
//!
//! A message body that contains newlines is sent as a frame after the message's line.

use super::{Mesh, Message, Report};
use crate::batch::{Messages, Prefix};
use crate::event::{CloseReason, NodeEvent};
use crate::link::{NO_LINE, Resumes, Role};
use crate::outputs::Outputs;
use crate::wire::{self, Line};
use chatroom_machine::Conn;

/// Messages that their link has yet to count. A batch does not look the link up for each.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Batched {
    slot: usize,
    count: u64,
    bytes: u64,
}

impl Mesh {
    /// Handles one line. Returns the message that it carries, if any; its body is empty if the real
    /// one follows as a frame. `is_clean` returns whether the line is known to be valid UTF-8.
    pub(crate) fn handle_line<'a>(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        line: &'a [u8],
        is_clean: impl FnOnce() -> bool,
    ) -> Result<Option<Message<'a>>, CloseReason> {
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return Ok(None);
        };
        if let Role::Peer(peer) = link.role
            && let Some(body @ [_, ..]) = line.strip_prefix(&link.expected_prefix[..])
            && body.len() <= self.limits.message()
            && is_clean()
        {
            self.receive(out, conn, line.len() + 1);
            return Ok(Some((peer, body)));
        }
        self.handle_other_line(out, conn, line)
    }

    /// Returns the batch of ordinary messages at the start of `bytes`. It stops before the message
    /// that makes an acknowledgement due.
    pub(crate) fn batch<'a>(&self, conn: Conn, bytes: &'a [u8]) -> Option<Messages<'a>> {
        let link = self.links[conn.slot()].as_ref()?;
        let Role::Peer(peer) = link.role else {
            return None;
        };
        if link.expected_prefix == NO_LINE || self.has_reports() {
            return None;
        }
        let before_ack = link.ack_at.checked_sub(link.received.offset + 1)?;
        Some(Messages {
            peer,
            conn,
            prefix: Prefix::new(&link.expected_prefix)?,
            longest: self.limits.message(),
            input: &bytes[..before_ack.min(bytes.len() as u64) as usize],
            used: 0,
            fault: None,
        })
    }

    /// Counts a message of a batch that took `length` bytes on the link.
    #[inline(always)]
    pub(crate) const fn count_batched(&mut self, conn: Conn, length: usize) {
        self.batched.slot = conn.slot();
        self.batched.count += 1;
        self.batched.bytes += length as u64;
    }

    /// Adds the messages of the current batch to their link. Due when the batch or a link ends.
    pub(crate) fn settle_batch(&mut self) {
        let Batched { slot, count, bytes } = core::mem::take(&mut self.batched);
        if let Some(Some(link)) = self.links.get_mut(slot) {
            link.received.count += count;
            link.received.offset += bytes;
        }
    }

    fn receive(&mut self, out: &mut Outputs, conn: Conn, length: usize) {
        let Some(link) = &mut self.links[conn.slot()] else {
            return;
        };
        link.received.count += 1;
        link.received.offset += length as u64;
        if link.received.offset >= link.ack_at {
            self.acknowledge(out, conn);
        }
    }

    /// Handles a line that is not simply the next message of a session.
    fn handle_other_line<'a>(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        line: &'a [u8],
    ) -> Result<Option<Message<'a>>, CloseReason> {
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return Ok(None);
        };
        let length = line.len() + 1;
        if link.refused.is_some() {
            return Ok(None);
        }
        if let Some(peer) = link.peer()
            && self.bytes
            && line == link.expected_prefix
        {
            return Ok(Some((peer, &[])));
        }
        let line = match wire::parse(line, self.word, self.servers) {
            // The sender's grid is larger. Answer with a `hello` before closing, so that it can
            // report the mismatch.
            Err(reason @ CloseReason::OutsideGrid)
                if link.role == Role::Inbound && self.incarnation != 0 =>
            {
                return self.refuse(out, conn, self.servers, reason).map(|()| None);
            }
            line => line?,
        };
        let sender = match line {
            Line::Ping(sender) | Line::Message(sender, _) => sender,
            Line::Hello(_)
            | Line::From(_)
            | Line::DiskVersion(_)
            | Line::Ack(_)
            | Line::Unknown => {
                self.handle_control(out, conn, &line)?;
                return Ok(None);
            }
        };
        if sender == self.id {
            return Err(CloseReason::OwnId);
        }
        // With TLS, only the first line was checked against the certificate.
        if link.unconfirmed.is_some_and(|named| named != sender) {
            return Err(CloseReason::OtherId);
        }
        match link.role {
            Role::Peer(peer) | Role::Outbound(peer) | Role::Dialling(peer) if peer != sender => {
                return Err(CloseReason::OtherId);
            }
            Role::Inbound if sender < self.id => return Err(CloseReason::ShouldNotDial),
            // The dialler has already closed the link: only a message begins a session.
            Role::Inbound if link.gone && matches!(line, Line::Ping(_)) => return Ok(None),
            // The peer was incompatible on its previous link, so wait for a compatible `hello`.
            Role::Inbound | Role::Outbound(_)
                if self.peers[sender as usize].incompatible
                    && link.unconfirmed.is_none()
                    && matches!(line, Line::Ping(_)) =>
            {
                link.unconfirmed = Some(sender);
                return Ok(None);
            }
            Role::Inbound | Role::Outbound(_) => {
                self.identify(out, conn, sender)?;
                if matches!(line, Line::Message(..)) {
                    self.continue_without_hello(out, conn, sender);
                }
            }
            Role::Peer(_) if link.resumes == Resumes::Unknown => {
                self.continue_without_hello(out, conn, sender);
            }
            Role::Peer(_) | Role::Dialling(_) | Role::Contender(_) => {}
        }
        let Line::Message(_, body) = line else {
            return Ok(None);
        };
        self.check_length(body.len())?;
        self.receive(out, conn, length);
        Ok(Some((sender, body.as_bytes())))
    }

    /// Handles the frame that follows a message without a body. Returns the message.
    pub(crate) fn handle_frame<'a>(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        frame: &'a [u8],
    ) -> Result<Option<Message<'a>>, CloseReason> {
        let link = self.links[conn.slot()].as_ref();
        let Some((peer, link)) = link.and_then(|link| Some((link.peer()?, link))) else {
            return Ok(None);
        };
        let Some((b'\n', body @ [_, ..])) = frame.split_last() else {
            return Err(CloseReason::Malformed);
        };
        self.check_length(body.len())?;
        let before = link.expected_prefix.len() + wire::frame_start(body.len()).len();
        self.receive(out, conn, before + frame.len());
        Ok(Some((peer, body)))
    }

    fn check_length(&self, length: usize) -> Result<(), CloseReason> {
        if length > self.limits.message() {
            return Err(CloseReason::TooLong);
        }
        Ok(())
    }

    /// Handles a line that is neither a `ping` nor a message.
    fn handle_control(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        line: &Line<'_>,
    ) -> Result<(), CloseReason> {
        let Some(link) = self.links[conn.slot()].as_mut() else {
            return Ok(());
        };
        let peer = match link.peer().or(link.unconfirmed) {
            Some(peer) => peer,
            // The dialler has already closed this link, so ignore its `hello` like its `ping`.
            None if link.gone && matches!(line, Line::Hello(_)) => return Ok(()),
            None => return Err(CloseReason::NoIdentity),
        };
        match line {
            Line::Hello(hello) if self.incarnation != 0 && !link.has_hello => {
                link.has_hello = true;
                let known = link.peer().is_some();
                if !self.check_hello(out, conn, peer, hello)? {
                    return Ok(());
                }
                // Check for a rollback first: a server that has lost promises must not act on this
                // peer's messages.
                if let Some((rollback, seen)) = self.rollback.as_mut().zip(hello.seen) {
                    if rollback.is_rolled_back(seen) {
                        self.reports.push_back(Report::RolledBack(peer));
                        return Ok(());
                    }
                    rollback.detect_lost_disk(seen);
                }
                if !known {
                    self.identify(out, conn, peer)?;
                }
                self.peers[peer as usize].sends_disk_version = false;
                if let Some(report) = hello.disk_version {
                    self.handle_disk_version(peer, report);
                    // If the epoch became durable before this `hello` arrived, the peer missed its
                    // announcement.
                    let has_epoch = self
                        .rollback
                        .as_ref()
                        .is_some_and(|detector| detector.has_epoch());
                    if core::mem::take(&mut self.peers[peer as usize].lacks_epoch) && has_epoch {
                        self.send_disk_version(out);
                    }
                }
                self.accept_hello(out, conn, peer, hello);
                Ok(())
            }
            _ if link.peer().is_none() => Err(CloseReason::NoIdentity),
            Line::From(at) if link.resumes == Resumes::Yes => {
                self.handle_from(out, conn, peer, *at)
            }
            Line::DiskVersion(report) if self.rollback.is_some() => {
                self.handle_disk_version(peer, *report);
                Ok(())
            }
            Line::Ack(offset) if link.resumes == Resumes::Yes => {
                self.handle_ack(conn, peer, *offset)
            }
            Line::Ping(_)
            | Line::Message(..)
            | Line::Hello(_)
            | Line::From(_)
            | Line::DiskVersion(_)
            | Line::Ack(_)
            | Line::Unknown => {
                link.skipped += 1;
                let count = link.skipped;
                out.counters.skipped += 1;
                if count.is_power_of_two() {
                    out.emit(NodeEvent::Skipped { peer, count });
                }
                Ok(())
            }
        }
    }
}
