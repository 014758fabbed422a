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

    async fn ask(&mut self, head: &str, value: &[u8], expected: &str) -> Res<&[u8]> {
        self.send(head, value).await?;
        self.receive(expected).await
    }

    /// Sends `head` and `value` as one frame.
    async fn send(&mut self, head: &str, value: &[u8]) -> Res<()> {
        let mut frame = format!("{}-{head}", head.len() + value.len()).into_bytes();
        frame.extend_from_slice(value);
        Ok(self.stream.write_all(&frame).await?)
    }

    /// Returns the rest of the next reply, which must begin with `expected`.
    async fn receive(&mut self, expected: &str) -> Res<&[u8]> {
        self.reply.clear();
        if self.stream.read_until(b'-', &mut self.reply).await? == 0 {
            return Err("the server closed the connection".into());
        }
        self.reply.resize(number(&self.reply, 0)?, 0);
        self.stream.read_exact(&mut self.reply).await?;
        let rest = self.reply.strip_prefix(expected.as_bytes());
        rest.ok_or_else(|| {
            format!(
                "the reply \"{}\": expected {expected:?}",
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

impl Framed {
    /// Returns the session's next put, up to its value.
    fn next_put(&mut self, key: &str, value: &[u8]) -> String {
        self.writes += 1;
        let Self {
            session, writes, ..
        } = self;
        format!(
            "@{session} {writes} put {}-{key} {}-",
            key.len(),
            value.len()
        )
    }
}

impl Connection for Framed {
    type Watch = Subscription;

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
        let head = self.next_put(key, value);
        self.socket.ask(&head, value, "ok").await?;
        Ok(())
    }

    async fn alternate(&mut self, keys: Vec<String>, value: &[u8]) -> Res<()> {
        for key in &keys {
            let head = self.next_put(key, value);
            self.socket.send(&head, value).await?;
            self.socket
                .send(&format!("get {}-{key}", key.len()), b"")
                .await?;
        }
        for expected in ["ok", "value "].repeat(keys.len()) {
            self.socket.receive(expected).await?;
        }
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Res<usize> {
        let head = format!("get {}-{key}", key.len());
        number(self.socket.ask(&head, b"", "value ").await?, 0)
    }

    async fn watch(port: u16, prefix: String) -> Res<Subscription> {
        let mut socket = Socket::connect(port).await?;
        let revision = number(socket.ask("revision", b"", "revision ").await?, 0)?;
        let head = format!("wait 30000 subscribe {revision} {prefix}");
        socket.send(&head, b"").await?;
        Ok(Subscription(socket))
    }
}

pub(super) struct Subscription(Socket);

impl Watch for Subscription {
    async fn changes(&mut self) -> Res<usize> {
        number(self.0.receive("changes ").await?, 1)
    }
}
