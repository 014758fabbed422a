//! The services on the replicated log, tested from outside: real processes on both runtimes, some
//! of which are killed.

mod backups;
mod past;
mod privacy;

use crate::server::{
    self, GridFile, Group, RUNTIMES, SLOW_SUSPICION, Server, Signal, folder, host, run, serve,
    text, until, wait_for,
};
use std::fs;
use std::io::{BufRead, Read};
use std::path::Path;

/// Starts three servers that keep their state in files.
fn durable(options: &str) -> Group {
    Group::new(3, &format!("{options} --state {{folder}} {SLOW_SUSPICION}"))
}

fn store(runtime: &str) -> Group {
    durable(&format!("--protocol kv --runtime {runtime}"))
}

#[test]
fn acknowledged_writes_are_durable_and_linearizable() {
    for runtime in RUNTIMES {
        let mut group = store(runtime);
        group.wait_for(0, "put a 1", "ok");
        for id in 0..3 {
            let mut master = group[id].master();
            assert_eq!(master.ask("get a"), "value 1", "{runtime}: no stale read");
        }
        let mut master = group[1].master();
        let id = master.ask("session");
        let id = id.strip_prefix("session ").expect("a session").to_owned();
        let once = format!("@{id} 1 cas a 1 2");
        assert_eq!(master.ask(&once), "ok");
        group.kill(1);
        // The same request at another server.
        let mut master = group[2].master();
        assert_eq!(master.ask(&once), "ok");
        assert_eq!(master.ask("get a"), "value 2");
        group.kill(0);
        let reply = group.ask(2, "put b 1");
        assert!(reply.starts_with("error no quorum"), "{reply}");
        let reply = group.ask(2, "get a");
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
    let key = frame(b"a key\n\0");
    let value = frame(&any);
    for runtime in RUNTIMES {
        let group = store(runtime);
        group.wait_for(0, "put a 1", "ok");
        let ask = |id: usize, words: &[&[u8]]| {
            let mut master = group[id].master();
            master.write(&frame(&words.concat())).expect("it reads");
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
    let shown = bytes.iter().map(|byte| {
        if plain(byte) {
            char::from(*byte).to_string()
        } else {
            format!("%{byte:02x}")
        }
    });
    shown.collect()
}

#[test]
fn a_server_without_its_files_cannot_vote() {
    for runtime in RUNTIMES {
        let mut group = store(runtime);
        group.wait_for(0, "put a 1", "ok");
        group.kill(2);
        let files = group.folder.join(format!("{}/3000-kv-2", group.host));
        fs::remove_dir_all(files).expect("its files");
        group.start(2);
        // It catches up as a learner, and answers.
        group.wait_for(2, "get a", "value 1");
        assert!(group.ask(2, "status").contains("role=learner"));
        group.kill(1);
        let reply = group.ask(0, "put a 2");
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
        let status = group.ask(1, "status");
        assert!(status.contains("members=[1,2]"), "{status}");
    }
}

/// Runs a server that must refuse its files, and returns its error.
fn refusal(group: &Group, id: usize, n: usize) -> String {
    let output = run(&serve(group.host, id, n, &group.options(id)));
    let error = text(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{error}");
    assert_eq!(error.lines().count(), 2, "an error and a hint: {error}");
    error.to_owned()
}

#[test]
fn files_of_another_grid_are_refused() {
    for runtime in RUNTIMES {
        let mut group = store(runtime);
        group.wait_for(0, "put a 1", "ok");
        (0..3).for_each(|id| group.kill(id));
        let error = refusal(&group, 0, 1);
        assert!(error.contains("a grid of 3 or more servers"), "{error}");
    }
    let mut group = durable("--protocol commit");
    group.wait_for(0, "add a 1", "ack commit");
    (0..3).for_each(|id| group.kill(id));
    let error = refusal(&group, 0, 4);
    assert!(
        error.contains("a grid of 3 servers, and this grid has 4"),
        "{error}"
    );
}

#[test]
fn files_of_another_algorithm_of_commit_are_refused() {
    for (before, now, expected) in [
        ("3pc", "paxos", "was written with --commit 3pc"),
        ("2pc", "3pc", "was written with --commit paxos or 2pc"),
        (
            "paxos",
            "2pc",
            "a grid with 3 acceptors, and this one has 1",
        ),
    ] {
        let mut group = durable(&format!("--protocol commit --commit {before}"));
        group.wait_for(0, "add a 1", "ack commit");
        (0..3).for_each(|id| group.kill(id));
        let options = group
            .options(0)
            .replace(&format!("--commit {before}"), &format!("--commit {now}"));
        let output = run(&serve(group.host, 0, 3, &options));
        let error = text(&output.stderr);
        assert_eq!(output.status.code(), Some(5), "{error}");
        assert!(error.contains(expected), "{error}");
        (0..3).for_each(|id| group.start(id));
        group.wait_for(0, "get a", "resp 1");
    }
}

/// The server with the small limit lags behind values that others took.
#[test]
fn servers_with_different_limits_decide_together() {
    for runtime in RUNTIMES {
        let options =
            format!("--protocol kv --runtime {runtime} --state {{folder}} {SLOW_SUSPICION}");
        let small = format!("{options} --max-message 1000");
        let mut group = Group::each([options.clone(), options, small]);
        group.wait_for(0, "put a 1", "ok");
        group.kill(2);
        let value = "x".repeat(900);
        let puts: Vec<_> = (0..200).map(|key| format!("put k{key} {value}")).collect();
        group.wait_for(0, &puts[0], "ok");
        let mut master = group[0].master();
        master.send(&puts.join("\n"));
        assert!(
            puts.iter()
                .all(|_| master.read_line().as_deref() == Some("ok"))
        );
        group.start(2);
        group.wait_for(2, "get k199", &format!("value {value}"));
        group.kill(0);
        group.wait_for(2, "put a 2", "ok");
    }
}

/// Returns what a server has stored about the last start of itself and of its peers.
fn starts(files: &Path, id: usize) -> String {
    let server = files.to_string_lossy().trim_end_matches('2').to_owned();
    let stored = fs::read(format!("{server}{id}/witness.snapshot")).unwrap_or_default();
    String::from_utf8_lossy(&stored).into_owned()
}

/// Waits until server 2, which has these files, has stored a start after `last`, and returns it.
fn wait_for_start(files: &Path, last: &str) -> String {
    let stored = || {
        let own = starts(files, 2);
        let epoch = own.split_once("epoch=").map_or("", |(_, rest)| rest);
        epoch.chars().take_while(char::is_ascii_digit).collect()
    };
    wait_for(stored, |start: &String| !start.is_empty() && start != last)
}

#[test]
fn an_older_copy_of_the_files_is_refused() {
    for options in [
        "--protocol kv",
        "--protocol commit",
        "--protocol commit --commit 2pc",
    ] {
        let group = &mut durable(options);
        let (write, reply) = if options.contains("kv") {
            ("put a 1", "ok")
        } else {
            ("add a 1", "ack commit")
        };
        group.wait_for(2, write, reply);
        let files = group.state(2);
        let first = wait_for_start(&files, "");
        group.kill(2);
        let read = |path| (fs::read(&path).expect("a file"), path);
        let copy: Vec<_> = server::files(&files).into_iter().map(read).collect();
        group.start(2);
        group.wait_for(2, write, reply);
        // Only the peers can detect the rollback. The server reports to them when it stores
        // something.
        let start = format!(" 2={}.", wait_for_start(&files, &first));
        until("the peers know of the start", || {
            group.wait_for(2, write, reply);
            (0..2).all(|id| starts(&files, id).contains(&start))
        });
        group.kill(2);
        fs::remove_dir_all(&files).expect("its files");
        fs::create_dir(&files).expect("a directory");
        for (bytes, path) in copy {
            fs::write(path, bytes).expect("it is as before");
        }
        // A supervisor may start it again.
        for _ in 0..3 {
            let error = refusal(group, 2, 3);
            assert!(error.contains("the files are an older copy"), "{error}");
        }
    }
}

#[test]
fn total_order_gives_all_servers_the_same_log() {
    for runtime in RUNTIMES {
        let mut group = durable(&format!("--order total --runtime {runtime}"));
        group.wait_for(0, "alive", "alive 0,1,2");
        let mut masters: Vec<_> = (0..3).map(|id| group[id].master()).collect();
        for i in 0..20 {
            for (id, master) in masters.iter_mut().enumerate() {
                master.send(&format!("broadcast {id}.{i}"));
            }
        }
        let log = masters[0].ask("get");
        assert!(log.contains("0.19"), "the own messages are in it: {log}");
        let log = wait_for(|| masters[0].ask("get"), |log| log.split(',').count() >= 60);
        for id in 0..3 {
            group.wait_for(id, "get", &log);
        }
        drop(masters);
        group.kill(2);
        group.wait_for(0, "alive", "alive 0,1");
        let mut master = group[0].master();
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
        let mut group = durable(&format!("--order total --runtime {runtime}"));
        group.wait_for(0, "alive", "alive 0,1,2");
        for round in 1..=5 {
            let mut master = group[round % 3].master();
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
        let mut group = durable(&options);
        group.wait_for(2, "put a 1", "ok");
        let status = group.ask(2, "status");
        assert!(
            status.contains("role=learner") && status.contains("members=[0,1]"),
            "{status}"
        );
        group.wait_for(2, "add 2", "ok");
        // Now any two of the three are a majority.
        group.kill(0);
        group.wait_for(1, "put a 2", "ok");
        group.wait_for(2, "get a", "value 2");
        let status = group.ask(2, "status");
        assert!(status.contains("members=[0,1,2]"), "{status}");
    }
}

/// The servers do not know each other's client ports.
#[test]
fn status_shows_roles_and_what_others_see() {
    let mut group = durable("--protocol paxos --framing length");
    let at = |id| group.address(id);
    let [first, all] = [at(0), [0, 1, 2].map(at).join(" ")];
    let until = |arguments: &str, is_expected: &dyn Fn(&str, Option<i32>) -> bool| {
        let status = || run(&format!("status {arguments}"));
        wait_for(status, |output| {
            is_expected(text(&output.stdout), output.status.code())
        });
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
        let mut group = Group::new(3, &options);
        group.wait_for(0, "put a 0", "ok");
        for round in 1..=6 {
            let id = round % 3;
            let other = (round + 1) % 3;
            group.kill(id);
            group.wait_for(other, &format!("put a {round}"), "ok");
            group.start(id);
            group.wait_for(id, "get a", &format!("value {round}"));
            // Wait until it votes again before the next one is killed.
            wait_for(
                || group.ask(id, "status"),
                |status| !status.contains("role=learner"),
            );
        }
    }
}

/// The name of the state folder depends on the options. If they change, the server must not
/// silently start without its data. Other grids may still share the parent folder.
#[test]
fn data_stored_under_another_name_is_not_ignored() {
    let host = host();
    let state = folder();
    let grid = GridFile::new("");
    let write = |name: &str, links: u16| {
        let text = format!(
            "name = \"{name}\"\nprotocol = \"kv\"\nstate = \"{}\"\n\
             [[server]]\nid = 0\nlisten = \"{host}:{links}\"\nmasters = \"{host}:10000\"\n",
            state.display()
        );
        grid.write(&text);
        grid.serve(0, "")
    };
    let plain = |options: &str| {
        let state = state.display();
        format!("serve 0 1 10000 --host {host} --protocol kv --state {state} {options}")
    };
    let serve = |line: &str, ask: &str| {
        let server = Server::spawn(server::chatroom(line), host, 10_000);
        wait_for(
            || server.master().ask(ask),
            |reply| !reply.starts_with("error"),
        )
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
    let linked = state.join(host.to_string());
    let elsewhere = folder();
    fs::rename(&linked, elsewhere.join("volume")).unwrap();
    std::os::unix::fs::symlink(elsewhere.join("volume"), &linked).unwrap();
    refused(&write("office", 3000), "office-kv-0", &first);
    let moved = format!("{host}/3100-kv-0");
    refused(&plain("--base-port 3100"), &moved, &first);
    // Another grid, with ports of its own.
    let other = plain("--base-port 3100").replace("10000", "10001");
    let mut ended = Server::spawn(server::chatroom(&other), host, 10_001);
    assert!(ended.master().ask("status").starts_with("status"));
    assert_eq!(ended.end(Signal::TERM), Some(0));

    fs::rename(state.join(&first), state.join("office-kv-0")).unwrap();
    assert_eq!(serve(&write("office", 3000), "get a"), "value 1");
    refused(
        &write("headquarters", 3000),
        "headquarters-kv-0",
        "office-kv-0",
    );
    fs::create_dir(state.join("headquarters-kv-0")).unwrap();
    assert_eq!(serve(&write("headquarters", 3000), "get a"), "none");
}
