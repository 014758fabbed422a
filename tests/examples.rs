//! The examples do what their pages say.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Returns the command for an example. `cargo test` builds the examples; with `--test`, run `cargo
/// build --examples` first.
fn example(name: &str) -> Command {
    let mut path = PathBuf::from(env!("CARGO_BIN_EXE_chatroom"));
    path.pop();
    Command::new(path.join("examples").join(name))
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const HOST: &str = "127.31.7.1";

fn counter(id: u16, runtime: &str) -> Server {
    let child = example("counter")
        .args(["serve", &id.to_string(), "3", &(7000 + id).to_string()])
        .args(["--host", HOST, "--base-port", "6000", "--log", "off"])
        .args(["--runtime", runtime])
        .args(["--metrics", &format!("{HOST}:{}", 7100 + id)])
        .stdin(Stdio::null())
        .spawn();
    Server(child.expect("built by `cargo build --examples`"))
}

fn connect(id: u16) -> TcpStream {
    connect_to(&format!("{HOST}:{}", 7000 + id))
}

fn connect_to(server: &str) -> TcpStream {
    let end = Instant::now() + Duration::from_secs(20);
    loop {
        match TcpStream::connect(server) {
            Ok(stream) => return stream,
            Err(error) => assert!(Instant::now() < end, "{server}: {error}"),
        }
        std::thread::yield_now();
    }
}

fn metrics(id: u16) -> String {
    let mut stream = TcpStream::connect((HOST, 7100 + id)).expect("a running server");
    let request = stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n");
    request.expect("a running server");
    std::io::read_to_string(stream).expect("UTF-8")
}

/// Repeats `question` until the answer is `expected`.
fn until(stream: &TcpStream, question: &str, expected: &str) {
    let end = Instant::now() + Duration::from_secs(20);
    let mut lines = BufReader::new(stream).lines();
    loop {
        writeln!(&*stream, "{question}").expect("a running server");
        let answer = lines.next().expect("an answer").expect("UTF-8");
        if answer == expected {
            return;
        }
        assert!(Instant::now() < end, "{answer} instead of {expected}");
    }
}

#[test]
fn the_counter_works_on_both_runtimes() {
    let mut servers: Vec<_> = [(0, "std"), (1, "smol"), (2, "std")]
        .map(|(id, runtime)| counter(id, runtime))
        .into();
    let clients: Vec<_> = (0..3).map(connect).collect();
    for client in &clients {
        until(client, "alive", "alive [0, 1, 2]");
    }
    for mut client in &clients {
        client.write_all(b"add\nadd\n").expect("a running server");
    }
    for client in &clients {
        until(client, "get", "sum 6");
    }
    // Metrics may be some 250 ms old.
    let end = Instant::now() + Duration::from_secs(20);
    while !metrics(1).contains("\nchatroom_peers 2\n") {
        assert!(Instant::now() < end, "{}", metrics(1));
    }
    drop(servers.remove(1));
    until(&clients[0], "alive", "alive [0, 2]");
    servers.insert(1, counter(1, "smol"));
    let back = connect(1);
    until(&back, "get", "sum 6");
}

#[test]
fn the_counter_has_a_grids_file_and_recordings() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("counter-grid");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder for tests");
    let (file, recording) = (folder.join("grid.toml"), folder.join("0.chatrec"));
    let grid = |more: &str| {
        let text = "name = \"counters\"\n[[server]]\nid = 0\nlisten = \"127.31.7.2:6000\"\n\
                    masters = \"127.31.7.2:7000\"\n";
        fs::write(&file, format!("{text}{more}")).expect("a folder for tests");
        let mut command = example("counter");
        command.args(["serve", "--id", "0", "--grid"]).arg(&file);
        command.stdin(Stdio::null()).stderr(Stdio::piped());
        command
    };
    let mut server = grid("max-text = 100\n");
    let server = server.arg("--record").arg(&recording).spawn();
    let mut server = Server(server.expect("built by `cargo build --examples`"));
    let mut client = connect_to("127.31.7.2:7000");
    client.write_all(b"add\nadd\n").expect("a running server");
    until(&client, "get", "sum 2");
    let stop = Command::new("kill").arg(server.0.id().to_string()).status();
    assert!(stop.expect("kill").success());
    assert!(server.0.wait().expect("a child").success());
    let mut log = String::new();
    let stderr = server.0.stderr.take().expect("a pipe");
    BufReader::new(stderr)
        .read_to_string(&mut log)
        .expect("UTF-8");
    assert!(log.contains("max-text 100"), "{log}");

    let replayed = example("counter").arg("replay").arg(&recording).output();
    let replayed = replayed.expect("built by `cargo build --examples`");
    assert!(replayed.status.success(), "{replayed:?}");

    // The options of other protocols are refused, wherever they come from.
    let output = grid("vote = \"length\"\n").output();
    let output = output.expect("built by `cargo build --examples`");
    let said = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(
        said.starts_with("error: --vote is an option of `chatroom serve`"),
        "{said}"
    );
    assert_eq!(output.status.code(), Some(2));
}

