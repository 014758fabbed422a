//! Configurations that are generated, changed between two starts, or huge.
//!
//! A *box* is a server process that hosts agents, and is named by its address.

use crate::server::{Folder, Lines, Server, chatroom, folder, host, text, until, wrapped};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Stdio;

/// A change of a configuration.
type Edit = fn(&mut Value);

/// A folder with configurations and the state of their boxes.
struct Grid {
    folder: Folder,
    host: Ipv4Addr,
    /// The name of the configuration that boxes start with.
    name: &'static str,
}

fn address(port: u16) -> Value {
    format!("127.0.0.1:{port}").into()
}

fn dummy(port: u16) -> Value {
    json!({"type": "dummy", "box": address(port)})
}

/// A terminal and its client in box 5000, and the store 300 in box 5002.
fn store(edit: Edit) -> Value {
    let mut agents: Value = serde_json::from_str(include_str!("../../ovid/store.json")).unwrap();
    agents["200"]["box"] = address(5000);
    edit(&mut agents);
    agents
}

fn remove(object: &mut Value, key: &str) -> Value {
    object.as_object_mut().unwrap().remove(key).unwrap()
}

/// A Paxos chat in the shape that GoOvid's generator gives it, with the controller in box 5000.
fn paxos(replicas: &[u16]) -> Value {
    let routes = |port: u16| -> Value {
        let ids = replicas.iter().chain(&[100]);
        ids.map(|id| (id.to_string(), json!({id.to_string(): port})))
            .collect()
    };
    let mut agents = json!({
        "100": {"type": "paxos_client", "box": address(8100), "routes": routes(2),
                "attrs": {"myid": 100, "replicas": replicas, "mode": "manual", "log": "100.log"}},
        "999": {"type": "paxos_controller", "box": address(5000), "routes": routes(9),
                "attrs": {"replicas": replicas, "clients": [100]}},
    });
    for id in replicas {
        agents[id.to_string()] = json!({
            "type": "paxos_replica", "box": address(5000 + id), "routes": routes(1),
            "attrs": {"myid": id, "replicas": replicas, "clients": [100], "output": "out", "log": "log"},
        });
    }
    agents
}

impl Grid {
    fn new(agents: &Value) -> Self {
        let grid = Self {
            folder: folder(),
            host: host(),
            name: "first",
        };
        grid.configure(agents);
        grid
    }

    /// Returns a grid in whose store `colour` is `red`.
    fn with_data() -> Self {
        let grid = Self::new(&store(|_| {}));
        assert_eq!(grid.ask(5002, "put colour red\nget colour"), "red");
        grid
    }

    fn file(&self) -> PathBuf {
        self.folder.join(format!("{}.json", self.name))
    }

    fn configure(&self, agents: &Value) {
        fs::write(self.file(), agents.to_string()).unwrap();
    }

    fn state(&self, port: u16) -> PathBuf {
        self.folder
            .join(format!("{}/{}-ovid-127.0.0.1:{port}", self.host, self.name))
    }

    /// Leaves the store's folder as earlier releases did.
    fn remove_manifest(&self) {
        fs::remove_file(self.state(5002).join("manifest.json")).unwrap();
    }

    fn start(&self, port: u16) -> Server {
        let Self { folder, host, name } = self;
        let mut command = chatroom(&format!(
            "ovid {name}.json 127.0.0.1:{port} --state . --host {host}"
        ));
        command.current_dir(&**folder).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Server::spawn(command, *host, port)
    }

    /// Runs the store in the box at `port` and the terminal in another box, types `lines`, and
    /// returns the answer to the last one.
    fn ask(&self, port: u16, lines: &str) -> String {
        let _store = self.start(port);
        let mut terminal = self.start(5000);
        let shown = Lines::new(terminal.stdout.take().unwrap());
        // A restarted store may repeat earlier answers, so a unique value marks the end.
        let mark = format!("mark{}", terminal.id());
        writeln!(
            terminal.stdin.as_ref().unwrap(),
            "put mark {mark}\n{lines}\nget mark"
        )
        .unwrap();
        let answers = shown.take_until(|line| line == mark);
        answers[answers.len() - 2].clone()
    }

    #[track_caller]
    fn assert_refused(&self, port: u16, reason: &str) {
        let mut server = self.start(port);
        let status = server.status();
        let errors = server.errors();
        assert!(
            status == Some(5) && errors.contains(reason),
            "{status:?}, {reason}: {errors}"
        );
    }
}

