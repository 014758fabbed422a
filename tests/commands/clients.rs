//! The crate `chatroom-client` and `chatroom kv`, against real servers.

use crate::server::{
    GridFile, SLOW_SUSPICION, Server, Signal, TIMEOUT, chatroom, host, on, repeat_if_stalled, run,
    run_with, text, until,
};
use chatroom_client::{Agent, Chat, Config, Error, ErrorCode, Event, Store, Tls, Txn};
use std::fs;
use std::io::Write;
use std::process::Output;
use std::time::Duration;

/// Three servers of a grid's file, with certificates that they use if `has_tls`.
struct Service {
    addresses: Vec<String>,
    servers: Vec<Server>,
    file: GridFile,
}

impl Service {
    fn start(head: &str, tail: &str, has_tls: bool) -> Self {
        let hosts = [host(), host(), host()];
        let text = format!("{head}\n{}{tail}", on(&hosts));
        let file = if has_tls {
            GridFile::with_tls(&text)
        } else {
            GridFile::new(&text)
        };
        let mut options = format!("--log error {SLOW_SUSPICION}");
        if !head.is_empty() || !tail.is_empty() {
            options += &format!(" --state {}", file.folder().display());
        }
        Self {
            addresses: hosts.map(|host| format!("{host}:10000")).into(),
            servers: Vec::from([0, 1, 2].map(|id| file.server(hosts[id], id, &options))),
            file,
        }
    }

    fn store() -> Self {
        Self::start("protocol = \"kv\"", "", false)
    }

    fn config(&self) -> Config {
        Config::new(&self.addresses).unwrap().timeout(TIMEOUT)
    }

    fn server(&mut self, address: &str) -> &mut Server {
        let id = self.addresses.iter().position(|known| known == address);
        &mut self.servers[id.unwrap()]
    }

    fn kill(&mut self, address: &str) {
        self.server(address).end(Signal::KILL);
    }

    fn run(&self, words: &str, input: &[u8]) -> Output {
        let mut command = chatroom(words);
        command.env("CHATROOM_SERVERS", self.addresses.join(","));
        run_with(&mut command, input).unwrap()
    }
}

fn code<T: std::fmt::Debug>(outcome: Result<T, Error>) -> ErrorCode {
    outcome.unwrap_err().code
}

#[test]
fn store_takes_any_bytes_and_splits_scans() -> Result<(), Error> {
    repeat_if_stalled(|| {
        let grid = Service::store();
        let mut store = Store::new(grid.config());
        let all: Vec<u8> = (0..=255).collect();
        for word in [&b"-"[..], b"%-", b"3-a", b" a b ", b"\n", &all] {
            assert!(store.create(word, word)? && !store.create(word, "")?);
            assert!(store.cas(word, word, "")? && !store.cas(word, word, "x")?);
            assert_eq!(store.get(word)?, Some(vec![]));
            assert!(store.cas(word, "", word)? && !store.delete_if(word, "")?);
            assert_eq!(
                store.scan(word).next().unwrap()?,
                (word.into(), word.into())
            );
            assert!(store.delete_if(word, word)? && !store.delete(word)?);
            assert_eq!(store.get(word)?, None);
        }
        let pair = |at| (vec![b'\n', at], vec![at; 20_000]);
        let pairs: Vec<_> = (30..42).map(pair).collect();
        for (key, value) in &pairs {
            store.put(key, value)?;
        }
        assert_eq!(store.scan("").collect::<Result<Vec<_>, _>>()?, pairs);
        assert_eq!(store.command(&[b"put", b"a b", b""])?, b"ok");
        assert_eq!(store.query(&[b"get", b"a b"])?, b"value 0-");
        assert_eq!(code(store.put("", "x")), ErrorCode::Invalid);
        assert_eq!(
            code(store.put("x", vec![b'x'; 3 << 20])),
            ErrorCode::TooLong
        );
        assert!(store.delete("a b")?);
        Ok(())
    })
}

