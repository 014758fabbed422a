//! The TLS session of one connection: encrypts output and decrypts input.
//!
//! *Pending* bytes are output that is queued for a connection, but not sent yet.

use crate::{Identity, NodeNames, Unidentified, identity};
use chatroom_machine::{Conn, ListenerId, Machine, RemoteId, Rights};
use rustls::Connection;
use std::collections::VecDeque;
use std::io::{IoSlice, Read, Write};
use std::time::{Duration, SystemTime};

/// The number of bytes to encrypt ahead of the transport.
const ENCRYPT_AHEAD: usize = 64 * 1024;
/// The maximum number of chunks to combine in a TLS record.
const MAX_CHUNKS: usize = 16;
/// The maximum size of a TLS record, in bytes of plaintext.
const RECORD: usize = 16 * 1024;
/// The capacity in bytes that a client's output buffer keeps while nothing is sent to it.
const IDLE_CAPACITY: usize = 2048;
/// The resolution of the times in certificates.
const SECOND: Duration = Duration::from_secs(1);

/// Which side opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This side dialled that address.
    Dialled(RemoteId),
    /// The other side connected.
    Accepted {
        /// The listener that accepted it.
        at: ListenerId,
        /// Its source, as in [`Incoming`](chatroom_machine::Incoming).
        source: u128,
    },
}

/// What is known about the peer.
#[derive(Debug)]
pub(crate) enum Peer {
    /// The handshake is not complete.
    Unknown,
    /// Another server. Its input must begin with `line`, the greeting for the id in its
    /// certificate; `received` bytes have matched so far.
    MustIdentify { line: Vec<u8>, received: usize },
    /// The peer is authenticated, and its input passes to the machine unchecked.
    Trusted,
    /// An authenticated client whose permissions have yet to be reported to the machine.
    Client(Rights),
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) conn: Conn,
    pub(crate) side: Side,
    pub(crate) peer: Peer,
    /// The identity in the peer's certificate, once it is known.
    pub(crate) identity: Option<Identity>,
    /// When the peer's own certificate expires.
    pub(crate) leaf_not_after: SystemTime,
    /// When the next certificate of the peer's chain expires.
    pub(crate) not_after: SystemTime,
    /// Whether the peer is a client. There may be thousands, so idle ones keep no large buffer.
    pub(crate) is_client: bool,
    /// Whether the connection was refused and its `Close` has not been polled yet.
    pub(crate) failed: bool,
    /// Whether the peer has finished sending.
    pub(crate) finished: bool,
    /// `None` until a dial has connected.
    pub(crate) tls: Option<Connection>,
    /// Ciphertext, of which the transport has taken `sent` bytes.
    out: Vec<u8>,
    sent: usize,
    /// For each record that is not completely sent, its end in `out` and the length of its
    /// plaintext.
    records: VecDeque<(usize, usize)>,
    /// The total plaintext length of `records`: bytes that are encrypted but not yet reported as
    /// sent.
    encrypted: usize,
}

impl Session {
    pub(crate) fn new(conn: Conn, side: Side, tls: Option<Connection>) -> Self {
        Self {
            conn,
            side,
            peer: Peer::Unknown,
            identity: None,
            not_after: SystemTime::UNIX_EPOCH,
            leaf_not_after: SystemTime::UNIX_EPOCH,
            is_client: false,
            failed: false,
            finished: false,
            tls,
            out: Vec::new(),
            sent: 0,
            records: VecDeque::new(),
            encrypted: 0,
        }
    }

    pub(crate) fn pending(&self, skip: usize) -> &[u8] {
        self.out.get(self.sent + skip..).unwrap_or_default()
    }

    /// Decrypts `bytes` into `plain`, and queues the output of TLS itself.
    pub(crate) fn receive(
        &mut self,
        mut bytes: &[u8],
        plain: &mut Vec<u8>,
    ) -> Result<(), rustls::Error> {
        let Some(tls) = &mut self.tls else {
            return Ok(());
        };
        let mut result = Ok(());
        while !bytes.is_empty() && result.is_ok() {
            // Reading from a slice cannot fail. After the peer's `close_notify` nothing is read.
            if tls.read_tls(&mut bytes).is_ok_and(|count| count == 0) {
                break;
            }
            result = tls.process_new_packets().map(|state| {
                let begin = plain.len();
                plain.resize(begin + state.plaintext_bytes_to_read(), 0);
                // This many bytes are available.
                let _ = tls.reader().read_exact(&mut plain[begin..]);
                self.finished |= state.peer_has_closed();
            });
        }
        self.flush();
        result
    }

