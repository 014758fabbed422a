//! Servers inside other programs, as docs/services/embedding.md describes them.

#[path = "../../examples/tokio_runtime/runtime.rs"]
mod runtime;

use crate::server::{
    BINARY, GridFile, Server, Signal, TIMEOUT, chatroom, files, folder, host, on, program, run,
    run_with, text,
};
use chatroom_chat::{ChatServer, Config};
use chatroom_driver::{Addresses, Error, NoObserver, Outcome, Stop};
use runtime::Tokio;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::thread;

const PAGE: &str = include_str!("../../docs/services/embedding.md");

chatroom_driver::suite!(Tokio);
chatroom_driver::storage_suite!(Tokio);

type Run = fn(ChatServer, Addresses, NoObserver, &Stop) -> Result<Outcome, Error>;

/// Runs a tokio program that fails while its server is running, and checks that the program ends.
fn fail_early(run: Run, panics: bool) {
    let (ended, outcome) = channel();
    let host_program = async move {
        let machine = ChatServer::new(Config::new(0, 1)).unwrap();
        let any: SocketAddr = format!("{}:0", host()).parse().unwrap();
        let addresses = Addresses {
            listeners: vec![any, any],
            remotes: [any.into()].into_iter().collect(),
            state: None,
        };
        let (stopper, stop) = Stop::new().unwrap();
        let _guard = stopper.stop_on_drop();
        let (started, has_started) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            started.send(()).unwrap();
            ended.send(run(machine, addresses, NoObserver, &stop))
        });
        // A runtime waits only for the blocking tasks that have started.
        has_started.await.unwrap();
        assert!(!panics, "the host program panics");
        Err::<(), _>("an early error")
    };
    let main = thread::spawn(|| {
        let tokio = tokio::runtime::Builder::new_current_thread().build();
        tokio.unwrap().block_on(host_program)
    });
    let outcome = outcome.recv_timeout(TIMEOUT).expect("the server stops");
    assert_eq!(outcome.unwrap(), Outcome::Done);
    assert_eq!(main.join().ok(), (!panics).then_some(Err("an early error")));
}

#[test]
fn an_early_error_or_panic_ends_a_tokio_program() {
    let runtimes: [Run; 2] = [chatroom_runtime_std::run, chatroom_runtime_smol::run];
    for run in runtimes {
        fail_early(run, false);
        fail_early(run, true);
    }
}

fn example(name: &str) -> PathBuf {
    let path = Path::new(BINARY).with_file_name("examples").join(name);
    assert!(path.exists(), "run `cargo build --example {name}`");
    path
}

#[test]
fn the_page_shows_what_the_example_prints() {
    let output = program(example("tokio_host"), "").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let transcript = format!("--example tokio_host\n{}```", text(&output.stdout));
    assert!(PAGE.contains(&transcript), "{transcript}");
}

#[test]
fn own_runtime_runs_under_the_master() {
    let mut master = program("python3", "master.py");
    master.env("LAB_BINARY", example("tokio_runtime"));
    master.env("CHATROOM_RUNTIME", "tokio");
    master.env("CHATROOM_HOST", host().to_string());
    let output = run_with(&mut master, include_bytes!("../message.input")).unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(text(&output.stdout), include_str!("../message.output"));
}

#[test]
fn own_runtime_is_the_default_and_has_log_tls_signals_and_recording() {
    let host = host();
    let recordings = folder();
    let grid = GridFile::with_tls(&on(&[host]));
    let mut serve = program(example("tokio_runtime"), &grid.serve(0, "--log info"));
    serve.arg("--record").arg(&*recordings);
    let (mut server, log) = Server::logged(serve, host, 10_000);
    log.wait_for(&["listening", "runtime=\"tokio\""]);
    log.wait_for(&["connections require a certificate"]);
    let status = run(&format!("status --grid {grid}"));
    assert!(status.status.success(), "{status:?}");
    assert_eq!(server.end(Signal::TERM), Some(0));
    let replayed = chatroom("replay").args(files(&recordings)).output();
    assert!(text(&replayed.unwrap().stdout).contains("gave the same"));
}

#[test]
fn the_page_quotes_tested_code() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let code = words(concat!(
        include_str!("../../examples/tokio_host.rs"),
        include_str!("../../examples/tokio_runtime/runtime.rs"),
        include_str!("../../examples/tokio_runtime/main.rs"),
        include_str!("embedding.rs"),
    ));
    let blocks: Vec<_> = PAGE.split("```rust\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let (excerpt, _) = block.split_once("```").expect("the end of the block");
        assert!(code.contains(&words(excerpt)), "{excerpt}");
    }
}
