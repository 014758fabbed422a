//! A grid of agents is upgraded one server at a time, under load.

use crate::server::{
    BINARY, GridFile, Server, Signal, host, last_release, link_port, master_port, program,
    repeat_if_stalled, until, wait_for,
};
use crate::{ask, master, metrics_port, wait_until_ready};
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

const AGENTS: &str = r#"
[agent]
plain = { type = "kv", voters = 3 }
sharded = { type = "kv", voters = 3, shards = 4, without = ["scan"] }
chain = { type = "kv", voters = 3, by = "chain" }
locks = { type = "locks", voters = 3, shards = 2 }
"#;

/// A client that creates one key or lock after another. A request that was applied twice would
/// fail, because its key or lock would already exist.
struct Writer {
    agent: &'static str,
    /// The number and the reply of each acknowledged request.
    acknowledged: Mutex<Vec<(usize, String)>>,
}

impl Writer {
    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Asks the servers in turn, so that each release forwards requests to the other.
    fn run(&self, host: Ipv4Addr, stop: &AtomicBool) {
        let agent = self.agent;
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let (request, success) = if agent == "locks" {
                (format!("lock {} 3600000", key(number)), "token ")
            } else {
                (format!("cas {} - {number}", key(number)), "ok")
            };
            let reply = master(host, master_port(number % 3))
                .and_then(|mut client| ask(&mut client, &format!("agent {agent}\n{request}")));
            if let Some(reply) = reply.filter(|reply| !reply.starts_with("error")) {
                assert!(reply.starts_with(success), "{agent}: {request}: {reply}");
                self.acknowledged.lock().unwrap().push((number, reply));
            }
            sleep(Duration::from_millis(10));
        }
    }

    /// Checks that everything acknowledged is there, through each server.
    fn check(&self, servers: &[Server]) {
        let mut requests = Vec::new();
        let mut expected = Vec::new();
        for (number, _) in &*self.acknowledged.lock().unwrap() {
            if self.agent == "locks" {
                requests.push(format!("lock {} 1", key(*number)));
                expected.push("held".to_owned());
            } else {
                requests.push(format!("get {}", key(*number)));
                expected.push(format!("value {number}"));
            }
        }
        for server in servers {
            let read = || {
                let mut client = server.master();
                client.send(&format!("agent {}\n{}", self.agent, requests.join("\n")));
                requests
                    .iter()
                    .map_while(|_| client.read_line())
                    .collect::<Vec<_>>()
            };
            // Only errors are retried: a wrong reply is wrong even if a later one is right.
            let replies = wait_for(read, |replies| {
                !replies.iter().any(|reply| reply.starts_with("error"))
            });
            assert_eq!(replies, expected, "{} at port {}", self.agent, server.port);
        }
    }
}

/// Every other key has an escape, since both releases must choose the same shard for those too.
fn key(number: usize) -> String {
    format!("{}{number}", ["k", "caf%C3%A9"][number % 2])
}

fn wait_for_writes(writers: &[Writer]) {
    let counts: Vec<_> = writers.iter().map(Writer::count).collect();
    for (writer, before) in writers.iter().zip(counts) {
        let what = format!("{}: writes after the first {before}", writer.agent);
        until(&what, || writer.count() >= before + 12);
    }
}

struct Grid {
    host: Ipv4Addr,
    file: GridFile,
}

impl Grid {
    fn new() -> Self {
        let host = host();
        let servers = [0, 1, 2].map(|id| {
            let links = link_port(id);
            let clients = master_port(id);
            format!(
                "[[server]]\nid = {id}\nlisten = '{host}:{links}'\nmasters = '{host}:{clients}'\n"
            )
        });
        let file = GridFile::new(&format!("name = 'test'\n{}{AGENTS}", servers.concat()));
        Self { host, file }
    }

    fn start(&self, id: usize, binary: &Path) -> Server {
        let runtime = if id == 1 { "smol" } else { "std" };
        let options = format!(
            "--runtime {runtime} --metrics {}:{}",
            self.host,
            metrics_port(id)
        );
        let mut command = program(binary, &self.file.serve(id, &options));
        command.arg("--state").arg(self.file.path("state"));
        Server::spawn(command, self.host, master_port(id))
    }
}

fn upgrade(old: &Path) {
    let grid = Grid::new();
    let new = Path::new(BINARY);
    let mut servers = [0, 1, 2].map(|id| grid.start(id, old));
    wait_until_ready("before the upgrade", &mut servers);
    let writers = ["plain", "sharded", "chain", "locks"].map(|agent| Writer {
        agent,
        acknowledged: Mutex::default(),
    });
    let replace_all = || {
        for (id, binary) in [(0, new), (1, new), (0, old), (0, new), (2, new)] {
            wait_for_writes(&writers);
            assert_eq!(servers[id].end(Signal::TERM), Some(0), "server {id}");
            wait_for_writes(&writers);
            servers[id] = grid.start(id, binary);
            wait_until_ready(&format!("{id} runs {}", binary.display()), &mut servers);
        }
        wait_for_writes(&writers);
    };
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for writer in &writers {
            scope.spawn(|| writer.run(grid.host, &stop));
        }
        let replaced = catch_unwind(AssertUnwindSafe(replace_all));
        stop.store(true, Ordering::Relaxed);
        replaced.unwrap_or_else(|panic| resume_unwind(panic));
    });
    writers.iter().for_each(|writer| writer.check(&servers));

    drop(servers);
    let mut servers = [0, 1, 2].map(|id| grid.start(id, old));
    wait_until_ready("after the downgrade", &mut servers);
    writers.iter().for_each(|writer| writer.check(&servers));

    drop(servers);
    let mut servers = [0, 1, 2].map(|id| grid.start(id, new));
    wait_until_ready("after the upgrade", &mut servers);
    writers.iter().for_each(|writer| writer.check(&servers));

    // A token of the old release still opens its lock.
    let [.., locks] = writers;
    let (number, reply) = locks.acknowledged.into_inner().unwrap().remove(0);
    let token = reply.trim_start_matches("token ");
    let unlock = format!("agent locks\nunlock {} {token}", key(number));
    assert_eq!(servers[0].master().ask(&unlock), "ok");
}

#[test]
fn upgrading_agents_loses_nothing() {
    let Some(old) = last_release() else { return };
    repeat_if_stalled(|| upgrade(old));
}
