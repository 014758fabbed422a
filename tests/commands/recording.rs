//! `serve --record` and `replay`, tested from outside: the recording of a server's whole run
//! replays identically, on every runtime and however the server ended.

use crate::server::{Group, SLOW_SUSPICION, Signal, chatroom, files, folder, wait_for};
use chatroom_chat::{ChatServer, Config};
use chatroom_core::MASTERS;
use chatroom_machine::{Incoming, Instant, Machine};
use chatroom_record::Recorder;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Output;

fn recorded(runtimes: &[&str]) -> Group {
    let options = |runtime| format!("--runtime {runtime} --record {{folder}} {SLOW_SUSPICION}");
    Group::each(runtimes.iter().map(options))
}

fn replay(folder: &Path) -> Output {
    chatroom("replay").args(files(folder)).output().unwrap()
}

/// Exchanges messages, loses a server to `signal`, restarts it, and ends the servers in two ways.
fn check_replay(runtimes: &[&str], signal: Signal) {
    let mut grid = recorded(runtimes);
    grid.wait_connected();
    let mut masters = [0, 1, 2].map(|id| grid[id].master());
    for i in 0..300 {
        masters[i % 3].send(&format!("broadcast {i}, größer {}", "x".repeat(i)));
    }
    masters[2].send("no such command");
    let mut stranger = grid[0].connect(3000);
    stranger.write_all(b"\xff\n").unwrap();
    grid[1].end(signal);
    masters[2].wait_for("alive", "alive 0,2");
    masters[0].wait_for("alive", "alive 0,2");
    masters[0].ask("broadcast alone\nalive");
    grid.start(1);
    masters[1] = grid[1].master();
    grid.wait_connected();
    masters[1].send("broadcast back");
    for master in &mut masters {
        wait_for(|| master.ask("get"), |log| log.ends_with("back"));
    }
    grid[0].end(Signal::TERM);
    grid[1].end(Signal::KILL);
    grid[2].end(Signal::INT);

    assert_eq!(files(&grid.folder).len(), 4);
    let replayed = replay(&grid.folder);
    let said = String::from_utf8(replayed.stdout).unwrap();
    assert!(replayed.status.success(), "{said}");
    assert_eq!(said.matches("gave the same").count(), 4, "{said}");
}

#[test]
fn a_recording_on_threads_replays_identically() {
    check_replay(&["std"; 3], Signal::KILL);
}

#[test]
fn a_recording_on_smol_replays_identically() {
    check_replay(&["smol"; 3], Signal::KILL);
}

#[test]
fn a_recording_with_a_shutdown_replays_identically() {
    check_replay(&["std", "smol", "std"], Signal::TERM);
}

#[test]
fn a_different_server_does_not_match_the_recording() {
    let mut grid = recorded(&["smol"]);
    assert_eq!(grid.ask(0, "alive"), "alive 0");
    grid.kill(0);
    let made = fs::read(&files(&grid.folder)[0]).unwrap();
    // The header of a server that accepts only short messages, with the outputs of one that accepts
    // all.
    let text = String::from_utf8_lossy(&made);
    let lines = text
        .lines()
        .skip(1)
        .skip_while(|line| !line.contains("chatroom "));
    let mut header = String::new();
    for line in lines {
        let line = &line[line.find("chatroom ").unwrap_or(0)..];
        let short = line.starts_with("max-text ");
        header.push_str(if short { "max-text 5" } else { line });
        header.push('\n');
        if line.starts_with("backoff-max ") {
            break;
        }
    }
    let path = grid.folder.join("another");
    let server = ChatServer::new(Config::new(0, 1)).unwrap();
    let file = File::create_new(&path).unwrap();
    let mut server =
        Recorder::new(server, file, header.as_bytes(), |error| panic!("{error}")).unwrap();
    server.handle_start(Instant::ZERO);
    let master = server
        .handle_accepted(Instant::ZERO, MASTERS, Incoming::default())
        .unwrap();
    let line = b"broadcast longer than that\n";
    server.handle_bytes(Instant::ZERO, master, line).unwrap();
    while server.poll().is_some() {}
    drop(server);
    let replayed = chatroom("replay").arg(&path).output().unwrap();
    let said = String::from_utf8(replayed.stdout).unwrap();
    assert_eq!(replayed.status.code(), Some(1), "{said}");
    assert!(said.contains("differs, at 0.000000s"), "{said}");
    assert!(said.contains("longer than that"), "{said}");
    assert!(
        said.contains("recorded: ") && said.contains("got: "),
        "{said}"
    );
}

#[test]
fn a_recording_is_never_overwritten() {
    let folder = folder();
    let path = folder.join("file");
    fs::write(&path, "precious").unwrap();
    let serve = chatroom("serve 0 1 10000 --record")
        .arg(&path)
        .output()
        .unwrap();
    assert_eq!(serve.status.code(), Some(1));
    let said = String::from_utf8(serve.stderr).unwrap();
    assert!(
        said.contains("hint: give a file that does not exist"),
        "{said}"
    );
    assert_eq!(fs::read(&path).unwrap(), b"precious");
    let replayed = replay(&folder);
    assert_eq!(replayed.status.code(), Some(1));
    let said = String::from_utf8(replayed.stderr).unwrap();
    assert!(said.contains("this is not a recording\nhint: "), "{said}");
}
