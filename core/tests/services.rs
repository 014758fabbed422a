//! The clients, limits and failures of one service do not affect the others on its node.

use chatroom_core::{
    CloseReason, Config, ConfigError, Context, Greets, LINKS, Limits, MASTERS, NoEvent, Node,
    Protocol, Receipt, ServiceList, Services,
};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Disconnect, Duration, Halt, Incoming, Instant, Machine, Volume,
    VolumeId, VolumeKind, gather,
};

const LOG: VolumeId = VolumeId(0);

/// A shop with a name, which stores its orders.
#[derive(Clone, Debug, Hash)]
struct Shop {
    name: String,
    orders: Vec<String>,
    is_full: bool,
}

impl Shop {
    fn connected(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn) {
        cx.reply(client, format!("{}!\n", self.name).as_bytes());
    }
}

impl Protocol for Shop {
    const WORD: &'static str = "shop";
    const VERSION: u32 = 3;
    const OLDEST_VERSION: u32 = 2;
    const GREETS: Option<Greets<Self>> = Some(Greets {
        connected: Self::connected,
    });
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "orders",
        kind: VolumeKind::Log,
    }];
    type Event = NoEvent;
    type Options = String;
    type Command<'a> = &'a str;

    fn new(config: &Config<String>) -> Self {
        Self {
            name: config.protocol.clone(),
            orders: Vec::new(),
            is_full: false,
        }
    }

    fn longest_command(_: &Limits) -> usize {
        100
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        match line {
            "" => Err("an empty line".into()),
            _ => Ok(line),
        }
    }

    fn recovered(&mut self, _: VolumeId, _: u64, record: &[u8]) {
        let order = String::from_utf8_lossy(record).into_owned();
        self.orders.push(order);
    }

    fn refusal(&self) -> Option<&str> {
        (self.name == "burnt").then_some("the orders are unreadable")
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

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, command: &str) {
        match command {
            "orders" => {
                let line = format!("{}: {}\n", self.name, self.orders.join(" "));
                cx.reply(client, line.as_bytes());
            }
            "close" => self.is_full = true,
            "crash" => cx.crash(),
            _ => {
                self.orders.push(command.to_owned());
                cx.store(LOG, command.as_bytes());
            }
        }
    }

    fn is_full(&self) -> bool {
        self.is_full
    }
}

/// A server with a shop for tea and one for cake, whose disk and clients are always fast.
struct Server {
    node: Checked<Node<Services>>,
    now: Instant,
    /// Everything that the clients received, and what happened to their connections.
    seen: String,
}

fn shops() -> ServiceList {
    ServiceList::new()
        .with::<Shop>("tea", "tea".into())
        .with::<Shop>("cake", "cake".into())
}

impl Server {
    fn new(servers: u32) -> Self {
        Self::with(servers, shops())
    }

    fn with(servers: u32, services: ServiceList) -> Self {
        let mut config = Config::new(0, servers);
        config.incarnation = 1;
        config.protocol = services;
        let node = Node::new(config).expect("within bounds");
        let mut server = Self {
            node: Checked::new(node, Checks::thorough().panicking()),
            now: Instant::ZERO,
            seen: String::new(),
        };
        server.node.handle_recovery_done(server.now, LOG, 0);
        server.node.handle_start(server.now);
        server.drain();
        server
    }

    fn drain(&mut self) {
        while let Some(action) = self.node.poll() {
            match action {
                Action::Send(conn) => {
                    let bytes = gather(&self.node, conn, usize::MAX).into_owned();
                    self.seen += &String::from_utf8_lossy(&bytes);
                    self.node
                        .handle_sent(self.now, conn, bytes.len())
                        .expect("it was pending");
                }
                Action::Store(volume) => {
                    let records = (0..).take_while(|at| self.node.unsaved(volume, *at).is_some());
                    let count = records.count();
                    self.node
                        .handle_stored(self.now, volume, count)
                        .expect("they were unsaved");
                }
                Action::Close(_) => self.seen += "closed\n",
                Action::Pause(_) => self.seen += "paused\n",
                Action::Halt(how) => self.seen += &format!("{how:?}\n"),
                Action::Dial { .. }
                | Action::Resume(_)
                | Action::PauseAccept(_)
                | Action::ResumeAccept(_)
                | Action::Discard { .. }
                | Action::Event(_) => {}
            }
        }
    }