#[test]
fn generated_paxos_chat_runs_and_keeps_its_replicas() {
    let grid = Grid::new(&paxos(&[1, 2, 3]));
    let mut boxes = [5000, 8100, 5001, 5002, 5003].map(|port| grid.start(port));
    writeln!(boxes[0].stdin.as_ref().unwrap(), "req 100 tea").unwrap();
    Lines::new(boxes[1].stdout.take().unwrap()).wait_for(&["100: tea"]);
    drop(boxes);
    grid.configure(&paxos(&[1, 2, 3, 4, 5]));
    for port in [5001, 5005] {
        grid.assert_refused(port, "positions {1, 2, 3} to {1, 2, 3, 4, 5}");
    }
}

#[test]
fn harmless_edits_keep_the_data() {
    let edits: [Edit; 5] = [
        |agents| agents["7"] = dummy(5003),
        |agents| agents["7"] = dummy(5002),
        |agents| agents["300"]["attrs"]["log"] = "other.log".into(),
        |agents| {
            agents["201"] = remove(agents, "200");
            agents["100"]["routes"]["1"] = json!({"201": 1});
            agents["300"]["routes"]["200"] = json!({"201": 2});
        },
        |agents| agents["301"] = agents["300"].clone(),
    ];
    let grid = Grid::with_data();
    for agents in edits.map(store) {
        grid.configure(&agents);
        assert_eq!(grid.ask(5002, "get colour"), "red", "{agents}");
    }
}

#[test]
fn edits_that_leave_data_behind_are_refused_and_can_be_undone() {
    let gone = "no longer has that agent in that box";
    let renumber: Edit = |agents| {
        agents["301"] = remove(agents, "300");
        agents["200"]["routes"]["2"] = json!({"301": 1});
    };
    let edits: [(Edit, u16, &str); 6] = [
        (
            |agents| agents["7"] = dummy(10_000),
            5002,
            "from position 1 to 2",
        ),
        (
            |agents| *agents = json!({"300": agents["300"], "200": dummy(5003)}),
            5002,
            "from position 1 to 0",
        ),
        (
            |agents| agents["300"]["attrs"] = json!({}),
            5002,
            "no longer has the attribute log",
        ),
        (|agents| agents["300"]["box"] = address(5003), 5003, gone),
        (|agents| agents["300"]["box"] = address(5000), 5000, gone),
        (renumber, 5002, gone),
    ];
    let grid = Grid::with_data();
    for (edit, port, reason) in edits {
        grid.configure(&store(edit));
        grid.assert_refused(port, reason);
    }
    grid.remove_manifest();
    for (edit, port, _) in edits {
        grid.configure(&store(edit));
        grid.assert_refused(port, "first-ovid-127.0.0.1:5002");
    }
    grid.configure(&store(|_| {}));
    assert_eq!(grid.ask(5002, "get colour"), "red");
}

#[test]
fn edit_that_never_ran_can_be_undone() {
    let grid = Grid::with_data();
    grid.configure(&store(|agents| agents["301"] = agents["300"].clone()));
    let occupant = TcpListener::bind((grid.host, 5002)).unwrap();
    assert_eq!(grid.start(5002).status(), Some(1));
    drop(occupant);
    grid.configure(&store(|_| {}));
    assert_eq!(grid.ask(5002, "get colour"), "red");
}

#[test]
fn renamed_configuration_is_refused_until_its_folder_follows() {
    let reason = "first-ovid-127.0.0.1:5002 has data";
    let mut grid = Grid::with_data();
    let old_state = grid.state(5002);
    fs::remove_file(grid.file()).unwrap();
    grid.name = "second";
    grid.configure(&store(|agents| agents["300"]["box"] = address(5003)));
    grid.assert_refused(5003, reason);
    grid.configure(&store(|agents| {
        agents["300"]["attrs"]["log"] = "second.log".into()
    }));
    grid.assert_refused(5002, reason);
    fs::remove_file(old_state.join("manifest.json")).unwrap();
    grid.assert_refused(5002, reason);
    fs::rename(old_state, grid.state(5002)).unwrap();
    assert_eq!(grid.ask(5002, "get colour"), "red");
}

#[test]
fn folder_can_follow_its_box_to_a_new_address() {
    let grid = Grid::with_data();
    grid.configure(&store(|agents| agents["300"]["box"] = address(5003)));
    fs::rename(grid.state(5002), grid.state(5003)).unwrap();
    assert_eq!(grid.ask(5003, "get colour"), "red");
}

