//! `chatroom backup` and `chatroom restore`, with processes that are killed in the middle.

use super::store;
use crate::server::{Group, RUNTIMES, TIMEOUT, chatroom, files, folder, text, wait_for, wrapped};
use std::io::{self, Read};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::{fs, thread};

/// The number of large values, which make a backup take many requests.
const BALLAST: usize = 100;

impl Group {
    /// Returns a store with large values.
    fn filled(runtime: &str) -> Self {
        let group = store(runtime);
        let value = "%00".repeat(10_000);
        (0..BALLAST).for_each(|i| group.wait_for(0, &format!("put k{i} {value}"), "ok"));
        group
    }

    /// Starts a subcommand for a file, with the servers at these ports after the first.
    fn spawn(&self, name: &str, file: &Path, ids: &[u16]) -> Child {
        let servers = ids
            .iter()
            .map(|id| format!("--server {}:{}", self.host, 10_000 + id));
        let servers = servers.collect::<Vec<_>>().join(" ");
        let mut command = chatroom(&format!(
            "{name} --timeout 30s {servers} {}",
            file.display()
        ));
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }
}

/// Returns what a command printed, which must succeed.
fn printed(child: Child) -> String {
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).to_owned()
}

/// Returns the error of a command, which must fail.
fn error_of(child: Child) -> String {
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    text(&output.stderr).to_owned()
}

/// Where [`stalling_relay`] listens, as if it were a server.
const RELAY: u16 = 9;

/// Relays connections to server 0, or to server 1 once server 0 is dead. After 300 kB in one
/// direction, notifies the test and stalls server 0's traffic, so that the test can kill a process
/// in mid-transfer.
fn stalling_relay(host: Ipv4Addr) -> mpsc::Receiver<()> {
    const LIMIT: u64 = 300_000;
    let listener = TcpListener::bind((host, 10_000 + RELAY)).unwrap();
    let (stalled, has_stalled) = mpsc::channel();
    let left = Arc::new(AtomicU64::new(LIMIT));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (server, limit) = match TcpStream::connect((host, 10_000)) {
                Ok(server) => (server, left.load(Ordering::SeqCst)),
                Err(_) => (TcpStream::connect((host, 10_001)).unwrap(), u64::MAX),
            };
            for (from, to) in [(&client, &server), (&server, &client)] {
                let from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                let stalled = stalled.clone();
                let left = Arc::clone(&left);
                to.set_nodelay(true).unwrap();
                thread::spawn(move || {
                    if io::copy(&mut (&from).take(limit), &mut to)
                        .is_ok_and(|copied| copied == LIMIT)
                    {
                        left.store(0, Ordering::SeqCst);
                        let _ = stalled.send(());
                    }
                    let _ = io::copy(&mut &from, &mut io::sink());
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    has_stalled
}

#[test]
fn backup_has_one_moment_although_its_server_is_killed() {
    for runtime in RUNTIMES {
        let mut group = Group::filled(runtime);
        let file = group.folder.join("backup");
        group.wait_for(1, "txn put a 0 put z 0", "ok");
        let mut writer = group[1].master();
        let is_done = AtomicBool::new(false);
        let stalled = stalling_relay(group.host);
        let output = thread::scope(|scope| {
            scope.spawn(|| {
                for i in (1..100_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    writer.ask(&format!("txn put a {i} put z {i}"));
                }
            });
            let backup = group.spawn("backup", &file, &[RELAY]);
            stalled.recv_timeout(TIMEOUT).unwrap();
            assert!(!file.exists());
            group.kill(0);
            let output = printed(backup);
            is_done.store(true, Ordering::Relaxed);
            output
        });
        assert!(output.contains(": 102 keys, "), "{output}");

        let mut new = store(runtime);
        new.wait_for(0, "get a", "none");
        let stalled = stalling_relay(new.host);
        let mut restore = new.spawn("restore", &file, &[RELAY]);
        stalled.recv_timeout(TIMEOUT).unwrap();
        restore.kill().unwrap();
        restore.wait().unwrap();
        (0..3).for_each(|id| new.kill(id));
        (0..3).for_each(|id| new.start(id));
        let refusal = "error a backup is being restored";
        wait_for(|| new.ask(1, "get a"), |reply| reply.starts_with(refusal));
        assert!(error_of(new.spawn("backup", &file, &[1])).contains("is being restored"));
        let restore = || new.spawn("restore", &file, &[0, 1, 2]);
        assert_eq!(printed(restore()), "restored 102 keys\n");
        let mut master = new[2].master();
        assert_eq!(master.ask("get a"), master.ask("get z"));
        assert_eq!(
            master.ask("get k99"),
            format!("value {}", "%00".repeat(10_000))
        );
        assert!(error_of(restore()).contains("the store has 102 keys"));
    }
}

#[test]
fn survivor_gives_every_key_that_it_acknowledged() {
    for runtime in RUNTIMES {
        let mut group = Group::filled(runtime);
        let file = group.folder.join("backup");
        group.kill(0);
        // Every commit now needs server 2, which is killed before it can persist the decision.
        group.wait_for(1, "put last acknowledged", "ok");
        (1..3).for_each(|id| group.kill(id));
        for id in [0, 1] {
            fs::remove_dir_all(group.folder.join(format!("{}/3000-kv-{id}", group.host))).unwrap();
        }
        for id in [0, 2] {
            group.start(id);
            group[id].master();
        }
        let output = printed(group.spawn("backup --alone", &file, &[0, 2]));
        assert!(
            output.contains(": 101 keys, ") && output.contains("may be missing: "),
            "{output}"
        );

        let mut new = store(runtime);
        new.wait_for(0, "get last", "none");
        assert!(error_of(new.spawn("backup --alone", &file, &[0])).contains("has any command"));
        let stalled = stalling_relay(new.host);
        let restore = new.spawn("restore", &file, &[RELAY]);
        stalled.recv_timeout(TIMEOUT).unwrap();
        new.kill(0);
        assert_eq!(printed(restore), "restored 101 keys\n");
        new.wait_for(2, "get last", "value acknowledged");
    }
}

#[test]
fn a_backup_removes_the_drafts_of_killed_ones_and_nothing_else() {
    let group = store("std");
    let folder = folder();
    group.wait_for(0, &format!("put a {}", "x".repeat(9_000)), "ok");
    let backup = |before: &str| {
        let script = format!("{before}; exec \"$@\"");
        let arguments = format!("backup --timeout 30s --server {} ./kv", group.address(0));
        let mut command = wrapped(&["sh", "-c", &script, "-"], &arguments);
        command.current_dir(&*folder).output().unwrap().status
    };
    for _ in 0..2 {
        assert_eq!(backup("ulimit -c 0; ulimit -f 1").code(), None);
        assert_eq!(files(&folder).len(), 1, "the draft of the last one");
    }
    let kept = ["kv", "kv.0.partial", "kv.mine.partial", "kv2.1.partial"];
    let kept = kept.map(|name| folder.join(name));
    let [_, being_written, ..] = kept.each_ref().map(|path| fs::File::create(path).unwrap());
    being_written.lock().unwrap();
    // What an earlier release left in a container, where process ids repeat.
    assert!(backup("echo torn >kv.$$.partial").success());
    let mut found = files(&folder);
    found.sort();
    assert_eq!(found, kept);
    assert!(kept[0].metadata().unwrap().len() > 9_000);
}
