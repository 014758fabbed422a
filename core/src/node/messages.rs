//! Passes peer messages and link state changes to the protocol.

use super::{AnyNode, Phase};
use crate::batch::Lines;
use crate::event::CloseReason;
use crate::frame::{NoFrame, TooLong, has_valid_lines};
use crate::mesh::Report;
use crate::protocol::Receipt;
use chatroom_machine::Conn;

impl AnyNode<'_> {
    /// Reports changes of links to the protocol, and reads the links that were waiting.
    pub(super) fn dispatch(&mut self) {
        if self.mesh.has_reports() {
            self.dispatch_reports();
        }
    }

    fn dispatch_reports(&mut self) {
        while self.phase != Phase::Halted
            && let Some(report) = self.mesh.report()
        {
            match report {
                Report::Up(peer) => self.with(|protocol, cx| protocol.peer_up(cx, peer)),
                Report::Version { peer, version } => {
                    self.with(|protocol, cx| protocol.peer_version(cx, peer, version));
                }
                Report::Lost { peer, count } => {
                    let missed = &mut self.out.counters.missed;
                    *missed = missed.saturating_add(count);
                    self.with(|protocol, cx| protocol.lost(cx, peer, count));
                }
                Report::Down(peer) => self.with(|protocol, cx| protocol.peer_down(cx, peer)),
                Report::PeerEpochChanged => self.store_rollback_state(),
                Report::RolledBack(peer) => self.halt_after_rollback(peer),
                Report::Promoted(conn) => {
                    let unprocessed = self.mesh.unprocessed(conn);
                    self.read_link(conn, &unprocessed);
                }
            }
        }
    }

    /// Handles the lines that `bytes` complete. The caller dispatches the reports of the last line,
    /// because the end of one link may cause the next to be read.
    pub(super) fn read_link(&mut self, conn: Conn, mut bytes: &[u8]) {
        let Some(mut reader) = self.mesh.reader(conn) else {
            return;
        };
        // Usually all lines that begin in `bytes` are valid UTF-8, and need no check of their own.
        let mut clean = None;
        let any_bytes = self.features.bytes;
        let mut are_clean = |rest| any_bytes || *clean.get_or_insert_with(|| has_valid_lines(rest));
        let mut cut = false;
        let reason = loop {
            let within = reader.framer.is_empty();
            let rest = bytes;
            let is_frame = any_bytes && reader.framer.is_frame_next;
            let mut fault = CloseReason::TooLong;
            let next = if is_frame {
                reader.framer.next_frame(&mut bytes).map_err(|error| {
                    if error == NoFrame::NoLength {
                        fault = CloseReason::Malformed;
                    }
                    TooLong
                })
            } else {
                reader.framer.next(&mut bytes)
            };
            let line = match next {
                Ok(Some(line)) => line,
                Ok(None) => {
                    self.mesh.put_back(conn, reader);
                    return;
                }
                Err(TooLong) => {
                    cut = !is_frame;
                    break fault;
                }
            };
            // On a link that the dialler has already closed, only a message identifies the peer.
            // Handshake lines do not.
            let greets = || line.starts_with(b"ping ") || line.starts_with(b"hello ");
            if reader.unidentified && !(reader.gone && greets()) {
                reader.unidentified = false;
                if let Some(peer) = self.mesh.contended_peer(conn, line) {
                    let unprocessed = [line, b"\n", bytes].concat();
                    return self
                        .mesh
                        .add_contender(&mut self.out, conn, peer, unprocessed);
                }
            }
            let is_clean = || any_bytes || within && are_clean(rest);
            let result = if is_frame {
                self.mesh.handle_frame(&mut self.out, conn, line)
            } else {
                self.mesh.handle_line(&mut self.out, conn, line, is_clean)
            };
            match result {
                Ok(message) => {
                    self.dispatch();
                    if self.phase == Phase::Halted {
                        return;
                    }
                    let is_frame_next = any_bytes && matches!(message, Some((_, [])));
                    if let Some((peer, body)) = message.filter(|_| !is_frame_next) {
                        let result =
                            self.with(|protocol, cx| protocol.message(cx, peer, conn, body));
                        match result {
                            Ok(Receipt::Kept) => self.out.counters.deliveries += 1,
                            Ok(Receipt::Missed) => self.out.counters.missed += 1,
                            Err(reason) => break reason,
                        }
                        if self.phase == Phase::Halted {
                            return;
                        }
                    }
                    reader.framer.done();
                    if any_bytes {
                        reader.framer.is_frame_next = is_frame_next;
                        reader.framer.extend(self.mesh.longest_on(conn));
                    }
                    if self.features.batches
                        && !bytes.is_empty()
                        && !is_frame_next
                        && are_clean(bytes)
                    {
                        let fault = self.read_batch(conn, &mut bytes);
                        if self.phase == Phase::Halted {
                            return;
                        }
                        if let Some(reason) = fault {
                            break reason;
                        }
                    }
                }
                Err(reason) => break reason,
            }
        };
        // Once it has identified itself, a peer may send longer lines.
        if cut && reader.framer.extend(self.mesh.longest_on(conn)) {
            self.mesh.put_back(conn, reader);
            return self.read_link(conn, bytes);
        }
        self.mesh.end(&mut self.out, conn, reason, false);
    }

    /// Takes a batch of messages from `bytes`, which must start at a line boundary, and whose
    /// encoding must have been validated. Returns the reason if the protocol rejects one.
    fn read_batch(&mut self, conn: Conn, bytes: &mut &[u8]) -> Option<CloseReason> {
        let mut batch = self.mesh.batch(conn, bytes)?;
        self.with(|protocol, cx| protocol.batch(cx, Lines::Messages(&mut batch)));
        self.mesh.settle_batch();
        *bytes = &bytes[batch.used..];
        batch.fault
    }
}
