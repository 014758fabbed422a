//! The connection of a chat to its grid: a thread that connects to one server after another.

use crate::commands::connection::{Dialler, Stream};
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

/// The maximum length of a line from the server, in bytes. Longer lines are truncated.
const LINE: u64 = 64 << 10;
/// The pause after no server has responded.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a server may accept no data before a write fails.
const WRITE: Duration = Duration::from_secs(2);

/// An event of the connection.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    Connected(Stream, SocketAddr),
    Line(String),
    Disconnected,
    /// No server responds.
    Unreachable,
}

/// Starts a thread that connects to `servers` in turn, until the receiver is dropped.
pub(crate) fn spawn<T: From<ConnectionEvent> + Send + 'static>(
    mut servers: Vec<SocketAddr>,
    dialler: Dialler,
    to: SyncSender<T>,
) {
    thread::spawn(move || {
        loop {
            if let Ok((stream, server)) = Stream::connect_any(&servers, dialler.0.as_ref()) {
                if read(stream, server, &to).is_none() {
                    return;
                }
                // The server that has just failed is tried last.
                let failed = servers.iter().position(|other| *other == server);
                servers.rotate_left(failed.map_or(0, |index| index + 1));
            } else {
                if to.send(ConnectionEvent::Unreachable.into()).is_err() {
                    return;
                }
                thread::sleep(PAUSE);
            }
        }
    });
}

/// Reads until the connection ends. Returns `None` if the receiver was dropped.
fn read<T: From<ConnectionEvent>>(
    stream: Stream,
    server: SocketAddr,
    to: &SyncSender<T>,
) -> Option<()> {
    let _ = stream.socket().set_write_timeout(Some(WRITE));
    to.send(ConnectionEvent::Connected(stream.clone(), server).into())
        .ok()?;
    let mut reads = BufReader::new(stream);
    let mut line = Vec::new();
    loop {
        line.clear();
        let taken = reads.by_ref().take(LINE).read_until(b'\n', &mut line);
        if !matches!(taken, Ok(1..)) {
            return to.send(ConnectionEvent::Disconnected.into()).ok();
        }
        if line.pop_if(|last| *last == b'\n').is_none() && reads.skip_until(b'\n').is_err() {
            return to.send(ConnectionEvent::Disconnected.into()).ok();
        }
        let line = String::from_utf8_lossy(&line).into_owned();
        to.send(ConnectionEvent::Line(line).into()).ok()?;
    }
}
