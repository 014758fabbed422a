//! The lab's scripts print the same in any order of steps. Real servers meet a rare order only on a
//! busy machine, and then a script is marked wrong.

use crate::grid::SteppedGrid;
use chatroom_commit::{Options, Vote};
use chatroom_machine::Duration;
use std::collections::BTreeMap;
use std::fs;

/// The connection of the master to a server.
struct Server {
    conn: usize,
    is_armed: bool,
    /// Its answer to the last `alive` (which asks who is up), once that has arrived.
    alive: Option<Vec<usize>>,
}

/// Waits for what the master of lab/labs.py waits for, and no longer.
struct Master {
    grid: SteppedGrid,
    servers: BTreeMap<usize, Server>,
    coordinator: Option<usize>,
    awaits_ack: bool,
    printed: Vec<String>,
}

impl Master {
    fn receive(&mut self) {
        for server in self.servers.values_mut() {
            for line in self.grid.take_replies(server.conn).lines() {
                let (word, rest) = line.split_once(' ').expect(line);
                match word {
                    "alive" => {
                        server.alive = Some(rest.split(',').flat_map(str::parse).collect());
                        continue;
                    }
                    "coordinator" => self.coordinator = rest.parse().ok(),
                    "resp" => self.printed.push(rest.to_owned()),
                    _ => assert_eq!(word, "ack", "{line}"),
                }
                self.awaits_ack = false;
            }
        }
    }

    fn wait_for(&mut self, what: &str, has_happened: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.grid.now + Duration::from_millis(2000);
        loop {
            self.receive();
            if has_happened(self) {
                return Ok(());
            } else if !self.grid.step() && !self.grid.time_out(end) {
                return Err(format!("waited in vain for {what}"));
            }
        }
    }

    fn send(&mut self, to: usize, line: &str) {
        self.grid.send(self.servers[&to].conn, line);
    }

    /// Returns the servers that one lists, or `None` if it has ended.
    fn alive(&mut self, at: usize) -> Result<Option<Vec<usize>>, String> {
        self.send(at, "alive");
        let has_answered =
            |master: &Self| master.servers[&at].alive.is_some() || !master.grid.is_up(at);
        self.wait_for("alive", has_answered)?;
        Ok(self
            .servers
            .get_mut(&at)
            .and_then(|server| server.alive.take()))
    }

    fn running(&self) -> Vec<usize> {
        let ids = self.servers.keys().copied();
        ids.filter(|id| self.grid.is_up(*id)).collect()
    }

    /// Asks each running server until its list agrees.
    fn poll(&mut self, agrees: impl Fn(&Self, usize, &[usize]) -> bool) -> Result<(), String> {
        for at in self.running() {
            let mut pause = 0;
            while self.alive(at)?.is_some_and(|list| !agrees(self, at, &list)) {
                if pause > 100 {
                    return Err(format!("server {at} lists other servers"));
                }
                self.grid.run(pause);
                pause += 1;
            }
        }
        Ok(())
    }

    fn start(&mut self, id: usize) -> Result<(), String> {
        if self.servers.get(&id).is_some_and(|old| old.is_armed) {
            self.wait_for("an armed crash", |master| !master.grid.is_up(id))?;
        }
        self.grid.start(id);
        let server = Server {
            conn: self.grid.client(id),
            is_armed: false,
            alive: None,
        };
        self.servers.insert(id, server);
        self.coordinator.get_or_insert(id);
        self.poll(|master, at, list| {
            if at == id {
                master.running().iter().all(|id| list.contains(id))
            } else {
                list.contains(&id)
            }
        })
    }

    fn execute(&mut self, line: &str) -> Result<(), String> {
        // A master may be slow, or faster than the servers.
        for _ in 0..self.grid.random(3) * self.grid.random(20) {
            self.grid.step();
        }
        let (id, command) = line.split_once(' ').expect(line);
        let id = id.parse().ok();
        let verb = command.split(' ').next();
        if verb == Some("start") {
            return self.start(id.expect(line));
        }
        self.wait_for("an ack", |master| !master.awaits_ack)?;
        let target = |master: &Self| {
            id.or(master.coordinator)
                .filter(|id| master.grid.is_up(*id))
        };
        self.wait_for("the server", |master| target(master).is_some())?;
        let id = target(self).expect("it runs");
        self.send(id, command);
        match verb {
            Some("add" | "delete") => self.awaits_ack = true,
            Some("get") => {
                let before = self.printed.len();
                self.wait_for("an answer", |master| master.printed.len() > before)?;
            }
            Some("crash") => {
                self.wait_for("the crash", |master| !master.grid.is_up(id))?;
                self.servers.remove(&id);
                self.poll(|_, _, list| !list.is_empty() && !list.contains(&id))?;
            }
            _ => {
                self.servers.get_mut(&id).expect("it runs").is_armed |= verb != Some("vote");
                self.alive(id)?;
            }
        }
        Ok(())
    }
}

/// Returns what the master prints for a script.
fn run(script: &str, seed: u64) -> Result<Vec<String>, String> {
    let mut options = Options::default();
    if script.lines().any(|line| line == "vote length") {
        options.vote = Vote::Length;
    }
    let size = script
        .lines()
        .find_map(|line| match *line.split(' ').collect::<Vec<_>>() {
            [_, "start", size, _] => size.parse().ok(),
            _ => None,
        });
    let mut master = Master {
        grid: SteppedGrid::with_options(size.expect("a start"), options, Some(seed)),
        servers: BTreeMap::new(),
        coordinator: None,
        awaits_ack: false,
        printed: vec![],
    };
    for line in script.lines() {
        if !line.starts_with('#') && !["", "vote length", "exit"].contains(&line) {
            let result = master.execute(line);
            result.map_err(|error| format!("{line}: {error}"))?;
        }
    }
    Ok(master.printed)
}

fn run_scripts(seeds: u64) {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/commit");
    let mut scripts = 0;
    let mut wrong = vec![];
    for entry in fs::read_dir(folder).expect("it is there") {
        let path = entry.expect("it is readable").path();
        if path.extension() != Some("input".as_ref()) || path.with_extension("errors").exists() {
            continue;
        }
        scripts += 1;
        let read = |ending| fs::read_to_string(path.with_extension(ending)).expect(ending);
        let script = read("input");
        let expected = read("output");
        let expected = Ok(expected.lines().map(str::to_owned).collect());
        let mut runs = (0..seeds).map(|seed| (seed, run(&script, seed)));
        let first = runs.find(|(_, printed)| *printed != expected);
        wrong.extend(first.map(|(seed, printed)| format!("{path:?}, seed {seed}: {printed:?}")));
    }
    assert!(wrong.is_empty() && scripts > 60, "{}", wrong.join("\n"));
}

#[test]
fn scripts_of_the_lab_print_the_same_in_any_order_of_steps() {
    run_scripts(3);
}

#[test]
#[ignore = "slow: a large sweep"]
fn scripts_of_the_lab_print_the_same_in_any_order_of_steps_with_many_seeds() {
    run_scripts(match std::env::var_os("CHATROOM_LONG") {
        Some(_) => 300,
        None => 30,
    });
}
