//! Messages of any bytes arrive as they were sent, in order, and once, however the stream is cut
//! and whenever the link breaks.

use chatroom_core::{
    CloseReason, Config, Context, FastPaths, Frames, LINKS, Limits, MASTERS, NoEvent, Node,
    Protocol, Receipt, Resumes,
};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Duration, Incoming, Instant, Machine,
    gather,
};
use chatroom_test_drivers::Solo;
use proptest::collection::vec;
use proptest::prelude::*;

/// Broadcasts each frame of a client and confirms it, or sends it to server 1 if its length is even.
/// Keeps what it receives.
#[derive(Clone, Debug, Hash)]
struct Relay(Vec<Vec<u8>>);

impl Protocol for Relay {
    const WORD: &'static str = "relay";
    const BYTES: bool = true;
    const RESUMES: Option<Resumes<Self>> = Some(Resumes {
        lost: |_, _, _, _| {},
    });
    const FRAMES: Option<Frames<Self>> = Some(Frames {
        parse: |_, frame| Ok(frame),
        ..Frames::TEXT
    });
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        batch: Some(|relay, batch| batch.pass_to(relay)),
        ..FastPaths::NONE
    };
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = &'a [u8];

    fn new(_: &Config) -> Self {
        Self(Vec::new())
    }

    fn longest_command(_: &Limits) -> usize {
        1000
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a [u8], String> {
        Ok(line.as_bytes())
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.0.push(body.to_vec());
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, body: &[u8]) {
        match body.len() % 2 {
            0 => cx.send(1, body),
            _ => cx.broadcast(body),
        }
        cx.reply(client, b"ok\n");
        if body == b"urgent" {
            cx.reply_first();
        }
    }
}

type Server = Checked<Node<Relay>>;

fn server(id: u32) -> Server {
    let mut config = Config::new(id, 2);
    config.incarnation = 1;
    let node = Node::new(config).expect("within bounds");
    Checked::new(node, Checks::thorough().panicking())
}

/// Two servers and their link.
struct Pair {
    now: Instant,
    servers: [Server; 2],
    link: Option<[Conn; 2]>,
}

impl Pair {
    /// Performs the actions of both servers. Returns whether there were any.
    fn drain(&mut self) -> bool {
        let mut any = false;
        for at in 0..2 {
            while let Some(action) = self.servers[at].poll() {
                any = true;
                if let Action::Dial { conn, .. } = action {
                    let remote = Incoming::default();
                    let other = self.servers[1 - at].handle_accepted(self.now, LINKS, remote);
                    let mut link = [conn; 2];
                    link[1 - at] = other.expect("there is room");
                    self.link = Some(link);
                    self.servers[at]
                        .handle_dialled(self.now, conn, Dialled::Connected)
                        .expect("it was dialled");
                } else if let Action::Close(conn) = action {
                    panic!("a server closed {conn}");
                }
            }
        }
        any
    }

    /// Moves at most `most` bytes in each direction. Returns whether there were any.
    fn transfer(&mut self, most: usize) -> bool {
        let mut any = self.drain();
        for from in 0..2 {
            let Some(link) = self.link else { continue };
            let bytes = gather(&self.servers[from], link[from], most).into_owned();
            if !bytes.is_empty() {
                any = true;
                let count = bytes.len();
                self.servers[from]
                    .handle_sent(self.now, link[from], count)
                    .expect("it was pending");
                self.servers[1 - from]
                    .handle_bytes(self.now, link[1 - from], &bytes)
                    .expect("it is open");
                self.drain();
            }
        }
        any
    }

    fn break_link(&mut self) {
        if let Some(link) = self.link.take() {
            for (server, conn) in self.servers.iter_mut().zip(link) {
                server
                    .handle_disconnected(self.now, conn, Disconnect::Broken)
                    .expect("it is open");
            }
        }
        self.drain();
    }

    /// Lets time pass until the servers are linked.
    fn wait(&mut self) {
        while self.link.is_none() {
            self.now = self.now + Duration::from_millis(10);
            self.servers
                .iter_mut()
                .for_each(|node| node.handle_timeout(self.now));
            self.drain();
        }
    }
}

proptest! {
    #[test]
    fn any_bytes_arrive(
        bodies in vec(prop_oneof![vec(any::<u8>(), 1..40), vec(b'\n'..b'0', 1..9)], 1..20),
        pieces in vec(1usize..60, 1..40),
        breaks in vec(any::<bool>(), 20),
    ) {
        let mut pair = Pair {
            now: Instant::ZERO,
            servers: [server(0), server(1)],
            link: None,
        };
        for server in &mut pair.servers {
            server.handle_start(pair.now);
        }
        pair.drain();
        pair.wait();
        while pair.transfer(usize::MAX) {}
        let client = pair.servers[0]
            .handle_accepted(pair.now, MASTERS, Incoming::default())
            .expect("there is room");
        let mut pieces = pieces.into_iter().cycle();
        for (body, breaks) in bodies.iter().zip(breaks) {
            let frame = [format!("{}-", body.len()).as_bytes(), body].concat();
            pair.servers[0].handle_bytes(pair.now, client, &frame).expect("it is open");
            pair.transfer(pieces.next().unwrap_or(1));
            if breaks {
                pair.break_link();
                pair.wait();
            }
        }
        while pair.transfer(pieces.next().unwrap_or(1)) {}
        prop_assert_eq!(&pair.servers[1].machine().protocol().0, &bodies);
    }
}

