//! Real servers with an agent that hangs or has changed: the runbooks in
//! docs/operating/recovery.md.

use crate::server::{
    GridFile, INSIDE, Lines, RUNTIMES, Server, Signal, host, on, program, repeat_if_stalled, run,
    text, until, wait_for,
};
use chatroom_agents::{Agent, AgentType, Key, Turn};
use chatroom_serve::Serve;
use clap::{Args, Command, FromArgMatches};
use std::net::Ipv4Addr;
use std::{env, process, thread};

const STORE: &str = "[agent.store]\ntype = \"kv\"\nvoters = 3\n";
const TALLY: &str = "[agent.tally]\ntype = \"tally\"\nvoters = 3\n";
const HANG: [&str; 2] = ["agent tally hangs in `handle`", "--suspend-agent tally"];

/// An agent that counts `add` messages. Unless `FIXED`, it hangs while handling `block` or
/// computing the key of `lost`, and ignores `double`.
#[derive(Clone, Debug, Default, Hash)]
struct Tally<const FIXED: bool>(u8);

impl<const FIXED: bool> Agent for Tally<FIXED> {
    const MESSAGES: &'static [&'static str] = &["add", "get"];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        match message {
            b"add" => self.0 += 1,
            b"double" if FIXED => self.0 *= 2,
            b"block" if !FIXED => loop {
                thread::park();
            },
            b"pass" => turn.send("out", "lost"),
            b"lost" => return self.0 += 1,
            _ => {}
        }
        turn.reply(self.0.to_string());
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        snapshot.first().copied().map(Self)
    }

    fn key(message: &[u8]) -> Key<'_> {
        match message {
            b"lost" if !FIXED => loop {
                thread::park();
            },
            _ => Key::One(b""),
        }
    }
}

/// Three servers, each of which is this executable running the current test.
struct Grid {
    hosts: [Ipv4Addr; 3],
    file: GridFile,
}

impl Grid {
    /// In a process that [`start`](Self::start) has started, runs the server instead of returning.
    fn new() -> Self {
        if let Ok(arguments) = env::var(INSIDE) {
            serve(&arguments);
        }
        let hosts = [host(), host(), host()];
        let file = GridFile::new(&(on(&hosts) + STORE + TALLY));
        Self { hosts, file }
    }

    /// Starts all servers with the `release` "faulty" or "fixed".
    fn start(&self, release: &str, options: &str) -> [(Server, Lines); 3] {
        let test = format!("{} --exact --nocapture", thread::current().name().unwrap());
        [0, 1, 2].map(|id| {
            let host = self.hosts[id];
            let runtime = RUNTIMES[id % 2];
            let mut command = program(env::current_exe().unwrap(), &test);
            let arguments = format!(
                "{release} {id} --grid grid.toml --protocol agents --state state \
                 --listen {host}:3000 --clients {host}:10000 \
                 --runtime {runtime} --metrics {host}:9100 {options}"
            );
            command
                .current_dir(self.file.folder())
                .env(INSIDE, arguments);
            command.stdout(process::Stdio::null());
            Server::logged(command, host, 10_000)
        })
    }

    fn health(&self, id: usize, options: &str) -> process::Output {
        run(&format!("health {options} {}:9100", self.hosts[id]))
    }

    fn start_ready(&self, release: &str, options: &str) -> [(Server, Lines); 3] {
        let servers = self.start(release, options);
        for id in 0..3 {
            wait_for(|| self.health(id, ""), |output| output.status.success());
        }
        servers
    }

    /// Checks what an operator sees of a hung majority, and ends all servers. The last one may
    /// never learn that the message was decided.
    fn expect_hang(&self, mut servers: [(Server, Lines); 3]) {
        let hangs = |id: &usize| !servers[*id].1.with(&HANG).is_empty();
        for id in wait_for(
            || (0..3).filter(hangs).collect::<Vec<_>>(),
            |hung| hung.len() >= 2,
        ) {
            for options in ["", "--live"] {
                let output = self.health(id, options);
                assert_eq!(output.status.code(), Some(1), "{output:?}");
                assert!(text(&output.stdout).contains(HANG[0]), "{output:?}");
            }
            assert_eq!(servers[id].0.end(Signal::TERM), Some(4));
        }
    }

    /// Gives both agents some data, then makes `tally` hang.
    fn hang(&self) {
        let servers = self.start_ready("faulty", "");
        let mut client = servers[0].0.master();
        assert_eq!(client.ask("agent store\nput a 1"), "ok");
        assert_eq!(client.ask("agent tally\nadd"), "1");
        client.send("block");
        self.expect_hang(servers);
    }

    /// Starts the servers without `tally`, and checks that only the store works.
    fn suspend(&self) -> [(Server, Lines); 3] {
        let servers = self.start_ready("faulty", "--suspend-agent tally");
        for (server, _) in &servers {
            let reply = server.master().ask("agent tally\nadd");
            assert!(
                reply.starts_with("error ") && reply.contains("suspended"),
                "{reply}"
            );
            assert_eq!(server.master().ask("agent store\nget a"), "value 1");
        }
        servers
    }
}

