//! The examples behave as the manual describes.

// Cargo builds examples, but does not run their tests.
#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/shop/main.rs"]
mod shop;

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/counter/main.rs"]
mod counter;

use crate::server::{
    BINARY, GridFile, Master, SLOW_SUSPICION, Server, Signal, TIMEOUT, folder, host, http,
    master_port, on, program, serve, text, wait_for,
};
use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Returns the command for an example. `cargo test` builds the examples; with `--test`, run `cargo
/// build --examples` first.
fn example(name: &str, arguments: &str) -> Command {
    let examples = Path::new(BINARY).with_file_name("examples");
    program(examples.join(name), arguments)
}

fn run(name: &str, arguments: &str) -> Output {
    let output = example(name, arguments).output();
    output.expect("built by `cargo build --examples`")
}

#[test]
fn the_counter_works_on_both_runtimes() {
    let host = host();
    let counter = |id, runtime: &str| {
        let options =
            format!("--base-port 6000 --log off --runtime {runtime} --metrics {host}:710{id}");
        let command = example("counter", &serve(host, id, 3, &options));
        Server::spawn(command, host, master_port(id))
    };
    let mut servers = vec![counter(0, "std"), counter(1, "smol"), counter(2, "std")];
    let mut clients: Vec<_> = servers.iter().map(Server::master).collect();
    for client in &mut clients {
        client.wait_for("alive", "alive [0, 1, 2]");
    }
    for client in &mut clients {
        client.send("add\nadd");
    }
    for client in &mut clients {
        client.wait_for("get", "sum 6");
    }
    // Metrics may be some 250 ms old.
    let metrics = || http(host, 7101, "GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    wait_for(metrics, |all| all.contains("\nchatroom_peers 2\n"));
    drop(servers.remove(1));
    clients[0].wait_for("alive", "alive [0, 2]");
    counter(1, "smol").master().wait_for("get", "sum 6");
}

#[test]
fn the_counter_has_a_grids_file_and_recordings() {
    let host = host();
    let file = GridFile::new(&(on(&[host]) + "max-text = 100\n"));
    let recording = file.path("0.chatrec");
    let mut command = example("counter", &file.serve(0, "--record"));
    command.arg(&recording).stderr(Stdio::piped());
    let mut server = Server::spawn(command, host, 10_000);
    let mut client = server.master();
    client.send("add\nadd");
    client.wait_for("get", "sum 2");
    assert_eq!(server.end(Signal::TERM), Some(0));
    let log = server.errors();
    assert!(log.contains("max-message 100"), "{log}");

    let replayed = run("counter", &format!("replay {}", recording.display()));
    assert!(replayed.status.success(), "{replayed:?}");

    // The host knows no options of our protocols, and refuses them like any unknown key.
    file.write(&(on(&[host]) + "vote = \"length\"\n"));
    let output = run("counter", &file.serve(0, ""));
    let said = text(&output.stderr);
    assert!(said.contains("grid.toml:6: unknown key `vote`"), "{said}");
    assert_eq!(output.status.code(), Some(2));
}

/// The till answers a customer once the stock has answered the till, wherever their replicas are.
#[test]
fn the_shop_sells_what_it_has_although_a_server_dies() {
    let host = host();
    let shop = include_str!("../../examples/shop/shop.toml");
    let file = GridFile::new(&shop.replace("127.0.0.1", &host.to_string()));
    let server = |id, runtime: &str| {
        let arguments = format!(
            "serve {id} --runtime {runtime} --log off {SLOW_SUSPICION} --grid {file} --state"
        );
        let mut command = example("shop", &arguments);
        command.arg(file.folder());
        Server::spawn(command, host, master_port(id))
    };
    let mut servers = vec![server(0, "std"), server(1, "smol"), server(2, "std")];
    let ask = |id, agent: &str, message: &str| {
        let mut client = Master::connect((host, master_port(id)), TIMEOUT);
        client.ask(&format!("agent {agent}\n{message}"))
    };
    // A request times out if it waits 2 s for servers to start.
    let await_ready = |server: &Server| {
        let status = || server.master().ask("status");
        wait_for(status, |status| !status.contains("unready"));
    };
    servers.iter().for_each(await_ready);
    assert_eq!(ask(0, "stock", "add tea 1"), "1 tea");
    // The program has all commands of `chatroom`.
    let added = run("shop", &format!("ask --grid {file} stock add tea 1"));
    assert_eq!(text(&added.stdout), "2 tea\n", "{added:?}");
    assert_eq!(ask(1, "till", "buy tea"), "receipt 1: tea, come again");
    drop(servers.remove(2));
    assert!(ask(0, "till", "buy tea").starts_with("receipt "));
    servers.push(server(2, "smol"));
    await_ready(&servers[2]);
    assert_eq!(ask(2, "till", "buy tea"), "no tea left");
    // The till replies before its receipt is stored.
    wait_for(
        || ask(2, "receipts", "scan"),
        |pairs| pairs.starts_with("pairs 2 of 2 1 tea "),
    );
    let wrong = ask(1, "tills", "buy tea");
    assert_eq!(
        wrong,
        "error there is no agent \"tills\": expected till, stock, receipts"
    );
}

#[test]
fn the_shop_holds_in_simulated_grids() {
    let shop = include_str!("../../examples/shop/shop.toml");
    let file = GridFile::new(&format!("{shop}[agent.talk]\ntype = \"fifo\"\n"));
    let output = run("shop", &format!("grid check {file} --simulate 1s"));
    assert!(output.status.success(), "{output:?}");
    let said = text(&output.stdout);
    assert!(said.contains("its group agents are left out"), "{said}");
    assert!(said.contains("did what their code says in "), "{said}");
    assert!(!said.contains(" in 0 "), "{said}");
}

#[test]
fn a_server_is_exposed_only_with_consent() {
    for options in [
        "--host 192.0.2.1",
        "--host 192.0.2.1 --expose",
        "--host 192.0.2.1 --insecure",
        "--metrics 192.0.2.1:7201",
    ] {
        let output = run("counter", &format!("serve 0 1 7200 {options}"));
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{options}: {said}");
        assert!(said.starts_with("error: 192.0.2.1 can be reached from other machines"));
    }
}

#[test]
fn the_simulator_finds_only_the_planted_bugs() {
    let folder = folder();
    let sweep = |more: &str| {
        let all = format!("sim sweep --seeds 0..60 --failures {}", folder.display());
        let output = run("counter", &format!("{all} {more}"));
        (output.status.code(), text(&output.stdout).to_owned())
    };
    let (status, said) = sweep("");
    assert_eq!(status, Some(0), "{said}");
    let (status, said) = sweep("--broken");
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("violates no-invention"), "{said}");
    assert!(
        said.contains("\nreplay: counter sim replay --broken "),
        "{said}"
    );

    // A violation of liveness shrinks to a plan that has its cause, and that correct servers pass.
    let (status, said) = sweep("--no-timer");
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("seed 0 violates agreement"), "{said}");
    let plan = said.lines().find_map(|line| line.strip_prefix("plan: "));
    let plan = plan.expect("a shrunk plan");
    let text = fs::read_to_string(plan).expect("a shrunk plan");
    assert!(text.contains("add"), "{text}");
    let replayed = run("counter", &format!("sim replay {plan}"));
    assert!(replayed.status.success(), "{text}{replayed:?}");
    let remark = String::from_utf8_lossy(&replayed.stderr);
    assert!(remark.contains("`--no-timer`, which is not in effect"));
}

