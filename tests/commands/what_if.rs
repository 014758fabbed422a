//! `grid what-if`, on recordings of a program with own agents.
#![cfg(feature = "tools")]

use crate::server::{
    BINARY, SLOW_SUSPICION, Server, Signal, folder, host, master_port, program, wait_for,
};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

/// Returns the example `shop` with these arguments, in a folder.
fn shop(folder: &Path, arguments: &str) -> Command {
    let mut command = program(Path::new(BINARY).with_file_name("examples/shop"), arguments);
    command.current_dir(folder);
    command
}

/// Sends lines to a server once it is ready, and waits for the given number of replies.
fn talk(server: &Server, lines: &str, replies: usize) {
    let mut client = server.master();
    wait_for(
        || client.ask("status"),
        |status| !status.contains("unready"),
    );
    client.send(lines);
    for _ in 0..replies {
        client.read_line().expect("a reply");
    }
}

fn record(folder: &Path, host: Ipv4Addr) {
    let serve = |id| format!("serve {id} --grid shop.toml --state state --record {id}.rec");
    let command = |id| shop(folder, &(serve(id) + " --log off " + SLOW_SUSPICION));
    let servers = [0, 1, 2].map(|id| Server::spawn(command(id), host, master_port(id)));
    talk(&servers[0], "codes\nagent stock\nadd tea 2\nadd milk 1", 3);
    talk(&servers[1], "buy tea", 1);
    // The till replies before its receipt is stored, so the scan must not cover that receipt.
    let lines = "agent nobody\nhello\nagent receipts\nput gift tea\nscan gift";
    talk(&servers[1], lines, 4);
    talk(&servers[2], "agent stock\ntake milk", 1);
    for mut server in servers {
        server.end(Signal::TERM);
    }
}

#[test]
fn replies_that_would_differ_are_listed_with_reasons() {
    let folder = folder();
    let host = host();
    let file =
        include_str!("../../examples/shop/shop.toml").replace("127.0.0.1", &host.to_string());
    let other = file.replace("come again", "bye");
    let other = other.replace("shards = 4", "durable = false");
    let other = other + "shards = 2\nwithout = [\"scan\"]\n";
    fs::write(folder.join("shop.toml"), file).unwrap();
    fs::write(folder.join("new.toml"), other).unwrap();
    record(&folder, host);
    let run = |arguments: &str| {
        let output = shop(&folder, arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    };
    assert_eq!(run("replay --grid shop.toml 0.rec 1.rec 2.rec").0, 0);
    let (status, same) = run("grid what-if shop.toml 0.rec 1.rec 2.rec --faults crash,power");
    assert_eq!(
        same.matches(": 0 of 7 replies differ\n").count(),
        5,
        "{same}"
    );
    assert_eq!(status, 0);
    let (status, text) = run("grid what-if new.toml 2.rec 0.rec 1.rec");
    assert_eq!(status, 1);
    for expected in [
        "without faults: 2 of 7 replies differ\n  request 3, \"buy tea\": \"receipt 1: tea, bye\" \
         instead of \"receipt 1: tea, come again\"\n    the agents' code answers so",
        "it is refused with these settings: receipts type=kv voters=3 shards=2 without=scan\n",
        // This request arrives as the cut begins. Whether a later one meets the cut depends on the
        // recorded pauses.
        "receipts answers only while its client's server reaches 2 of its 3 replicas\n",
        "if all servers lose power: 1 of 7 replies differ\n  request 7, \"take milk\" to stock: \
         \"no milk\" instead of \"took milk\"\n    stock is not durable",
    ] {
        assert!(text.contains(expected), "{expected}\nis not in\n{text}");
    }
    for (files, expected) in [
        ("shop.toml", "error: shop.toml: this is not a recording\n"),
        ("0.rec 0.rec", "error: 0.rec: this is the same recording as"),
        ("0.rec none", "error: none: No such file"),
        ("2.rec", "warning: server 0 has no recording"),
    ] {
        let (status, text) = run(&format!("grid what-if shop.toml {files}"));
        assert!(status == 1 && text.contains(expected), "{text}");
    }
}

/// Starts one server that records, and waits until it is ready.
fn record_doors_and_store(folder: &Path, host: Ipv4Addr) -> Server {
    let agents = "[agent.doors]\ntype = \"locks\"\n[agent.store]\ntype = \"kv\"\n";
    let port = master_port(0);
    let server =
        format!("[[server]]\nid = 0\nlisten = \"{host}:3000\"\nmasters = \"{host}:{port}\"\n");
    fs::write(
        folder.join("ids.toml"),
        format!("name = \"ids\"\n{server}{agents}"),
    )
    .unwrap();
    let serve = shop(
        folder,
        &format!("serve 0 --grid ids.toml --state state --record 0.rec --log off {SLOW_SUSPICION}"),
    );
    let server = Server::spawn(serve, host, port);
    let mut client = server.master();
    wait_for(
        || client.ask("status"),
        |status| !status.contains("unready"),
    );
    server
}

fn replay(folder: &Path) -> String {
    let output = shop(folder, "grid what-if ids.toml 0.rec --faults none").output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[test]
fn recorded_tokens_and_leases_are_valid_in_the_replay() {
    let folder = folder();
    let host = host();
    let mut server = record_doors_and_store(&folder, host);
    let mut client = server.master();
    let token = client.ask("lock front 600000");
    assert_eq!(client.ask(&token.replace("token", "unlock front")), "ok");
    let lease = client.ask("agent store\nlease 600000");
    assert_eq!(client.ask(&lease.replace("lease", "renew")), "ok");
    server.end(Signal::TERM);
    assert_eq!(replay(&folder), "without faults: 0 of 4 replies differ\n");
}

#[test]
fn clients_of_entities_are_left_out() {
    let folder = folder();
    let mut server = record_doors_and_store(&folder, host());
    server.master().ask("lock front 600000");
    let types = shop(&folder, "entity types --grid ids.toml").output();
    assert!(types.unwrap().status.success());
    server.end(Signal::TERM);
    assert_eq!(replay(&folder), "without faults: 0 of 1 replies differ\n");
}

#[test]
fn requests_in_sessions_and_frames_are_replayed_once() {
    let folder = folder();
    let host = host();
    let mut server = record_doors_and_store(&folder, host);
    let mut client = server.master();
    let session = client.ask("@grid session").replace("session ", "");
    let attempt = format!("@grid once {session} 1 lock front 600000");
    assert_eq!(client.ask(&attempt), client.ask(&attempt));
    for (command, status) in [
        ("ask --grid ids.toml doors lock front 1000", 0),
        ("ask --grid ids.toml store brew tea", 1),
        ("kv put --grid ids.toml --agent store tea 100%", 0),
        ("kv get --grid ids.toml --agent store tea", 0),
    ] {
        let output = shop(&folder, command).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{output:?}");
    }
    server.end(Signal::TERM);
    assert_eq!(replay(&folder), "without faults: 0 of 5 replies differ\n");
}
