//! Frames from a client of the key-value store, split into chunks in several ways. Every reply is a
//! whole frame. If the connection stays open, only replies to `status` may depend on the split.

use chatroom_core::{MASTERS, Node};
use chatroom_machine::*;
use chatroom_paxos::*;

/// Sends `data` after a first frame: all at once, in chunks of a few bytes, and byte by byte.
pub(crate) fn client_frames(data: &[u8]) {
    let stream = [b"6-status", data].concat();
    let whole = replies(&stream, stream.len());
    let few = usize::from(data.first().copied().unwrap_or(0) % 16 + 2);
    for length in [few, 1] {
        let cut = replies(&stream, length);
        // A client that sends an invalid frame or `crash` may lose replies that are still pending.
        if let (Some(whole), Some(cut)) = (&whole, &cut) {
            assert_eq!(whole, cut, "in pieces of {length} bytes");
        }
    }
}

/// Returns the replies to a stream, except those to `status`, or `None` if the connection did not
/// stay open.
pub(crate) fn replies(stream: &[u8], length: usize) -> Option<Vec<Vec<u8>>> {
    let (replies, is_open) = converse(stream, length);
    is_open.then_some(replies)
}

/// Sends a stream in pieces of `length` bytes. Returns those replies, and whether the connection is
/// still open.
pub(crate) fn converse(stream: &[u8], length: usize) -> (Vec<Vec<u8>>, bool) {
    let mut config = chatroom_paxos::Config::new(0, 1);
    config.limits.text = 300;
    let server = Node::<Paxos<Sessions<KeyValue>>>::new(config).expect("a valid configuration");
    let checks = Checks::thorough().panicking().only(Side::Machine);
    let mut server = Checked::new(server, checks);
    let now = Instant::ZERO;
    server.handle_start(now);
    let client = server.handle_accepted(now, MASTERS, Incoming::default());
    let client = client.expect("room");
    let mut read = Vec::new();
    let mut is_open = true;
    for piece in stream.chunks(length) {
        is_open &= server.handle_bytes(now, client, piece).is_ok();
        is_open &= store(&mut server);
        while let piece @ [_, ..] = server.pending(client, 0) {
            let count = piece.len();
            read.extend_from_slice(piece);
            is_open &= server.handle_sent(now, client, count).is_ok();
            is_open &= store(&mut server);
        }
    }
    let mut replies = Vec::new();
    let mut rest = &read[..];
    while let Some(hyphen) = rest.iter().position(|byte| *byte == b'-') {
        let length = std::str::from_utf8(&rest[..hyphen]).expect("digits");
        let end = hyphen + 1 + length.parse::<usize>().expect("a length");
        let reply = &rest[hyphen + 1..end];
        if !reply.starts_with(b"status ") {
            replies.push(reply.to_vec());
        }
        rest = &rest[end..];
    }
    assert_eq!(rest, b"", "a reply in a frame");
    (replies, is_open)
}

/// Reports unsaved records as durable until none are left. Returns false if the client's connection
/// or the server ended.
fn store(server: &mut Checked<Node<Paxos<Sessions<KeyValue>>>>) -> bool {
    let mut is_open = true;
    loop {
        while let Some(action) = server.poll() {
            is_open &= !matches!(action, Action::Close(_) | Action::Halt(_));
        }
        let mut stored = false;
        for volume in [LOG, SNAPSHOT] {
            let unsaved = (0..).take_while(|skip| server.unsaved(volume, *skip).is_some());
            let count = unsaved.count();
            if count > 0 {
                let result = server.handle_stored(Instant::ZERO, volume, count);
                result.expect("they were unsaved");
                stored = true;
            }
        }
        if !stored {
            return is_open;
        }
    }
}