#[test]
fn a_sweep_that_keeps_going_counts_and_reports_each_group() {
    let folder = folder();
    let sweep = format!("sim sweep --broken --failures {}", folder.display());
    let failing = (0..12).filter(|seed| {
        let one = format!("{sweep} --json --seeds {seed}..{}", seed + 1);
        text(&run("counter", &one).stdout).contains("no-invention")
    });
    let group = format!("\n{} seeds violate no-invention at ", failing.count());

    let output = run("counter", &format!("{sweep} --seeds 0..12 --keep-going"));
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.starts_with("12 seeds") && said.contains(&group),
        "{said}"
    );
    assert!(!said.contains("liveness checked"), "{said}");
    let views = said.lines().filter_map(|line| line.strip_prefix("view: "));
    let pages = views.filter(|view| Path::new(view).is_file());
    assert_eq!(pages.count(), said.matches(", first seed ").count());
}

fn counter_says(arguments: &str) -> String {
    text(&run("counter", arguments).stdout).to_string()
}

#[test]
fn a_failing_sweep_prints_its_coverage_last_and_only_on_request() {
    let folder = folder();
    let sweep = format!(
        "sim sweep --no-timer --seeds 20 --keep-going --failures {}",
        folder.display()
    );
    let plain = counter_says(&sweep);
    assert!(!plain.contains("liveness checked"), "{plain}");
    let said = counter_says(&format!("{sweep} --coverage"));
    let (report, coverage) = said.split_once("\ncoverage:\n").expect("the coverage");
    assert!(report.contains("violates agreement"), "{said}");
    assert!(coverage.contains("liveness checked"), "{said}");
}

