//! An asynchronous client of our store that sends what the client libraries send: length-prefixed
//! frames, with writes in a session, which deduplicates retries.

use super::workloads::{Connection, Watch};
use crate::Res;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

struct Socket {
    stream: BufReader<TcpStream>,
    reply: Vec<u8>,
}

impl Socket {
    async fn connect(port: u16) -> Res<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
            reply: Vec::new(),
        })
    }

    /// Sends `head` and `value` as one frame, and returns the rest of a reply that begins with
    /// `expected`.
    async fn ask(&mut self, head: &str, value: &[u8], expected: &str) -> Res<&[u8]> {
        let mut frame = format!("{}-{head}", head.len() + value.len()).into_bytes();
        frame.extend_from_slice(value);
        self.stream.write_all(&frame).await?;
        self.reply.clear();
        if self.stream.read_until(b'-', &mut self.reply).await? == 0 {
            return Err("the server closed the connection".into());
        }
        self.reply.resize(number(&self.reply, 0)?, 0);
        self.stream.read_exact(&mut self.reply).await?;
        let rest = self.reply.strip_prefix(expected.as_bytes());
        rest.ok_or_else(|| {
            format!(
                "{head:?} was answered with \"{}\"",
                self.reply.escape_ascii()
            )
            .into()
        })
    }
}

/// Parses one of the numbers with which `text` begins.
fn number(text: &[u8], index: usize) -> Res<usize> {
    let digits = text.split(|byte| !byte.is_ascii_digit()).nth(index);
    Ok(str::from_utf8(digits.unwrap_or_default())?.parse()?)
}

pub(super) struct Framed {
    socket: Socket,
    session: usize,
    writes: u64,
}

impl Connection for Framed {
    type Watch = LongPoll;

    async fn open(port: u16) -> Res<Self> {
        let mut socket = Socket::connect(port).await?;
        let session = number(socket.ask("session", b"", "session ").await?, 0)?;
        Ok(Self {
            socket,
            session,
            writes: 0,
        })
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Res<()> {
        self.writes += 1;
        let head = format!(
            "@{} {} put {}-{key} {}-",
            self.session,
            self.writes,
            key.len(),
            value.len()
        );
        self.socket.ask(&head, value, "ok").await?;
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Res<usize> {
        let head = format!("get {}-{key}", key.len());
        number(self.socket.ask(&head, b"", "value ").await?, 0)
    }

    async fn watch(port: u16, prefix: String) -> Res<LongPoll> {
        let mut socket = Socket::connect(port).await?;
        let revision = number(socket.ask("revision", b"", "revision ").await?, 0)?;
        Ok(LongPoll {
            socket,
            prefix,
            revision,
        })
    }
}

pub(super) struct LongPoll {
    socket: Socket,
    prefix: String,
    revision: usize,
}

impl Watch for LongPoll {
    async fn changes(&mut self) -> Res<usize> {
        let head = format!("wait 10000 watch {} {}", self.revision, self.prefix);
        let reply = self.socket.ask(&head, b"", "changes ").await?;
        self.revision = number(reply, 0)?;
        number(reply, 1)
    }
}