    fn open(&mut self) -> Conn {
        let remote = Incoming::default();
        let conn = self.node.handle_accepted(self.now, MASTERS, remote);
        self.drain();
        conn.expect("there is room")
    }

    fn say(&mut self, client: Conn, text: &str) {
        self.node
            .handle_bytes(self.now, client, text.as_bytes())
            .expect("it is open");
        self.drain();
    }

    fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(timeout) = self.node.poll_timeout().filter(|timeout| timeout.at <= end) {
            self.now = timeout.at.max(self.now);
            self.node.handle_timeout(self.now);
            self.drain();
        }
        self.now = end;
    }

    fn take(&mut self) -> String {
        core::mem::take(&mut self.seen)
    }
}

#[test]
fn first_line_may_name_a_service() {
    for (text, expected) in [
        ("a\norders\n", "tea!\ntea: a\n"),
        ("service cake\nb\norders\n", "tea!\ncake!\ncake: b\n"),
        ("service tea\nc\norders\n", "tea!\ntea: c\n"),
        ("service\norders\n", "tea!\ntea: service\n"),
        ("a\nservice cake\norders\n", "tea!\ntea: a service cake\n"),
        (
            "service pie\norders\n",
            "tea!\nerror unknown service \"pie\": expected tea, cake\nclosed\n",
        ),
    ] {
        for length in 1..=text.len() {
            let mut server = Server::new(1);
            let client = server.open();
            for chunk in text.as_bytes().chunks(length) {
                let chunk = str::from_utf8(chunk).expect("ASCII");
                if !server.seen.contains("closed") {
                    server.say(client, chunk);
                }
            }
            assert_eq!(server.take(), expected, "{text:?} in pieces of {length}");
        }
    }
}

#[test]
fn last_line_of_a_client_counts() {
    let mut server = Server::new(1);
    let client = server.open();
    server.say(client, "orders\nserv");
    let second = server.open();
    server.say(second, "serv");
    server
        .node
        .handle_disconnected(server.now, second, Disconnect::Finished)
        .expect("it is open");
    server.drain();
    assert_eq!(server.take(), "tea!\ntea: \ntea!\nclosed\n");
}

#[test]
fn full_service_stops_only_its_own_clients() {
    let mut server = Server::new(1);
    let tea = server.open();
    let cake = server.open();
    server.say(cake, "service cake\n");
    server.take();
    server.say(tea, "close\n");
    assert_eq!(server.take(), "paused\n");
    server.say(cake, "orders\n");
    assert_eq!(server.take(), "cake: \n");
}

#[test]
fn crashed_service_comes_back_alone() {
    let mut server = Server::new(1);
    let tea = server.open();
    let cake = server.open();
    server.say(cake, "service cake\n");
    server.say(cake, "sponge\n");
    server.say(tea, "green\n");
    server.take();
    server.say(tea, "crash\n");
    assert_eq!(server.take(), "closed\n");
    assert_eq!(
        server.node.machine().unready().as_deref(),
        Some("tea: is down: it crashed")
    );
    // This one waits.
    let tea = server.open();
    server.say(tea, "orders\n");
    server.say(cake, "orders\n");
    assert_eq!(server.take(), "paused\ncake: sponge\n");
    server.wait(Duration::from_millis(600));
    assert_eq!(server.take(), "tea!\ntea: green\n");
    assert_eq!(server.node.machine().unready(), None);
    server.node.handle_shutdown(server.now);
    server.drain();
    assert!(server.take().ends_with(&format!("{:?}\n", Halt::Done)));
}