#[test]
fn watch_sees_transactions_and_leases_across_servers() -> Result<(), Error> {
    let mut grid = Service::store();
    let mut store = Store::new(grid.config());
    let mut watch = store.revision().map(|now| store.watch("", now))?;
    let lease = store.lease(10 * TIMEOUT)?;
    let txn = Txn::new().put("b", "").if_absent("a").hold(lease, "a", "1");
    assert!(store.txn(&txn)? && !store.txn(&txn)?);
    let first = watch.next().unwrap()?;
    assert!(
        watch.revision() < first.revision,
        "one change of it is left"
    );
    assert_eq!(watch.next().unwrap()?.revision, first.revision);
    assert_eq!(watch.revision(), first.revision);
    grid.kill(&grid.addresses[0].clone());
    store.renew(lease)?;
    store.revoke(lease)?;
    assert_eq!(code(store.hold(lease, "a", "2")), ErrorCode::Expired);
    assert!(store.txn(&Txn::new().if_equal("b", "").delete("b"))?);
    for key in [b"a", b"b"] {
        let change = watch.next().unwrap()?;
        assert_eq!((change.key, change.value), (key.into(), None));
    }
    Ok(())
}

#[test]
fn client_follows_the_leader_and_leaves_a_stopped_one() -> Result<(), Error> {
    let mut grid = Service::store();
    Store::new(grid.config()).put("a", "1")?;
    let mut leader = String::new();
    for _ in 0..3 {
        grid.addresses.rotate_left(1);
        grid.servers.rotate_left(1);
        until("the client is at the leader", || {
            leader = Store::new(grid.config()).server().unwrap().into();
            grid.server(&leader)
                .master()
                .ask("status")
                .contains("role=leader")
        });
    }
    let mut store = Store::new(grid.config());
    assert!(store.cas("a", "1", "2")?);
    let first = store.server()?.to_owned();
    grid.server(&first).stop();
    assert!(store.cas("a", "2", "3")?);
    assert_ne!(store.server()?, first);
    grid.kill(store.server()?);
    store.set_timeout(Duration::from_millis(300));
    assert_eq!(code(store.get("a")), ErrorCode::Unavailable);
    Ok(())
}

#[test]
fn documented_example_runs() -> Result<(), Error> {
    let grid = Service::store();
    let servers = &grid.addresses;
    let mut store = Store::new(Config::new(servers)?.timeout(Duration::from_secs(30)));
    let changes = store.revision().map(|now| store.watch("jobs/", now))?;
    store.put("jobs/1", "make tea")?;
    for change in changes.take(1) {
        assert_eq!(change?.key, b"jobs/1");
    }
    let (_, shown) = include_str!("../../docs/services/clients.md")
        .split_once("```rust\n")
        .unwrap();
    let shown = shown.lines().take_while(|line| *line != "```");
    let shown: String = shown.map(|line| format!("    {line}\n")).collect();
    assert!(include_str!("clients.rs").contains(&shown));
    Ok(())
}

#[test]
fn chats_go_on_at_another_server() -> Result<(), Error> {
    repeat_if_stalled(|| {
        for head in ["", "order = \"total\""] {
            let mut grid = Service::start(head, "", false);
            let mut chat = Chat::new(grid.config().follow_leader(false));
            for address in &grid.addresses {
                let mut one = Chat::new(Config::new([address])?);
                until("all are up", || one.alive() == Ok(vec![0, 1, 2]));
            }
            chat.say("one, two")?;
            assert_eq!(code(chat.say("a\ncrash")), ErrorCode::Invalid);
            assert_eq!(code(chat.say(&"x".repeat(70_000))), ErrorCode::TooLong);
            assert_eq!(chat.log()?, "one, two");
            let delivered = |sender, text: &str| Event::Delivered {
                sender,
                text: text.into(),
            };
            let events = chat.watch(100)?.map(Result::unwrap);
            let mut events = events.filter(|event| !matches!(event, Event::Up(_) | Event::Down(_)));
            assert_eq!(events.next(), Some(delivered(0, "one, two")));
            // Otherwise the watcher could get the message again there.
            grid.servers[1]
                .master()
                .wait_for("get", "messages one, two");
            grid.kill(chat.server()?);
            assert_eq!(events.next(), Some(Event::Reconnected));
            if !head.is_empty() {
                // A message is sent only once, and could time out during an election.
                let leads = |server: &Server| server.master().ask("status").contains("role=leader");
                until("one leads", || grid.servers[1..].iter().any(leads));
            }
            chat.say("three")?;
            assert_eq!(events.next(), Some(delivered(1, "three")));
        }
        Ok(())
    })
}

