//! A protocol that does what its clients say, and a driver whose disk moves only on request.

use chatroom_core::{
    CloseReason, Config, Context, FailStop, FastPaths, LINKS, Limits, MASTERS, NoEvent, Node,
    Protocol, Receipt, Resumes,
};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Disconnect, Duration, Halt, Incoming, Instant, Machine, Side,
    Volume, VolumeId, VolumeKind, gather,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const fn log(name: &'static str) -> Volume {
    let kind = VolumeKind::Log;
    Volume { name, kind }
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Puppet<
    const FAIL_STOP: bool = false,
    const BYTES: bool = false,
    const RESUMES: bool = false,
> {
    /// The messages received, and the calls of `stored`.
    pub(crate) calls: Vec<String>,
    /// How many of `calls` preceded the last flush.
    pub(crate) flushed: usize,
    /// The client that gets a last reply when the node ends.
    last_client: Option<Conn>,
}

impl<const FAIL_STOP: bool, const BYTES: bool, const RESUMES: bool> Protocol
    for Puppet<FAIL_STOP, BYTES, RESUMES>
{
    const WORD: &'static str = "say";
    const VOLUMES: &'static [Volume] = &[log("first"), log("second")];
    const FLUSHES: bool = true;
    const FAIL_STOP: Option<FailStop<Self>> = if FAIL_STOP {
        Some(FailStop {
            failed: |_, _| {},
            revived: |_, _| {},
        })
    } else {
        None
    };
    const RESUMES: Option<Resumes<Self>> = if RESUMES {
        Some(Resumes {
            lost: |_, _, _, _| {},
        })
    } else {
        None
    };
    // Every test thus also shows that a batch changes nothing.
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        batch: Some(|puppet, batch| batch.pass_to(puppet)),
        ..FastPaths::NONE
    };
    const RESIZES: bool = RESUMES;
    const BYTES: bool = BYTES;
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = (&'a str, &'a str);

    fn new(_: &Config) -> Self {
        Self::default()
    }

    fn longest_command(_: &Limits) -> usize {
        2000
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<(&'a str, &'a str), String> {
        line.split_once(' ').ok_or_else(|| "no argument".into())
    }

    fn command(
        &mut self,
        cx: &mut Context<'_, NoEvent>,
        client: Conn,
        (word, text): Self::Command<'_>,
    ) {
        let volume = || VolumeId(text.parse().expect("a volume"));
        let body = text.replace('|', "\n");
        match word {
            "store" => _ = cx.store(volume(), b"record"),
            "aside" => _ = cx.store_aside(volume(), Arc::new(b"record".to_vec())),
            "own" => cx.send_when_durable(0, body.as_bytes()),
            "send" => cx.send_when_durable(1, body.as_bytes()),
            "all" => cx.broadcast_when_durable(body.as_bytes()),
            "reply" => cx.reply_when_durable(client, format!("{text}\n").as_bytes()),
            "now" => cx.reply(client, format!("{text}\n").as_bytes()),
            "finally" => self.last_client = Some(client),
            _ => panic!("unknown command {word}"),
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        match body {
            b"invalid" => return Err(CloseReason::Malformed),
            b"again" => cx.send_when_durable(peer, b"once more"),
            _ => {}
        }
        let body = String::from_utf8_lossy(body);
        self.calls.push(format!("{peer}: {body}"));
        Ok(Receipt::Kept)
    }

    fn stored(&mut self, _: &mut Context<'_, NoEvent>, _: VolumeId, _: u64) {
        self.calls.push("stored".into());
    }

    fn flush(&mut self, _: &mut Context<'_, NoEvent>) {
        self.flushed = self.calls.len();
    }

    fn ending(&mut self, cx: &mut Context<'_, NoEvent>) {
        if let Some(client) = self.last_client.take() {
            cx.store(VolumeId(0), b"record");
            cx.reply_when_durable(client, b"bye\n");
        }
    }
}

/// Server 0 of two. Its connections accept output immediately.
pub(crate) struct Server<P: Protocol = Puppet> {
    pub(crate) node: Checked<Node<P>>,
    pub(crate) now: Instant,
    received: BTreeMap<Conn, String>,
    pub(crate) closed: BTreeSet<Conn>,
    pub(crate) paused: BTreeSet<Conn>,
    pub(crate) halt: Option<Halt>,
}

impl<P: Protocol> Server<P> {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(configure: impl FnOnce(&mut Config<P::Options>)) -> Self {
        let mut config = Config::new(0, 2);
        configure(&mut config);
        let node = Node::new(config).expect("within bounds");
        let checks = Checks::thorough().panicking().only(Side::Machine);
        let mut server = Self {
            node: Checked::new(node, checks),
            now: Instant::ZERO,
            received: BTreeMap::new(),
            closed: BTreeSet::new(),
            paused: BTreeSet::new(),
            halt: None,
        };
        for volume in 0..server.node.volumes().len() {
            let volume = VolumeId(volume as u8);
            server.node.handle_recovery_done(server.now, volume, 0);
        }
        server.node.handle_start(server.now);
        server.drain();
        server
    }

    pub(crate) fn drain(&mut self) {
        while let Some(action) = self.node.poll() {
            if let Action::Send(conn) = action {
                let bytes = gather(&self.node, conn, usize::MAX).into_owned();
                *self.received.entry(conn).or_default() += &String::from_utf8_lossy(&bytes);
                // The connection may have been closed later in the same call.
                let _ = self.node.handle_sent(self.now, conn, bytes.len());
            } else if let Action::Close(conn) = action {
                self.closed.insert(conn);
            } else if let Action::Pause(conn) = action {
                self.paused.insert(conn);
            } else if let Action::Resume(conn) = action {
                self.paused.remove(&conn);
            } else if let Action::Halt(halt) = action {
                self.halt = Some(halt);
            }
        }
        self.node.check_invariants();
    }

    pub(crate) fn client(&mut self) -> Conn {
        let remote = Incoming::default();
        let conn = self.node.handle_accepted(self.now, MASTERS, remote);
        self.drain();
        conn.expect("there is room")
    }

    /// Begins a session with server 1.
    pub(crate) fn link(&mut self) -> Conn {
        let remote = Incoming::default();
        let conn = self.node.handle_accepted(self.now, LINKS, remote);
        let conn = conn.expect("there is room");
        self.drain();
        self.input(conn, "ping 1\n");
        assert_eq!(self.take(conn).lines().next(), Some("ping 0"));
        conn
    }

    pub(crate) fn input(&mut self, conn: Conn, text: &str) {
        let result = self.node.handle_bytes(self.now, conn, text.as_bytes());
        result.expect("it is open");
        self.drain();
    }

    pub(crate) fn disconnect(&mut self, conn: Conn, how: Disconnect) {
        let result = self.node.handle_disconnected(self.now, conn, how);
        result.expect("it is open");
        self.drain();
    }

    /// Makes up to `most` records of a volume durable, and returns how many there were.
    pub(crate) fn sync(&mut self, volume: u8, most: usize) -> usize {
        let volume = VolumeId(volume);
        let unsaved = (0..most).take_while(|skip| self.node.unsaved(volume, *skip).is_some());
        let count = unsaved.count();
        if count > 0 {
            let result = self.node.handle_stored(self.now, volume, count);
            result.expect("they were unsaved");
            self.drain();
        }
        count
    }

    /// Lets time pass, and fires every timer punctually.
    pub(crate) fn wait(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(timeout) = self.node.poll_timeout().filter(|next| next.at <= until) {
            self.now = self.now.max(timeout.at);
            self.node.handle_timeout(self.now);
            self.drain();
        }
        self.now = until;
    }

    /// Returns what was sent on a connection since the last call.
    pub(crate) fn take(&mut self, conn: Conn) -> String {
        self.received.remove(&conn).unwrap_or_default()
    }

    pub(crate) fn protocol(&self) -> &P {
        self.node.machine().protocol()
    }
}