/// Runs a server. The arguments are a release, then the options of `serve`.
fn serve(arguments: &str) -> ! {
    chatroom_serve::agents::register([if arguments.starts_with("fixed") {
        AgentType::of::<Tally<true>>("tally")
    } else {
        AgentType::of::<Tally<false>>("tally")
    }]);
    let given =
        Serve::augment_args(Command::new("serve")).get_matches_from(arguments.split_whitespace());
    let mut serve = Serve::from_arg_matches(&given).unwrap();
    let (file, _) = serve.read_grid(&given).unwrap().unwrap();
    serve.use_grid(file, &given);
    let status = serve.run().unwrap_or_else(|failure| failure.report());
    process::exit((status != process::ExitCode::SUCCESS).into())
}

#[test]
fn a_hung_agent_is_named_also_after_a_restart() {
    repeat_if_stalled(|| {
        let grid = Grid::new();
        grid.hang();
        grid.expect_hang(grid.start("faulty", ""));
    });
}

#[test]
fn a_suspended_agent_keeps_its_data_until_it_is_fixed() {
    repeat_if_stalled(|| {
        let grid = Grid::new();
        grid.hang();
        for (mut server, _) in grid.suspend() {
            server.end(Signal::TERM);
        }
        for (server, _) in &grid.start_ready("fixed", "") {
            assert_eq!(server.master().ask("agent tally\nget"), "1");
        }
    });
}

#[test]
fn the_remedy_for_a_hung_key_includes_the_sender() {
    repeat_if_stalled(|| {
        const REMEDY: &str = "--suspend-agent tally,front";
        let grid = Grid::new();
        let front = "shards = 2\n[agent.front]\ntype = \"tally\"\nvoters = 3\nroutes = { out = \"tally\" }\n";
        grid.file.write(&(on(&grid.hosts) + STORE + TALLY + front));
        let servers = grid.start_ready("faulty", "");
        let mut client = servers[0].0.master();
        client.send("agent front\npass");
        let hangs = |(_, log): &(Server, Lines)| {
            !log.with(&["agent tally hangs in `key`", REMEDY]).is_empty()
        };
        until("the remedy", || servers.iter().any(hangs));
        drop(servers);
        for (server, _) in &grid.start_ready("faulty", REMEDY) {
            assert_eq!(server.master().ask("agent store\nput a 1"), "ok");
        }
        let servers = grid.start_ready("fixed", "");
        wait_for(
            || servers[0].0.master().ask("agent tally\nget"),
            |count| count == "1",
        );
    });
}

#[test]
fn a_suspended_agent_can_be_deleted() {
    repeat_if_stalled(|| {
        let grid = Grid::new();
        grid.hang();
        let servers = grid.suspend();
        grid.file.write(&(on(&grid.hosts) + STORE));
        let applied = run(&format!("grid apply --delete {}", grid.file));
        assert!(applied.status.success(), "{applied:?}");
        // A server that has not stored the last version of the table would run the agent again.
        let version = text(&applied.stdout).split_whitespace().next_back();
        let table = format!(" table={} ", version.unwrap());
        for (server, _) in &servers {
            let status = || server.master().ask("status");
            wait_for(status, |status| status.contains(&table));
        }
        for (mut server, _) in servers {
            server.end(Signal::TERM);
        }
        for (server, _) in &grid.start_ready("faulty", "") {
            assert_eq!(server.master().ask("agent store\nget a"), "value 1");
        }
    });
}

#[test]
fn a_replay_with_other_results_needs_consent() {
    repeat_if_stalled(|| {
        let grid = Grid::new();
        let servers = grid.start_ready("faulty", "");
        assert_eq!(servers[0].0.master().ask("agent tally\nadd"), "1");
        assert_eq!(servers[0].0.master().ask("agent tally\ndouble"), "1");
        drop(servers);
        let servers = grid.start("fixed", "");
        let refuses = |(_, log): &(Server, Lines)| !log.with(&["--accept-replay tally"]).is_empty();
        until("a refused start", || servers.iter().any(refuses));
        drop(servers);
        for (server, _) in &grid.start_ready("fixed", "--accept-replay tally") {
            assert_eq!(server.master().ask("agent tally\nget"), "2");
        }
    });
}

#[test]
fn recovery_options_that_would_have_no_effect_are_refused() {
    let agents = "[agent.store]\ntype = \"kv\"\n[agent.talk]\ntype = \"fifo\"\n";
    let file = GridFile::new(&(on(&[host()]) + agents));
    for option in ["--suspend-agent", "--accept-replay"] {
        for (value, expected) in [
            (
                "stor",
                "stor: the grid's file has no such agent: expected store",
            ),
            ("talk", "talk: the option does not apply to a group agent"),
            ("store --protocol chat", "applies only to --protocol agents"),
            ("store --record none", "--record conflicts with"),
        ] {
            let output = run(&file.serve(0, &format!("{option} store {option} {value}")));
            assert_eq!(output.status.code(), Some(2), "{output:?}");
            assert!(text(&output.stderr).contains(expected), "{output:?}");
        }
    }
}
