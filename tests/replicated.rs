//! The services on the replicated log, tested from outside: real processes on both runtimes, some
//! of which are killed.
#![cfg(unix)]

#[path = "replicated/backups.rs"]
mod backups;
mod server;

use server::{RUNTIMES, Server, TIMEOUT, host, run, text};
use std::fs;
use std::io::{BufRead, Read, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Three servers and their files, removed on drop.
struct Group {
    host: Ipv4Addr,
    options: String,
    state: PathBuf,
    servers: Vec<Option<Server>>,
}

impl Group {
    fn new(options: &str) -> Self {
        Self::kept(options, true)
    }

    /// Starts the servers, with files for their state or without.
    fn kept(options: &str, keeps: bool) -> Self {
        let host = host();
        let state = std::env::temp_dir().join(format!("chatroom-replicated-{host}"));
        let mut group = Self {
            host,
            options: match keeps {
                true => format!("{options} --state {}", state.display()),
                false => options.to_owned(),
            },
            state,
            servers: vec![None, None, None],
        };
        (0..3).for_each(|id| group.start(id));
        group
    }

    fn start(&mut self, id: u16) {
        let server = Server::new(self.host, id, 3, &self.options);
        self.servers[usize::from(id)] = Some(server);
    }

    /// Kills a server as `kill -9` does.
    fn kill(&mut self, id: usize) {
        self.servers[id] = None;
    }

    fn server(&self, id: usize) -> &Server {
        self.servers[id].as_ref().expect("it runs")
    }

    /// Repeats `line` until the reply is `wanted`.
    fn wait_for(&self, id: usize, line: &str, wanted: &str) {
        let begin = Instant::now();
        let mut master = self.server(id).master();
        loop {
            let reply = master.ask(line);
            if reply == wanted {
                return;
            }
            assert!(
                begin.elapsed() < TIMEOUT,
                "{line}: {reply:?} instead of {wanted:?}"
            );
            sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.servers.clear();
        let _ = fs::remove_dir_all(&self.state);
    }
}

#[test]
fn acknowledged_writes_are_durable_and_linearizable() {
    for runtime in RUNTIMES {
        let mut group = Group::new(&format!("--protocol kv --runtime {runtime}"));
        group.wait_for(0, "put a 1", "ok");
        for id in 0..3 {
            let mut master = group.server(id).master();
            assert_eq!(master.ask("get a"), "value 1", "{runtime}: no stale read");
        }
        let mut master = group.server(1).master();
        let id = master.ask("session");
        let id = id.strip_prefix("session ").expect("a session").to_owned();
        let once = format!("@{id} 1 cas a 1 2");
        assert_eq!(master.ask(&once), "ok");
        group.kill(1);
        // The same request at another server.
        let mut master = group.server(2).master();
        assert_eq!(master.ask(&once), "ok");
        assert_eq!(master.ask("get a"), "value 2");
        group.kill(0);
        let reply = group.server(2).master().ask("put b 1");
        assert!(reply.starts_with("error no quorum"), "{reply}");
        let reply = group.server(2).master().ask("get a");
        assert!(reply.starts_with("error no quorum"), "{reply}");
        group.kill(2);
        (0..3).for_each(|id| group.start(id));
        group.wait_for(0, "get a", "value 2");
    }
}

#[test]
fn frames_carry_arbitrary_bytes() {
    let frame = |bytes: &[u8]| [format!("{}-", bytes.len()).as_bytes(), bytes].concat();
    let any: Vec<u8> = (0..=255).collect();
    let (key, value) = (frame(b"a key\n\0"), frame(&any));
    for runtime in RUNTIMES {
        let group = Group::new(&format!("--protocol kv --runtime {runtime}"));
        group.wait_for(0, "put a 1", "ok");
        let ask = |id: usize, words: &[&[u8]]| {
            let mut master = group.server(id).master();
            let command = frame(&words.concat());
            master
                .reader
                .get_mut()
                .write_all(&command)
                .expect("it reads");
            let mut length = Vec::new();
            master
                .reader
                .read_until(b'-', &mut length)
                .expect("a length");
            let length = text(&length).trim_end_matches('-').parse::<usize>();
            let mut reply = vec![0; length.expect("digits")];
            master.reader.read_exact(&mut reply).expect("all of it");
            reply
        };
        assert_eq!(ask(1, &[b"put ", &key, b" ", &value]), b"ok");
        assert_eq!(ask(2, &[b"get ", &key]), [&b"value "[..], &value].concat());
        let scan = [&b"pairs 1 of 1 "[..], &key, b" ", &value].concat();
        assert_eq!(ask(0, &[b"scan 2-a "]), scan);
        group.wait_for(0, "get a%20key%0a%00", &format!("value {}", escaped(&any)));
    }
}

/// Escapes a value as the store does for clients of the line protocol.
fn escaped(bytes: &[u8]) -> String {
    let plain = |byte: &u8| (32..127).contains(byte) && *byte != b'%';
    let shown = bytes.iter().map(|byte| match plain(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02x}"),
    });
    shown.collect()
}

#[test]
fn a_server_without_its_files_cannot_vote() {
    for runtime in RUNTIMES {
        let mut group = Group::new(&format!("--protocol kv --runtime {runtime}"));
        group.wait_for(0, "put a 1", "ok");
        group.kill(2);
        let files = group.state.join(group.host.to_string()).join("3000-kv-2");
        fs::remove_dir_all(files).expect("its files");
        group.start(2);
        // It catches up as a learner, and answers.
        group.wait_for(2, "get a", "value 1");
        assert!(
            group
                .server(2)
                .master()
                .ask("status")
                .contains("role=learner")
        );
        group.kill(1);
        let reply = group.server(0).master().ask("put a 2");
        assert!(reply.starts_with("error no quorum"), "{reply}");
        group.start(1);
        group.wait_for(0, "replace 2", "ok");
        group.kill(1);
        group.wait_for(2, "put a 3", "ok");
        group.start(1);
        group.wait_for(1, "get a", "value 3");
        group.wait_for(1, "remove 0", "ok");
        group.kill(0);
        group.wait_for(1, "put a 4", "ok");
        let status = group.server(1).master().ask("status");
        assert!(status.contains("members=[1,2]"), "{status}");
    }
}

/// Runs a server that must refuse its files, and returns its error.
fn refusal(group: &Group, server: &str) -> String {
    let output = run(&format!(
        "serve {server} --host {} {}",
        group.host, group.options
    ));
    let error = text(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{error}");
    assert_eq!(error.lines().count(), 2, "an error and a hint: {error}");
    error.to_owned()
}

#[test]
fn files_of_another_grid_are_refused() {
    for runtime in RUNTIMES {
        let mut group = Group::new(&format!("--protocol kv --runtime {runtime}"));
        group.wait_for(0, "put a 1", "ok");
        (0..3).for_each(|id| group.kill(id));
        let error = refusal(&group, "0 1 10000");
        assert!(error.contains("a grid of 3 or more servers"), "{error}");
    }
    let mut group = Group::new("--protocol commit");
    group.wait_for(0, "add a 1", "ack commit");
    (0..3).for_each(|id| group.kill(id));
    let error = refusal(&group, "0 4 10000");
    assert!(
        error.contains("a grid of 3 servers, and this grid has 4"),
        "{error}"
    );
}

/// Returns what a server has stored about the last start of itself and of its peers.
fn starts(files: &Path, id: usize) -> String {
    let server = files.to_string_lossy().trim_end_matches('2').to_owned();
    let stored = fs::read(format!("{server}{id}/witness.snapshot")).unwrap_or_default();
    String::from_utf8_lossy(&stored).into_owned()
}

/// Waits until server 2, which has these files, has stored a start after `last`, and returns it.
fn wait_for_start(files: &Path, last: &str) -> String {
    let begin = Instant::now();
    loop {
        let own = starts(files, 2);
        let epoch = own.split_once("epoch=").map_or("", |(_, rest)| rest);
        let digits = epoch.chars().take_while(char::is_ascii_digit);
        let start: String = digits.collect();
        if !start.is_empty() && start != last {
            return start;
        }
        assert!(begin.elapsed() < TIMEOUT, "not stored");
        sleep(Duration::from_millis(5));
    }
}

#[test]
fn an_older_copy_of_the_files_is_refused() {
    for options in [
        "--protocol kv",
        "--protocol commit",
        "--protocol commit --commit 2pc",
    ] {
        let group = &mut Group::new(options);
        let (write, reply) = match options.contains("kv") {
            true => ("put a 1", "ok"),
            false => ("add a 1", "ack commit"),
        };
        group.wait_for(2, write, reply);
        let files = group.state.join(group.host.to_string());
        let files = fs::read_dir(files).expect("there are some").flatten();
        let mut files = files
            .map(|it| it.path())
            .filter(|it| it.to_string_lossy().ends_with("-2"));
        let files = files.next().expect("its files");
        let first = wait_for_start(&files, "");
        group.kill(2);
        let copy: Vec<_> = { fs::read_dir(&files).expect("they are there") }
            .flatten()
            .map(|it| (it.path(), fs::read(it.path()).expect("a file")))
            .collect();
        group.start(2);
        group.wait_for(2, write, reply);
        // Only what its peers know can tell that the copy is older. It tells them when it stores something.
        let begin = Instant::now();
        let start = format!(" 2={}.", wait_for_start(&files, &first));
        while !(0..2).all(|id| starts(&files, id).contains(&start)) {
            assert!(begin.elapsed() < TIMEOUT, "the peers do not know{start}");
            group.wait_for(2, write, reply);
        }
        group.kill(2);
        fs::remove_dir_all(&files).expect("its files");
        fs::create_dir(&files).expect("a directory");
        for (path, bytes) in copy {
            fs::write(path, bytes).expect("it is as before");
        }
        let error = refusal(group, "2 3 10002");
        assert!(error.contains("the files are an older copy"), "{error}");
    }
}

#[test]
fn total_order_gives_all_servers_the_same_log() {
    for runtime in RUNTIMES {
        let mut group = Group::new(&format!("--order total --runtime {runtime}"));
        group.wait_for(0, "alive", "alive 0,1,2");
        let mut masters: Vec<_> = (0..3).map(|id| group.server(id).master()).collect();
        for i in 0..20 {
            for (id, master) in masters.iter_mut().enumerate() {
                master.send(&format!("broadcast {id}.{i}"));
            }
        }
        let log = masters[0].ask("get");
        assert!(log.contains("0.19"), "the own messages are in it: {log}");
        let begin = Instant::now();
        let mut log = String::new();
        while log.split(',').count() < 60 {
            log = masters[0].ask("get");
            assert!(begin.elapsed() < TIMEOUT, "{log}");
        }
        for id in 0..3 {
            group.wait_for(id, "get", &log);
        }
        drop(masters);
        group.kill(2);
        group.wait_for(0, "alive", "alive 0,1");
        let mut master = group.server(0).master();
        master.send("broadcast more");
        assert_eq!(master.ask("get"), format!("{log},more"));
        group.start(2);
        group.wait_for(2, "get", &format!("{log},more"));
        group.kill(1);
        group.kill(2);
        let reply = master.ask("broadcast lost?");
        assert!(reply.starts_with("error no quorum"), "{reply}");
        master.send("broadcast x");
        let replies = [master.ask("get"), master.ask("alive")];
        assert!(replies[0].starts_with("error no quorum"), "{replies:?}");
        assert_eq!(replies[1], format!("{log},more"));
        assert_eq!(master.ask("watch"), "alive 0");
        // `crash` does not wait for the replies to earlier commands.
        master.send("broadcast y\nget\ncrash");
        let mut more = String::new();
        let left = master.reader.read_line(&mut more);
        assert!(
            left.is_err() || more.is_empty(),
            "{more:?} before the crash"
        );
    }
}

#[test]
fn an_accepted_broadcast_survives_the_death_of_all_servers() {
    for runtime in RUNTIMES {
        let mut group = Group::new(&format!("--order total --runtime {runtime}"));
        group.wait_for(0, "alive", "alive 0,1,2");
        for round in 1..=5 {
            let mut master = group.server(round % 3).master();
            master.send(&format!("broadcast {round}"));
            let log = master.ask("get");
            assert!(log.ends_with(&round.to_string()), "{log}");
            (0..3).for_each(|id| group.kill(id));
            (0..3).for_each(|id| group.start(id));
            group.wait_for((round + 1) % 3, "get", &log);
        }
    }
}

#[test]
fn a_server_votes_once_it_is_added() {
    for runtime in RUNTIMES {
        let options = format!("--protocol kv --members 0,1 --runtime {runtime}");
        let mut group = Group::new(&options);
        group.wait_for(2, "put a 1", "ok");
        let status = group.server(2).master().ask("status");
        assert!(
            status.contains("role=learner") && status.contains("members=[0,1]"),
            "{status}"
        );
        group.wait_for(2, "add 2", "ok");
        // Now any two of the three are a majority.
        group.kill(0);
        group.wait_for(1, "put a 2", "ok");
        group.wait_for(2, "get a", "value 2");
        let status = group.server(2).master().ask("status");
        assert!(status.contains("members=[0,1,2]"), "{status}");
    }
}

/// The servers do not know each other's master ports.
#[test]
fn status_shows_roles_and_what_others_see() {
    let mut group = Group::new("--protocol paxos --framing length");
    let at = |id: u16| format!("{}:{}", group.host, 10_000 + id);
    let [first, all] = [at(0), [0, 1, 2].map(at).join(" ")];
    let until = |arguments: &str, is_expected: &dyn Fn(&str, Option<i32>) -> bool| {
        let begin = Instant::now();
        loop {
            let status = run(&format!("status {arguments}"));
            let said = text(&status.stdout);
            if is_expected(said, status.status.code()) {
                return;
            }
            assert!(begin.elapsed() < TIMEOUT, "{said}{}", text(&status.stderr));
            sleep(Duration::from_millis(20));
        }
    };
    until(&all, &|said, code| {
        said.matches("follower of").count() == 2 && code == Some(0)
    });
    until(&format!("{first} --json"), &|said, code| {
        let peer = r#"{"id":2,"address":null,"problem":null}]}"#;
        said.contains("\"quorum\":true") && said.trim_end().ends_with(peer) && code == Some(0)
    });
    group.kill(2);
    until(&first, &|said, code| {
        said.trim_end().ends_with("! not seen by 0") && code == Some(1)
    });
    // The only address without an answer is that of the only missing server.
    let last = format!("\n2   {}:10002 ", group.host);
    until(&all, &|said, code| {
        said.lines().count() == 4
            && said.contains(&last)
            && said.contains("! no answer: ")
            && code == Some(1)
    });
}

#[test]
fn a_minority_may_lose_its_memory_repeatedly() {
    for runtime in RUNTIMES {
        let options = format!("--protocol kv --durability memory --runtime {runtime}");
        let mut group = Group::kept(&options, false);
        group.wait_for(0, "put a 0", "ok");
        for round in 1..=6 {
            let (id, other) = (round % 3, (round + 1) % 3);
            group.kill(id);
            group.wait_for(other, &format!("put a {round}"), "ok");
            group.start(u16::try_from(id).expect("an id"));
            group.wait_for(id, "get a", &format!("value {round}"));
            // Wait until it votes again before the next one is killed.
            let begin = Instant::now();
            while group
                .server(id)
                .master()
                .ask("status")
                .contains("role=learner")
            {
                assert!(begin.elapsed() < TIMEOUT);
                sleep(Duration::from_millis(5));
            }
        }
    }
}

/// A folder of state has a name that depends on options. With others, a server must not silently start
/// without its data; but other grids may share the folder.
#[test]
fn data_stored_under_another_name_is_not_ignored() {
    let host = host();
    let state = std::env::temp_dir().join(format!("chatroom-renamed-{host}"));
    let grid = state.with_extension("toml");
    let write = |name: &str, links: u16| {
        let text = format!(
            "name = \"{name}\"\nprotocol = \"kv\"\nstate = \"{}\"\n\
             [[server]]\nid = 0\nlisten = \"{host}:{links}\"\nmasters = \"{host}:10000\"\n",
            state.display()
        );
        fs::write(&grid, text).unwrap();
        format!("serve --grid {} --id 0", grid.display())
    };
    let plain = |options: &str| {
        let state = state.display();
        format!("serve 0 1 10000 --host {host} --protocol kv --state {state} {options}")
    };
    let serve = |line: &str, ask: &str| {
        let server = Server::spawn(server::chatroom(line), host, 10_000);
        let begin = Instant::now();
        loop {
            let reply = server.master().ask(ask);
            if !reply.starts_with("error") {
                return reply;
            }
            assert!(begin.elapsed() < TIMEOUT, "{reply}");
        }
    };
    let refused = |line: &str, own: &str, other: &str| {
        let ended = run(line);
        let said = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(5), "{said}");
        for name in [own, other] {
            let folder = state.join(name);
            assert!(said.contains(&*folder.to_string_lossy()), "{said}");
        }
    };
    let first = format!("{host}/3000-kv-0");
    assert_eq!(serve(&plain(""), "put a 1"), "ok");
    refused(&write("office", 3000), "office-kv-0", &first);
    refused(&write("office", 3001), "office-kv-0", &first);
    let moved = format!("{host}/3100-kv-0");
    refused(&plain("--base-port 3100"), &moved, &first);
    // Another grid, with ports of its own.
    let other = plain("--base-port 3100").replace("10000", "10001");
    let mut ended = Server::spawn(server::chatroom(&other), host, 10_001);
    assert!(ended.master().ask("status").starts_with("status"));
    ended.signal("TERM");
    assert_eq!(ended.status(), Some(0));

    fs::rename(state.join(&first), state.join("office-kv-0")).unwrap();
    assert_eq!(serve(&write("office", 3000), "get a"), "value 1");
    refused(
        &write("headquarters", 3000),
        "headquarters-kv-0",
        "office-kv-0",
    );
    fs::create_dir(state.join("headquarters-kv-0")).unwrap();
    assert_eq!(serve(&write("headquarters", 3000), "get a"), "none");
    fs::remove_dir_all(&state).unwrap();
    fs::remove_file(&grid).unwrap();
}