#[test]
fn other_grids_share_the_state_directory() {
    let mut grid = Grid::with_data();
    grid.name = "other-box";
    grid.configure(&store(|agents| agents["300"]["box"] = address(5003)));
    assert_eq!(grid.ask(5003, "get colour"), "No such entry");
    grid.name = "other-log";
    grid.configure(&store(|agents| {
        agents["300"]["attrs"]["log"] = "other.log".into()
    }));
    assert_eq!(grid.ask(5002, "get colour"), "No such entry");
    grid.name = "copy";
    grid.configure(&store(|_| {}));
    grid.assert_refused(5002, "mkdir");
    fs::create_dir(grid.state(5002)).unwrap();
    assert_eq!(grid.ask(5002, "get colour"), "No such entry");
}

#[test]
fn box_serves_its_maximum_of_terminals() {
    let chat =
        json!({"type": "chat", "box": address(5000), "attrs": {"myname": "ann", "contacts": []}});
    let ids = (0..256).map(|id| id.to_string());
    let mut agents: Value = ids.clone().map(|id| (id, chat.clone())).collect();
    agents["0"]["attrs"]["contacts"] = json!(["all"]);
    agents["0"]["routes"]["all"] = ids.clone().map(|id| (id, 1)).collect();
    let grid = Grid::new(&agents);
    let mut server = grid.start(5000);
    writeln!(server.stdin.as_ref().unwrap(), "tea").unwrap();
    let shown = Lines::new(server.stdout.take().unwrap());
    for line in ids.map(|id| format!("{id}: ann > tea")) {
        until(&line, || shown.all().contains(&line));
    }
}

#[test]
fn huge_configurations_get_short_errors_within_a_gigabyte() {
    let agent = |kind: &str, rest: &str| {
        format!(r#"{{"1": {{"type": "{kind}", "box": "127.0.0.1:1", {rest}}}}}"#)
    };
    let chat = |list: &str| {
        agent(
            "chat",
            &format!(r#""attrs": {{"myname": "a", "contacts": [{list}]}}"#),
        )
    };
    let numbered = |count: u32, pattern: &str| {
        let items = (2..2 + count).map(|id| pattern.replace('#', &id.to_string()));
        items.collect::<Vec<_>>().join(",")
    };
    let object = |count, member| format!("{{{}}}", numbered(count, member));
    let long = "é".repeat(50_000);
    let more = "more mistakes than these 20";
    let folder = folder();
    for (configuration, expected) in [
        (
            chat(&("7,".repeat(20_000_000) + "7")),
            "at most 500000 in the file, and found another at line 1",
        ),
        (
            chat(&format!("\"{}\"", "7".repeat(9 << 20))),
            "at most 8388608 bytes of strings",
        ),
        (
            chat(&format!("\"{}\"", "7,".repeat(500_000))),
            "too many values",
        ),
        (
            object(5_000, r##""#": {"type": "x#", "box": "127.0.0.1:1"}"##),
            more,
        ),
        (
            object(
                257,
                r##""#": {"type": "controller", "box": "127.0.0.1:1"}"##,
            ),
            "257 terminals: expected at most 256",
        ),
        (chat(&numbered(50_000, "#")), more),
        (chat(&format!("\"{long}\"")), "there is no route é"),
        (
            chat(&format!("\"{long}\", null")),
            "a list of them at line 1",
        ),
        (
            agent("dummy", &format!("\"{long}\": 1")),
            "100000 bytes: expected at most 255",
        ),
        (
            agent(
                "dummy",
                &format!("\"attrs\": {}", object(5_000, r##""#": 1"##)),
            ),
            more,
        ),
        (
            agent(
                "tty",
                &format!("\"routes\": {}", object(5_000, r##""#": {}"##)),
            ),
            more,
        ),
        (
            object(
                5_000,
                r##""#": {"type": "dummy", "box": "127.0.0.1:1", "routes": {"1": {"x#": 1}}}"##,
            ),
            more,
        ),
        (
            object(1_025, r##""#": {"type": "dummy", "box": "127.0.0.1:#"}"##),
            "1025 boxes: expected at most 1024",
        ),
    ] {
        fs::write(folder.join("huge.json"), configuration).unwrap();
        let limited = ["sh", "-c", r#"ulimit -v 1000000; exec "$0" "$@""#];
        let mut command = wrapped(&limited, "ovid huge.json 127.0.0.1:1");
        let output = command.current_dir(&*folder).output().unwrap();
        let errors = text(&output.stderr);
        assert!(errors.len() < 10_000, "{expected}: {} bytes", errors.len());
        assert!(errors.contains(expected), "{expected}: {errors}");
        assert_eq!(output.status.code(), Some(2), "{errors}");
    }
}