    /// Appends the pending output of TLS to `out`.
    pub(crate) fn flush(&mut self) {
        if let Some(tls) = &mut self.tls {
            while tls.wants_write() && tls.write_tls(&mut self.out).is_ok() {}
        }
    }

    /// Queues a `close_notify`.
    pub(crate) fn finish(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
        self.flush();
    }

    /// Encrypts the machine's pending bytes, up to [`ENCRYPT_AHEAD`] bytes ahead of the transport.
    pub(crate) fn encrypt<M: Machine>(&mut self, machine: &M) {
        if matches!(self.peer, Peer::Unknown) || self.failed {
            return;
        }
        while self.out.len() - self.sent < ENCRYPT_AHEAD {
            let mut slices = [IoSlice::new(&[]); MAX_CHUNKS];
            let mut count = 0;
            let mut length = 0;
            while count < MAX_CHUNKS && length < RECORD {
                let chunk = machine.pending(self.conn, self.encrypted + length);
                let chunk = &chunk[..chunk.len().min(RECORD - length)];
                if chunk.is_empty() {
                    break;
                }
                slices[count] = IoSlice::new(chunk);
                count += 1;
                length += chunk.len();
            }
            let Some(tls) = self.tls.as_mut().filter(|_| length > 0) else {
                if self.is_client && self.out.is_empty() {
                    self.out.shrink_to(IDLE_CAPACITY);
                }
                return;
            };
            let Ok(taken @ 1..) = tls.writer().write_vectored(&slices[..count]) else {
                return;
            };
            self.flush();
            self.records.push_back((self.out.len(), taken));
            self.encrypted += taken;
        }
    }

    /// Records that the transport has taken `count` bytes. Returns the number of plaintext bytes
    /// that are completely sent with them.
    pub(crate) fn take(&mut self, count: usize) -> usize {
        self.sent += count;
        let mut plain = 0;
        while let Some(&(end, length)) = self.records.front()
            && end <= self.sent
        {
            self.records.pop_front();
            plain += length;
        }
        self.encrypted -= plain;
        if self.sent >= ENCRYPT_AHEAD || self.sent == self.out.len() {
            self.out.drain(..self.sent);
            for (end, _) in &mut self.records {
                *end -= self.sent;
            }
            self.sent = 0;
        }
        plain
    }

    /// Checks that the peer identifies itself, and returns what to pass to the machine. `None` ends
    /// the session.
    pub(crate) fn admit(&mut self, plain: Vec<u8>) -> Option<Vec<u8>> {
        match &mut self.peer {
            Peer::Unknown => plain.is_empty().then_some(plain),
            Peer::Trusted | Peer::Client(_) => Some(plain),
            Peer::MustIdentify { line, received } => {
                let count = plain.len().min(line.len() - *received);
                if plain[..count] != line[*received..*received + count] {
                    return None;
                }
                *received += count;
                if *received == line.len() {
                    self.peer = Peer::Trusted;
                }
                Some(plain)
            }
        }
    }

    /// Returns when the first certificate of the peer's chain expires, among its own and the
    /// intermediate ones that are still valid at `wall`.
    pub(crate) fn next_expiry(&self, wall: SystemTime) -> SystemTime {
        let chain = self.tls.as_ref().and_then(|tls| tls.peer_certificates());
        let intermediates = chain.unwrap_or_default().iter().skip(1);
        intermediates
            // A certificate is accepted throughout the second that it names.
            .filter_map(|der| Some(identity::read(der)?.not_after + SECOND))
            .filter(|expiry| *expiry > wall)
            .fold(self.leaf_not_after, SystemTime::min)
    }

    /// Reads the identity and the expiry of the peer's certificate, once the handshake is complete.
    pub(crate) fn identify(&mut self, nodes: &NodeNames) -> Result<Identity, Unidentified> {
        let certificates = self.tls.as_ref().and_then(|tls| tls.peer_certificates());
        let certificate = certificates.and_then(<[_]>::first);
        let read = certificate.and_then(|der| identity::read(der));
        let read = read.ok_or(Unidentified::Unknown(None))?;
        self.leaf_not_after = read.not_after;
        self.not_after = self.next_expiry(SystemTime::UNIX_EPOCH);
        let identity = read.identify(nodes)?;
        self.identity = Some(identity.clone());
        Ok(identity)
    }
}