#[test]
fn watcher_of_a_chat_leaves_a_stopped_server() -> Result<(), Error> {
    let grid = Service::start("", "", false);
    for server in &grid.servers {
        server.master().wait_for("alive", "alive 0,1,2");
    }
    let config = grid.config().timeout(Duration::from_secs(4));
    let mut events = Chat::new(config).watch(0)?;
    grid.servers[0].stop();
    until("it reconnects", || {
        events.poll() == Ok(Some(Event::Reconnected))
    });
    Ok(())
}

#[test]
fn agents_answer_with_codes() -> Result<(), Error> {
    let agents = "[agent.a]\ntype = \"kv\"\n[agent.b]\ntype = \"kv\"\nvoters = 3\n";
    let mut grid = Service::start("", agents, false);
    assert_eq!(grid.servers[0].master().ask("codes"), "codes");
    for server in &grid.servers {
        until("it is ready", || {
            !server.master().ask("status").contains("unready")
        });
    }
    let mut agent = Agent::new(grid.config(), "b")?;
    assert_eq!(agent.ask("put tea 3")?, "ok");
    assert_eq!(code(agent.ask("brew tea")), ErrorCode::Rejected);
    assert_eq!(code(agent.ask(" agent a")), ErrorCode::Invalid);
    assert_eq!(
        code(Agent::new(grid.config(), "c")?.ask("get tea")),
        ErrorCode::Invalid
    );
    assert_eq!(
        code(Chat::new(grid.config()).say("tea")),
        ErrorCode::Invalid
    );
    let asked = grid.run("ask b", b"brew tea\nget tea\n");
    let printed = text(&asked.stdout);
    assert!(
        printed.starts_with("error \"brew tea\"") && printed.ends_with("\nvalue 3\n"),
        "{printed}"
    );
    assert_eq!(asked.status.code(), Some(1));
    grid.kill(agent.server()?);
    assert_eq!(agent.ask("get tea")?, "value 3");
    Ok(())
}

#[test]
fn tls_needs_a_role_and_the_same_grid() -> Result<(), Error> {
    let grid = Service::start("protocol = \"kv\"", "", true);
    let at = |name: &str| grid.file.path(name);
    for end in ["pem", "key"] {
        fs::copy(
            at(&format!("test-ca.{end}")),
            at(&format!("other-ca.{end}")),
        )
        .unwrap();
    }
    let store = |name, role| {
        grid.file.cert(&format!("client {name} {role}"));
        let own = |end| at(&format!("{name}-client-{role}.{end}"));
        let tls = Tls::read(own("pem"), own("key"), at("test-ca.pem"));
        Store::new(grid.config().tls(tls.unwrap()))
    };
    store("test", "write").put("a", [7; 50_000])?;
    let mut reader = store("test", "read");
    assert_eq!(reader.get("a")?, Some(vec![7; 50_000]));
    assert_eq!(code(reader.delete("a")), ErrorCode::Forbidden);
    let error = store("other", "admin").get("a").unwrap_err();
    assert!(
        error.code == ErrorCode::Forbidden && error.message.contains("grid/test/node/2"),
        "{error}"
    );
    assert_eq!(
        code(Store::new(grid.config()).get("a")),
        ErrorCode::Forbidden
    );
    let scanned = run(&format!("kv scan b --grid {}", grid.file));
    assert!(scanned.status.success(), "{}", text(&scanned.stderr));
    Ok(())
}