/// The till answers a customer once the stock has answered the till, wherever their replicas are.
#[test]
fn the_shop_sells_what_it_has_although_a_server_dies() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("shop");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder for tests");
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/shop/shop.toml");
    let text = fs::read_to_string(file).expect("a file of the example");
    let file = folder.join("shop.toml");
    fs::write(&file, text.replace("127.0.0.1", "127.31.7.3")).expect("a folder for tests");
    let server = |id: u32, runtime: &str| {
        let child = example("shop")
            .args([
                "serve",
                &id.to_string(),
                "--runtime",
                runtime,
                "--log",
                "off",
            ])
            .arg("--grid")
            .arg(&file)
            .arg("--state")
            .arg(&folder)
            .stdin(Stdio::null())
            .spawn();
        Server(child.expect("built by `cargo build --examples`"))
    };
    let mut servers = vec![server(0, "std"), server(1, "smol"), server(2, "std")];
    let ask = |id: u32, agent: &str, message: &str| {
        let mut client = connect_to(&format!("127.31.7.3:{}", 10_000 + id));
        let lines = format!("agent {agent}\n{message}\n");
        client
            .write_all(lines.as_bytes())
            .expect("a running server");
        let mut answer = String::new();
        let read = BufReader::new(client).read_line(&mut answer);
        read.expect("a running server");
        answer
    };
    assert_eq!(ask(0, "stock", "add tea 2"), "2 tea\n");
    assert_eq!(ask(1, "till", "buy tea"), "receipt 1: tea, come again\n");
    drop(servers.remove(2));
    assert!(ask(0, "till", "buy tea").starts_with("receipt "));
    servers.push(server(2, "smol"));
    assert_eq!(ask(2, "till", "buy tea"), "no tea left\n");
    assert!(ask(2, "receipts", "scan").starts_with("pairs 2 of 2 1 tea "));
    let wrong = ask(1, "tills", "buy tea");
    assert_eq!(
        wrong,
        "error there is no agent \"tills\": expected till, stock, receipts\n"
    );
}

#[test]
fn a_server_is_exposed_only_with_consent() {
    let serve = |options: &[&str]| {
        let mut command = example("counter");
        command.args(["serve", "0", "1", "7200"]).args(options);
        let output = command.stdin(Stdio::null()).output();
        let output = output.expect("built by `cargo build --examples`");
        let said = String::from_utf8(output.stderr).expect("UTF-8");
        (output.status.code(), said)
    };
    for options in [
        &["--host", "192.0.2.1"][..],
        &["--host", "192.0.2.1", "--expose"],
        &["--host", "192.0.2.1", "--insecure"],
        &["--metrics", "192.0.2.1:7201"],
    ] {
        let (code, said) = serve(options);
        assert_eq!(code, Some(2), "{options:?}: {said}");
        assert!(said.starts_with("error: 192.0.2.1 can be reached from other machines"));
    }
}

#[test]
fn the_simulator_finds_only_the_planted_bugs() {
    let sweep = |more: &[&str]| {
        let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("counter");
        let output = example("counter")
            .args(["sim", "sweep", "--seeds", "0..60"])
            .arg("--failures")
            .arg(folder)
            .args(more)
            .output()
            .expect("built by `cargo build --examples`");
        let said = String::from_utf8(output.stdout).expect("UTF-8");
        (output.status.code(), said)
    };
    let (status, said) = sweep(&[]);
    assert_eq!(status, Some(0), "{said}");
    let (status, said) = sweep(&["--broken"]);
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("violates no-invention"), "{said}");
    assert!(
        said.contains("\nreplay: counter sim replay --broken "),
        "{said}"
    );

    // A violation of liveness shrinks to a plan that has its cause, and that correct servers pass.
    let (status, said) = sweep(&["--no-timer"]);
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("seed 0 violates agreement"), "{said}");
    let plan = said.lines().find_map(|line| line.strip_prefix("plan: "));
    let plan = plan.expect("a shrunk plan");
    let text = fs::read_to_string(plan).expect("a shrunk plan");
    assert!(text.contains("add"), "{text}");
    let replayed = example("counter").args(["sim", "replay", plan]).output();
    let replayed = replayed.expect("built by `cargo build --examples`");
    assert!(replayed.status.success(), "{text}{replayed:?}");
}

/// The page's excerpts are compiled as part of the example.
#[test]
fn the_counters_page_quotes_its_code() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let code = words(concat!(
        include_str!("../examples/counter/main.rs"),
        include_str!("../examples/counter/world.rs"),
        include_str!("../examples/services.rs"),
    ));
    let page = include_str!("../docs/BUILD-YOUR-OWN.md");
    let blocks: Vec<_> = page.split("```rust\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let (excerpt, _) = block.split_once("```").expect("the end of the block");
        assert!(code.contains(&words(excerpt)), "{excerpt}");
    }
}

#[test]
fn a_chat_runs_inside_another_program() {
    let output = example("embedded")
        .output()
        .expect("built by `cargo build --examples`");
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