#[test]
fn node_crashes_with_an_essential_service() {
    let mut server = Server::with(1, shops().essential());
    let tea = server.open();
    let cake = server.open();
    server.say(cake, "service cake\n");
    server.say(tea, "crash\n");
    assert!(server.take().ends_with("closed\n"));
    server.say(cake, "crash\n");
    assert!(server.take().ends_with(&format!("{:?}\n", Halt::Crash)));
}

#[test]
fn node_refuses_its_files_with_an_essential_service() {
    let services = || shops().with::<Shop>("toast", "burnt".into());
    assert_eq!(Server::with(1, services()).node.refusal(), None);
    let mut server = Server::with(1, services().essential());
    assert_eq!(server.node.refusal(), Some("the orders are unreadable"));
    assert!(server.take().ends_with(&format!("{:?}\n", Halt::Crash)));
}

/// What peers may send, and whether their link survives it.
#[test]
fn only_invalid_messages_end_a_link() {
    for (lines, closes) in [
        ("services 1 has\n", false),
        ("services 1 has tea shop pie shop\n", false),
        (
            "services 1 open 7 tea\nservices 1 7 ping 1\nservices 1 end 7\n",
            false,
        ),
        (
            "services 1 open 7 tea\nservices 1 \n10-7 ping 1\n\nservices 1 end 7\n",
            false,
        ),
        // The service closes this channel.
        (
            "services 1 open 7 tea\nservices 1 \n12-7 nonsense\n\n",
            false,
        ),
        (
            "services 1 open 7 pie\nservices 1 7 ping 1\nservices 1 end 8\n",
            false,
        ),
        ("services 1 open 7 tea\nservices 1 open 7 tea\n", true),
        ("services 1 open 7 tea\nservices 1 open 8 tea\n", true),
        ("services 1 open x tea\n", true),
        ("services 1 open\n", true),
        ("services 1 end\n", true),
        ("services 1 shut 7\n", true),
        ("services 1 \n1-\n", true),
        ("services 1 \n0-\n", true),
        ("services 1 \n3-7 x", true),
        ("services 1 \nx-\n", true),
        ("services 1 \n99999999999-x\n", true),
    ] {
        let mut server = Server::new(2);
        let remote = Incoming::default();
        let link = server.node.handle_accepted(server.now, LINKS, remote);
        let link = link.expect("there is room");
        server.say(link, "ping 1\nhello services 1 2 9\n");
        server.say(link, lines);
        assert_eq!(
            server.seen.contains("closed"),
            closes,
            "{lines:?}: {}",
            server.seen
        );
    }
}

#[test]
fn a_service_refuses_an_outdated_peer() {
    let mut server = Server::new(2);
    let link = server
        .node
        .handle_accepted(server.now, LINKS, Incoming::default());
    let link = link.expect("there is room");
    server.say(link, "ping 1\nhello services 1 2 9\n");
    server.say(link, "services 1 has tea shop cake shop\n");
    for (channel, name, version) in [(7, "tea", 1), (8, "cake", 2)] {
        server.say(link, &format!("services 1 open {channel} {name}\n"));
        let body = format!("{channel} ping 1\nhello shop 1 2 9 messages={version}\n\n");
        server.say(link, &format!("services 1 \n{}-{body}", body.len()));
    }
    let seen = server.take();
    assert!(seen.contains("end 7") && !seen.contains("end 8"), "{seen}");
    let warning = chatroom_core::Warning::OutdatedPeer {
        peer: 1,
        word: "shop",
        version: 1,
        oldest: 2,
    };
    assert_eq!(server.node.machine().warnings(), [warning]);
}

#[test]
fn names_of_services_are_checked() {
    let check = |services: &[&str]| {
        let mut config = Config::<ServiceList>::new(0, 1);
        for name in services {
            config.protocol = config.protocol.with::<Shop>(name, String::new());
        }
        Node::<Services>::check(&config)
    };
    assert_eq!(check(&["a", "b"]), Ok(()));
    for (services, name) in [(&[][..], ""), (&["a", "a"], "a"), (&["a", "b c"], "b c")] {
        assert_eq!(check(services), Err(ConfigError::Service(name.into())));
    }
}