#[test]
fn commands_name_their_servers_alike() {
    let grid = Service::start("", "", false);
    let at = &grid.addresses[0];
    let mut client = grid.servers[0].master();
    client.wait_for("alive", "alive 0,1,2");
    let nobody = format!("{}:10000", host());
    let file = grid.file.path("grid.toml");
    let ways = [
        format!("--server {at}"),
        format!("--server {nobody},{at}"),
        format!("--grid {}", file.display()),
        format!("--server {nobody} {at}"),
        format!("{nobody} --server {at}"),
        at.clone(),
    ];
    let output = |words: &str| {
        let mut command = chatroom(words);
        let output = run_with(command.env("CHATROOM_SERVERS", "no address"), b"").unwrap();
        [text(&output.stdout), text(&output.stderr)].concat()
    };
    for way in &ways[..3] {
        assert_eq!(output(&format!("say {way} hello")), "", "{way}");
    }
    for way in &ways {
        assert_eq!(
            output(&format!("get {way}")),
            "hello,hello,hello\n",
            "{way}"
        );
        let watch = format!("watch {way} --texts --past 100 --count 1");
        assert_eq!(output(&watch), "hello\n", "{way}");
        assert!(output(&format!("status {way}")).contains(at), "{way}");
    }
    assert!(output("get").starts_with("error: server \"no address\": expected HOST:PORT"));
    for command in [
        "top",
        "chat",
        "irc",
        "ask",
        "backup",
        "restore",
        "kv get",
        "entity keys",
    ] {
        let help = output(&format!("{command} -h"));
        assert!(
            help.contains("--server <ADDRESS>") && help.contains("--grid <FILE>"),
            "{help}"
        );
    }
}

#[test]
fn shell_tells_outcomes_by_exit_status() -> Result<(), Error> {
    let mut grid = Service::store();
    let after = Store::new(grid.config()).revision()?;
    assert!(grid.run("kv put a", b"x %\n\xff").status.success());
    assert_eq!(grid.run("kv get a --raw", b"").stdout, b"x %\n\xff");
    for (words, status, printed) in [
        ("scan", 0, "a x %25%0a%ff\n"),
        ("get b", 3, ""),
        ("cas b --absent -1", 0, ""),
        ("cas b 1 2", 3, ""),
        ("cas b -1 2 --ttl 1h", 0, ""),
        ("get b", 0, "2\n"),
        ("cas b 2", 2, ""),
        ("delete b --if 1", 3, ""),
        ("delete b --if 2", 0, ""),
        ("delete b", 3, ""),
        ("put c 1 --ttl 1ms", 1, ""),
        ("put c 1 --ttl 100ms", 0, ""),
        ("get a --server nowhere", 2, ""),
    ] {
        let done = grid.run(&format!("kv {words}"), b"");
        let found = (done.status.code(), text(&done.stdout));
        assert_eq!(
            found,
            (Some(status), printed),
            "{words}: {}",
            text(&done.stderr)
        );
    }
    let watched = grid.run(&format!("kv watch c --after {after} --count 2"), b"");
    let changes = text(&watched.stdout)
        .lines()
        .map(|line| line.split_once(' ').unwrap().1);
    assert_eq!(changes.collect::<Vec<_>>(), ["put c 1", "delete c"]);
    grid.servers.truncate(1);
    assert_eq!(
        grid.run("kv put a 1 --timeout 200ms", b"").status.code(),
        Some(1)
    );
    Ok(())
}

#[test]
fn shell_reports_a_change_without_an_answer_as_uncertain() {
    repeat_if_stalled(|| {
        let listener = std::net::TcpListener::bind((host(), 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            for (request, reply) in [
                ("5-codes6-status", "5-codes11-status id=0"),
                ("7-session", "9-session 7"),
            ] {
                let mut received = vec![0; request.len()];
                std::io::Read::read_exact(&mut socket, &mut received).unwrap();
                assert_eq!(text(&received), request);
                socket.write_all(reply.as_bytes()).unwrap();
            }
            std::io::copy(&mut socket, &mut std::io::sink())
        });
        let done = run(&format!("kv put a 1 --timeout 2s --server {address}"));
        assert_eq!(done.status.code(), Some(4), "{}", text(&done.stderr));
        server.join().unwrap().unwrap();
    });
}