/// Returns a server with a link and a client, whose actions were all taken.
fn linked() -> (Server, Conn, Conn) {
    let now = Instant::ZERO;
    let mut server = server(0);
    server.handle_start(now);
    let remote = Incoming::default();
    let [link, client] = [LINKS, MASTERS].map(|listener| {
        while server.poll().is_some() {}
        let conn = server.handle_accepted(now, listener, remote);
        conn.expect("there is room")
    });
    while server.poll().is_some() {}
    receive(&mut server, link, b"ping 1\nhello relay 1 2 9\n");
    (server, link, client)
}

/// Returns the connections on which the server sends after these bytes, in order.
fn receive(server: &mut Server, conn: Conn, bytes: &[u8]) -> Vec<Conn> {
    let handled = server.handle_bytes(Instant::ZERO, conn, bytes);
    handled.expect("it is open");
    let mut sends = Vec::new();
    while let Some(action) = server.poll() {
        if let Action::Send(conn) = action {
            sends.push(conn);
        }
    }
    sends
}

#[test]
fn batch_ends_at_a_frame() {
    let (mut server, link, _) = linked();
    let mut bodies: Vec<_> = (0..6).map(|at| format!("the text number {at}")).collect();
    let lines: String = bodies
        .iter()
        .map(|body| format!("relay 1 {body}\n"))
        .collect();
    // The frame looks like a message.
    let input = lines + "relay 1 \n25-relay 1 inside a frame\n!\n";
    bodies.push("relay 1 inside a frame\n!".into());
    receive(&mut server, link, input.as_bytes());
    let Relay(received) = server.machine().protocol();
    assert!(received.iter().eq(bodies.iter().map(String::as_bytes)));
    assert_eq!(server.machine().counters().deliveries, 7);
}

#[test]
fn reply_leaves_first_on_request() {
    for (command, is_first) in [(b"6-normal", false), (b"6-urgent", true)] {
        let (mut server, link, client) = linked();
        let greeting = gather(&server, link, usize::MAX).len();
        let sent = server.handle_sent(Instant::ZERO, link, greeting);
        sent.expect("it was pending");
        while server.poll().is_some() {}
        let order = if is_first {
            [client, link]
        } else {
            [link, client]
        };
        assert_eq!(receive(&mut server, client, command), order);
    }
}

/// A peer whose protocol knows only lines reads those of a protocol that sends any bytes.
#[test]
fn lines_stay_lines() {
    let (mut server, link, client) = linked();
    receive(&mut server, client, b"5-hello3-a\nb");
    let sent = gather(&server, link, usize::MAX).into_owned();
    let sent = String::from_utf8_lossy(&sent);
    assert!(
        sent.ends_with("\nrelay 0 hello\nrelay 0 \n4-a\nb\n"),
        "{sent}"
    );
}

#[test]
fn a_client_that_sends_frames_gets_the_status_as_a_frame() {
    let now = Instant::ZERO;
    let mut server = server(0);
    server.handle_start(now);
    while server.poll().is_some() {}
    let client = server.handle_accepted(now, MASTERS, Incoming::default());
    let client = client.expect("there is room");
    server.handle_bytes(now, client, b"6-status").unwrap();
    while server.poll().is_some() {}
    let reply = String::from_utf8(gather(&server, client, usize::MAX).into()).unwrap();
    let (length, status) = reply.split_once('-').unwrap();
    assert!(status.starts_with("status id=0 "), "{reply}");
    assert_eq!(length.parse(), Ok(status.len()));
}

/// Sends only text, but broadcasts the first byte of each command.
#[derive(Clone, Debug, Hash)]
struct Initials;

impl Protocol for Initials {
    const WORD: &'static str = "initials";
    const FAST_PATHS: FastPaths<Self> = FastPaths {
        batch: Some(|initials, batch| batch.pass_to(initials)),
        ..FastPaths::NONE
    };
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = &'a str;

    fn new(_: &Config) -> Self {
        Self
    }

    fn longest_command(_: &Limits) -> usize {
        1000
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        _: &[u8],
    ) -> Result<Receipt, CloseReason> {
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, _: Conn, line: &str) {
        cx.broadcast(&line.as_bytes()[..1]);
    }
}

#[test]
#[cfg_attr(debug_assertions, should_panic = "a message that is not UTF-8")]
fn half_a_character_is_noticed_within_a_batch() {
    let node = Node::<Initials>::new(Config::new(0, 2)).expect("within bounds");
    let mut s = Solo::started(node);
    s.peer(1);
    let client = s.client();
    // The send log needs room for a padded line, and the input bytes after it.
    let others = "a\n".repeat(100);
    s.send(client, &format!("{others}\u{e4}\n{others}"));
}
