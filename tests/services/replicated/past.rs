//! The history that `watch COUNT` replays in the totally ordered chat after snapshots, also in
//! grids with the last release.

use super::{Group, durable};
use crate::server::{Server, Signal, last_release, master_port, program, serve, until};

fn wait_for_texts(server: &Server, texts: &[String]) {
    let log = format!("messages {}", texts.join(","));
    until("it has all texts", || server.master().ask("get") == log);
}

/// Checks the last 60 messages, most of which are in the snapshot.
fn check_past(server: &Server, texts: &[String]) {
    wait_for_texts(server, texts);
    let mut master = server.master();
    master.send("watch 60");
    for text in &texts[texts.len() - 60..] {
        let line = master.read_line().expect("a past text");
        assert!(line == format!("delivered 0 {text}"), "{line:.30}");
    }
}

#[test]
fn past_texts_survive_restarts_and_transfers_of_snapshots() {
    restart_and_transfer(',');
}

/// A comma in a message would switch the log to rules that the last release lacks.
#[test]
fn the_last_release_takes_over_a_chat_without_commas() {
    let Some(binary) = last_release() else { return };
    let (mut group, texts) = restart_and_transfer(';');
    // The last release reads these files, and takes a snapshot from this one. The files come first,
    // because they count as an older copy once the server has run on another disk.
    group.kill(1);
    for folder in ["", "empty"] {
        let state = group.folder.join(folder);
        let options = format!("--order total --state {}", state.display());
        let command = program(binary, &serve(group.host, 1, 3, &options));
        let mut old = Server::spawn(command, group.host, master_port(1));
        wait_for_texts(&old, &texts);
        old.end(Signal::KILL);
    }
}

fn restart_and_transfer(mark: char) -> (Group, Vec<String>) {
    let mut group = durable("--order total");
    group[0].master().send("broadcast first");
    (0..3).for_each(|id| group.wait_for(id, "get", "messages first"));
    group.kill(2);
    let mut master = group[0].master();
    let mut texts = vec!["first".to_owned()];
    // A snapshot is due after 4 MiB.
    for number in 0..80 {
        let text = format!("{number}{mark}\u{e4}{}", "x".repeat(60_000));
        master.send(&format!("broadcast {text}"));
        texts.push(text);
        // Each text may need a sync of its own, and a busy disk can't make 80 within one timeout.
        if number % 10 == 9 {
            wait_for_texts(&group[0], &texts);
        }
    }
    for id in 0..2 {
        let snapshot = group.state(id).join("paxos-snapshot.snapshot");
        until("a snapshot is stored", || snapshot.exists());
    }
    // After a restart the others have no log entries from before the snapshot, so server 2 is sent
    // the snapshot.
    (0..2).for_each(|id| group.kill(id));
    (0..3).for_each(|id| group.start(id));
    (0..3).for_each(|id| check_past(&group[id], &texts));
    (group, texts)
}
