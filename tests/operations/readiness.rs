//! Whether a server is ready, tested from outside: what `chatroom health` and `chatroom status` say
//! of real processes, some of which lose everything that they stored.

mod hangs;

use crate::server::{
    BINARY, GridFile, Group, RUNTIMES, SLOW_SUSPICION, Server, host, http, link_port, master_port,
    program, run, text, wait_for,
};
use std::fs;

impl Group {
    /// Starts three servers with metrics.
    fn with_health_checks(options: &str) -> Self {
        Self::new(3, &format!("{options} --metrics {{host}}:910{{id}}"))
    }

    /// Removes the files of a server that is not running.
    fn lose_files(&self, id: usize) {
        fs::remove_dir_all(self.state(id)).expect("its files");
    }

    /// Returns whether a server is ready, and what it says.
    fn health(&self, id: usize) -> (bool, String) {
        let output = run(&format!("health {}:{}", self.host, 9100 + id));
        let said = text(&output.stdout).trim_end().to_owned();
        (output.status.success(), said)
    }

    /// Waits until `chatroom health` succeeds, as an operator does.
    fn wait_until_ready(&self, id: usize) {
        self.wait_for_health(id, |is_ready, _| is_ready);
    }

    fn wait_for_health(&self, id: usize, is_expected: impl Fn(bool, &str) -> bool) {
        wait_for(
            || self.health(id),
            |(is_ready, said)| is_expected(*is_ready, said),
        );
    }

    /// Returns the exit status of `chatroom status` for the whole group, and its output.
    fn status(&self) -> (Option<i32>, String) {
        let ports = [0, 1, 2].map(|id| self.address(id));
        let output = run(&format!("status {}", ports.join(" ")));
        (output.status.code(), text(&output.stdout).to_owned())
    }

    /// Waits until `chatroom status` fails, and names `problem`.
    fn wait_for_problem(&self, problem: &str) {
        wait_for(
            || self.status(),
            |(code, said)| *code == Some(1) && said.contains(problem),
        );
    }
}

#[test]
fn a_server_without_a_vote_is_not_ready() {
    for runtime in RUNTIMES {
        let mut group = Group::with_health_checks(&format!(
            "--protocol kv --runtime {runtime} --state {{folder}}"
        ));
        (0..3).for_each(|id| group.wait_until_ready(id));
        group.wait_for(0, "put a 1", "ok");
        wait_for(|| group.status(), |(code, _)| *code == Some(0));

        group.kill(0);
        group.lose_files(0);
        group.start(0);
        group.wait_for(0, "get a", "value 1");
        group.wait_for_health(0, |is_ready, said| {
            assert!(!is_ready, "it has no vote");
            said.contains("`replace 0`")
        });
        group.wait_for_problem("! not ready: no vote");
        group.wait_for(1, "replace 0", "ok");
        group.wait_until_ready(0);

        // Without a majority of voters no server is ready, although all are connected.
        for id in [0, 1] {
            group.kill(id);
            group.lose_files(id);
        }
        (0..2).for_each(|id| group.start(id));
        for id in 0..3 {
            group.wait_for_health(id, |is_ready, said| !is_ready && said.contains("no quorum"));
        }
        group.wait_for_problem("no quorum");
        let live = run(&format!("health --live {}:9100", group.host));
        assert!(
            live.status.success(),
            "a server that only lacks peers lives"
        );
    }
}

/// One server after the other is restarted as soon as the one before it is ready.
#[test]
fn a_rolling_restart_loses_nothing() {
    for runtime in RUNTIMES {
        for options in [
            "kv --durability memory",
            "kv --state {folder}",
            "commit --commit 3pc --state {folder}",
            "commit --commit paxos --state {folder}",
            "commit --commit 2pc --state {folder}",
        ] {
            let (write, done, reply) = if options.starts_with("kv") {
                ("put a 1", "ok", "value 1")
            } else {
                ("add a u", "ack commit", "resp u")
            };
            let mut group =
                Group::with_health_checks(&format!("--protocol {options} --runtime {runtime}"));
            (0..3).for_each(|id| group.wait_until_ready(id));
            group.wait_for(1, write, done);
            // A server that lost its disk can't vote until an operator restores its vote. It can
            // still take part in atomic commit.
            let loses = options.contains("commit");
            for id in 0..3 {
                group.kill(id);
                if loses {
                    group.lose_files(id);
                }
                group.start(id);
                group.wait_until_ready(id);
            }
            for id in 0..3 {
                group.wait_for(id, "get a", reply);
            }
        }
    }
}

#[test]
fn a_blocked_commit_is_not_ready() {
    for (mode, stopped, reason) in [
        ("2pc", &[0][..], "server 0 is down"),
        ("paxos", &[0, 1], "fewer than 2 of the acceptors"),
        ("3pc", &[0, 1], "1 of 3 servers are up"),
    ] {
        let options = format!("--protocol commit --commit {mode} --state {{folder}}");
        let mut group = Group::with_health_checks(&options);
        (0..3).for_each(|id| group.wait_until_ready(id));
        stopped.iter().for_each(|id| group.kill(*id));
        group.wait_for_health(2, |is_ready, said| !is_ready && said.contains(reason));
        assert_eq!(group.status().0, Some(1));
    }
    // After all servers of three-phase commit have failed, recovery needs the one that failed last.
    let options = format!("--protocol commit --commit 3pc --state {{folder}} {SLOW_SUSPICION}");
    let mut group = Group::with_health_checks(&options);
    (0..3).for_each(|id| group.wait_until_ready(id));
    group.wait_for(0, "add a u", "ack commit");
    group.kill(0);
    group.wait_for(2, "alive", "alive 1,2");
    group.kill(1);
    group.wait_for(2, "alive", "alive 2");
    group.kill(2);
    group.start(0);
    group.start(1);
    for id in [0, 1] {
        group.wait_for_health(id, |is_ready, said| {
            assert!(!is_ready, "server 2 may have gone on alone");
            said.starts_with("waiting for 2, ")
        });
    }
    group.start(2);
    (0..3).for_each(|id| group.wait_until_ready(id));
}

/// The alert `ChatroomReplicaLacking` queries this metric.
#[test]
fn replicas_that_could_not_take_over_are_counted() {
    let host = host();
    let mut grid = String::from("name = \"g\"\nagent.store = { type = \"kv\", voters = 3 }\n");
    for id in 0..3 {
        let link = link_port(id);
        let masters = master_port(id);
        grid += &format!(
            "[[server]]\nid = {id}\nlisten = \"{host}:{link}\"\nmasters = \"{host}:{masters}\"\n\
             metrics = \"{host}:910{id}\"\n"
        );
    }
    let file = GridFile::new(&grid);
    let start = |id| {
        let mut command = program(
            BINARY,
            &format!("serve {id} --log off --grid {file} --state"),
        );
        command.arg(file.folder());
        Server::spawn(command, host, master_port(id))
    };
    let mut servers: Vec<_> = (0..3).map(start).collect();
    let scrape = || http(host, 9100, "GET /metrics HTTP/1.0\r\n\r\n").unwrap_or_default();
    wait_for(scrape, |metrics| {
        metrics.contains("\nchatroom_ready 1\n") && metrics.contains("\nchatroom_lacking 0\n")
    });
    servers.truncate(1);
    // The store's replica and the metadata replica.
    wait_for(scrape, |metrics| metrics.contains("\nchatroom_lacking 2\n"));
}