#[test]
fn shrinking_that_stops_early_names_a_command_that_continues() {
    let folder = folder();
    let plan = folder.join("full.plan");
    let files = format!(
        "--output {} --failures {}",
        plan.display(),
        folder.display()
    );
    run("counter", &format!("sim run --broken --seed 0 {files}"));
    let shrink = format!("sim shrink --broken {} --time 1ms", plan.display());
    let said = counter_says(&shrink);
    let (_, further) = said.split_once("shrink further: counter ").expect(&said);
    let said = counter_says(further.trim());
    assert!(
        said.contains(", minimal") && !said.contains("further"),
        "{said}"
    );
}

/// The guides' excerpts are compiled as part of the examples, or of a documentation test.
#[test]
fn the_guides_to_protocols_quote_real_code() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let code = concat!(
        include_str!("../../cli/tests/typed_messages.rs"),
        include_str!("../../examples/counter/main.rs"),
        include_str!("../../examples/counter/sim.rs"),
        include_str!("../../examples/raft/main.rs"),
        include_str!("../../examples/raft/election.rs"),
        include_str!("../../examples/raft/log.rs"),
        include_str!("../../examples/raft/sim/mod.rs"),
        include_str!("../../examples/raft/sim/model.rs"),
        include_str!("../../examples/services.rs"),
        include_str!("../../sim/simulation/tests/maximum.rs"),
        include_str!("../../sim/src/strategy.rs"),
    );
    // chatroom-simulation re-exports this module, and tests/manual/guides.py compiles the import.
    let code = code.replace("chatroom_sim::strategy", "chatroom_simulation::strategy");
    let code = words(&code.replace("//!", ""));
    let pages = concat!(
        include_str!("../../docs/services/own-protocol.md"),
        include_str!("../../docs/services/own-simulation.md"),
    );
    let blocks: Vec<_> = pages.split("```rust\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let (excerpt, _) = block.split_once("```").expect("the end of the block");
        assert!(code.contains(&words(excerpt)), "{excerpt}");
    }
}

#[test]
fn a_chat_runs_inside_another_program() {
    let output = run("embedded", "");
    let said = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<_> = said.lines().collect();
    lines.sort_unstable();
    let expected = [
        "ended: Done",
        "ended: Done",
        "server 0 received from 0: hello from outside",
        "server 1 received from 0: hello from outside",
    ];
    assert_eq!(lines, expected, "{output:?}");
}
