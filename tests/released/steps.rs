//! Samples whose expect.json lists `servers` or `processes` to start, and `steps` to take.
//!
//! | step | what must hold |
//! | --- | --- |
//! | `ask PORT AGENT LINE REPLY` | the line, sent once, gets this reply |
//! | `soon PORT AGENT LINE REPLY` | the same for a read, which may be repeated |
//! | `each PORT AGENT LINE COUNT DIGEST` | with each number below COUNT for `#`, the replies have this [`digest`] |
//! | `above PORT AGENT LINE NUMBER` | the reply ends with a higher number |
//! | `watched PORT AGENT LINE CHANGES` | the reply to a watch has these changes |
//! | `follows PORT AFTER LAST MAY_EXPIRE` | watches get every revision up to LAST, or `expired` at once if that is allowed |
//! | `once`, `until`, `listed` | requests about [entities](crate::entities) |
//! | `prints`, `lists`, `exports` | commands of `chatroom entity`, [likewise](crate::entities) |
//! | `nowhere FOLDER TEXT` | eventually no file in the folder contains the text |
//! | `with_pydantic STEP…` | the same as that step, which is skipped if Python lacks pydantic |
//! | `edit FILE OLD NEW` | nothing: it replaces a text in a file |
//! | `run ARGUMENTS STATUS PART…` | the command exits with this status, and prints these parts |
//! | `lacks ARGUMENTS PART` | the command succeeds, and does not print this |
//! | `lines ARGUMENTS PART COUNT` | the command succeeds, and this many of its lines have the part |
//! | `script ARGUMENTS FILE STATUS PART…` | like `run`, for a command that reads this file |
//! | `adopt SUBMISSION CASES VERDICTS SETTINGS` | nothing: it moves saved verdicts to this copy of the submission |
//! | `rows FILE ROWS` | the CSV file has these rows, which may have more columns |
//! | `table GRID VERSION` | all servers reach this version of the agents' table |
//! | `counts ARGUMENTS STATUS WORD NUMBER` | the command exits with this status, and one line has both |
//! | `start SERVER ARGUMENTS` | nothing: it starts a server |
//! | `blocked PORT LINE SECONDS` | the transaction is not committed within this time |
//! | `kill SERVER` | the server was still running |
//! | `box ARGUMENTS [LINE, REPLY]…` | a box of GoOvid prints these replies at its terminal |

use crate::samples::{Sample, check_each, number, word};
use crate::server::{
    Lines, Master, Process, Server, Signal, TIMEOUT, chatroom, command, master_port, program,
    run_with, skipped, text, wait_for,
};
use crate::{metrics_port, reply, wait_until_ready};
use chatroom_kit::{connect, retry};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, iter};

/// Returns the number of replies, and the first 16 digits of their SHA-256.
pub(crate) fn digest(replies: &[String]) -> String {
    let output = run_with(&mut command("sha256sum"), replies.join("\n").as_bytes());
    let sum = output.expect("needs sha256sum").stdout;
    format!("{} {}", replies.len(), text(&sum[..16]))
}

/// Returns what a command prints. `wanted` has its exit status, and then parts of that output.
fn check_output(command: &mut Command, wanted: &[Value], context: &str) -> String {
    let output = command.output().unwrap();
    let printed = [text(&output.stdout), text(&output.stderr)].concat();
    let status = Some(number(&wanted[0]).into());
    assert_eq!(output.status.code(), status, "{context}: {printed}");
    for part in &wanted[1..] {
        assert!(printed.contains(&word(part)), "{context}: {printed}");
    }
    printed
}

/// Returns whether a worker finds pydantic 2 in the environment of [`Sample::command`].
fn has_pydantic() -> bool {
    let mut python = command("python3");
    python.env_clear();
    python.env("PATH", env::var_os("PATH").unwrap_or_default());
    python.args(["-c", "from pydantic import AfterValidator"]);
    python.output().expect("needs python3").status.success()
}

impl Sample {
    pub(crate) fn command(&self, arguments: &str) -> Command {
        let arguments = arguments.replace("127.0.0.1", &self.host.to_string());
        let mut command = program(self.program(), &arguments);
        command.env_clear();
        command.current_dir(&*self.folder);
        // For Python, and the package that the program unpacks for it. The samples share that copy,
        // so that it is compiled only once.
        command.env("PATH", env::var_os("PATH").unwrap_or_default());
        command.env("XDG_CACHE_HOME", env!("CARGO_TARGET_TMPDIR"));
        command
    }

    fn start(&self, id: usize, arguments: &str) -> Server {
        let mut arguments = arguments.to_owned();
        if arguments.starts_with("serve") {
            arguments += &format!(" --metrics 127.0.0.1:{}", metrics_port(id));
        }
        if !arguments.contains("--grid") {
            arguments += " --host 127.0.0.1";
        }
        Server::spawn(self.command(&arguments), self.host, master_port(id))
    }

    /// Sends the line of a step `count` times over a new connection, and returns the replies.
    fn replies(&self, step: &Value, count: u16) -> Vec<String> {
        let mut client = Master::connect((self.host, number(&step[1])), TIMEOUT);
        if let Some(agent) = step[2].as_str() {
            client.send(&format!("agent {agent}"));
        }
        let lines = (0..count).map(|index| word(&step[3]).replace('#', &index.to_string()));
        client.send(&lines.collect::<Vec<_>>().join("\n"));
        (0..count).map_while(|_| reply(&mut client)).collect()
    }

    fn check_step(&self, step: &Value, servers: &mut BTreeMap<u16, Server>) {
        let context = &format!("{}: {step}", self.name);
        let ask = || self.replies(step, 1).concat();
        let fields = step.as_array().unwrap();
        match &*word(&step[0]) {
            "ask" => assert_eq!(ask(), word(&step[4]), "{context}"),
            "soon" => {
                wait_for(|| (context, ask()), |(_, reply)| step[4] == *reply);
            }
            "each" => {
                let read = || (context, digest(&self.replies(step, number(&step[4]))));
                wait_for(read, |(_, digest)| step[5] == *digest);
            }
            "above" => {
                let reply = ask();
                let last = reply.rsplit(' ').next().unwrap().parse::<u64>().ok();
                assert!(
                    last > step[4].as_u64() && !reply.starts_with("error"),
                    "{context}: {reply}"
                );
            }
            "watched" => {
                let reply = ask();
                let changes = reply
                    .strip_prefix("changes ")
                    .and_then(|rest| rest.split_once(' '));
                assert_eq!(
                    changes.map(|(_, changes)| changes),
                    step[4].as_str(),
                    "{context}"
                );
            }
            "follows" => self.check_watches(step, context),
            "once" | "until" | "listed" => self.check_entities(step, context),
            "prints" | "lists" => self.check_entity_command(step, context),
            "exports" => self.check_export(step, context),
            "nowhere" => {
                let mut grep = command("grep");
                grep.args(["-rlF", &word(&step[2])]);
                grep.arg(self.folder.join(word(&step[1])));
                // Status 1 means that all files were read, and none matched.
                let search = || (context, grep.output().unwrap());
                wait_for(search, |(_, output)| output.status.code() == Some(1));
            }
            "with_pydantic" if has_pydantic() => self.check_step(&fields[1..].into(), servers),
            "with_pydantic" => {
                let name = &self.name;
                skipped(&format!(
                    "the sample {name}'s models: python3 lacks pydantic"
                ));
            }
            "edit" => {
                let file = self.folder.join(word(&step[1]));
                let before = fs::read_to_string(&file).unwrap();
                fs::write(file, before.replace(&word(&step[2]), &word(&step[3]))).unwrap();
            }
            "run" => {
                let mut arguments = word(&step[1]).replace(" 10000", " 127.0.0.1:10000");
                let is_client = arguments.starts_with("restore") || arguments.starts_with("entity");
                if is_client && !arguments.contains("--") {
                    arguments += " --server 127.0.0.1:10000";
                }
                check_output(&mut self.command(&arguments), &fields[2..], context);
            }
            "script" => {
                let mut command = self.command(&word(&step[1]));
                command.env("CHATROOM_HOST", self.host.to_string());
                command.stdin(File::open(self.folder.join(word(&step[2]))).unwrap());
                check_output(&mut command, &fields[3..], context);
            }
            "adopt" | "rows" => {
                let mut python = command("python3");
                python.args(["-Sc", include_str!("marks.py"), &step.to_string()]);
                check_output(python.current_dir(&*self.folder), &[0.into()], context);
            }
            "table" => {
                let mut status = self.command(&format!("status --json --grid {}", word(&step[1])));
                let is_reached = || {
                    let grid: Value =
                        serde_json::from_slice(&status.output().unwrap().stdout).unwrap();
                    let version = |id| word(&grid["servers"][id]["table"]).parse::<u64>().ok();
                    match (0..servers.len()).map(version).min().flatten() {
                        oldest if oldest >= step[2].as_u64() => Ok(()),
                        _ => Err(grid.to_string()),
                    }
                };
                // This awaits a whole split of shards, and not one reply.
                retry(4 * TIMEOUT, is_reached).expect(context);
            }
            "lacks" => {
                let printed =
                    check_output(&mut self.command(&word(&step[1])), &[0.into()], context);
                assert!(!printed.contains(&word(&step[2])), "{context}: {printed}");
            }
            "lines" => {
                let printed =
                    check_output(&mut self.command(&word(&step[1])), &[0.into()], context);
                let part = word(&step[2]);
                let count = printed.lines().filter(|line| line.contains(&part)).count();
                assert_eq!(step[3], count, "{context}: {printed}");
            }
            "counts" => {
                let mut command = self.command(&word(&step[1]));
                let printed = check_output(&mut command, &fields[2..3], context);
                let has_both = |line: &str| {
                    let words: Vec<_> = line.split(|c: char| !c.is_alphanumeric()).collect();
                    fields[3..].iter().all(|part| words.contains(&&*word(part)))
                };
                assert!(printed.lines().any(has_both), "{context}: {printed}");
            }
            "start" => {
                let id = number(&step[1]);
                servers.insert(id, self.start(id.into(), &word(&step[2])));
            }
            "blocked" => {
                let socket = connect((self.host, number(&step[1])), TIMEOUT).unwrap();
                let limit = Duration::from_secs(number(&step[3]).into());
                let mut client = Master::new(socket, limit).unwrap();
                client.send(&word(&step[2]));
                let replies: Vec<_> = iter::from_fn(|| reply(&mut client)).collect();
                assert!(!replies.contains(&"ack commit".into()), "{context}");
            }
            "kill" => {
                let mut server = servers.remove(&number(&step[1])).unwrap();
                assert_eq!(server.end(Signal::KILL), None, "{context}");
            }
            "box" => self.check_box(&word(&step[1]), &fields[2..]),
            _ => panic!("{context}: there is no such step"),
        }
    }

    fn check_watches(&self, step: &Value, context: &str) {
        let mut client = Master::connect((self.host, number(&step[1])), TIMEOUT);
        client.ask("codes");
        let [first, last] = [2, 3].map(|index| step[index].as_u64().unwrap());
        let mut after = first;
        while after < last {
            let reply = client.ask(&format!("watch {after}"));
            if step[4] == true && after == first && reply.starts_with("error expired") {
                return;
            }
            // Each change is a put of four words, the first of which is its revision.
            let words = reply.strip_prefix("changes ").expect(context).split(' ');
            let before = after;
            for revision in words.skip(2).step_by(4) {
                after += 1;
                assert_eq!(revision, after.to_string(), "{context}");
            }
            assert!(after > before, "{context}: {reply}");
        }
    }

    fn check_box(&self, arguments: &str, dialogue: &[Value]) {
        // The box's address is also its name, so it stays.
        let mut command = chatroom(&format!("{arguments} --host {}", self.host));
        command.current_dir(&*self.folder);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::start(&mut command).unwrap();
        let printed = Lines::new(process.stdout.take().unwrap());
        for exchange in dialogue {
            writeln!(process.stdin.as_ref().unwrap(), "{}", word(&exchange[0])).unwrap();
            // A restarted box may print the last acknowledgements of its earlier run again.
            let reply = printed.take_until(|line| line != "ok").pop();
            assert_eq!(reply, Some(word(&exchange[1])), "{}", self.name);
        }
    }

    /// Starts the servers or other processes that expect.json lists under `key`.
    fn start_all(&self, key: &str) -> Vec<Server> {
        let start = |(id, arguments)| self.start(id, &word(arguments));
        self.list(key).iter().enumerate().map(start).collect()
    }

    /// Takes all steps, and checks that no process has ended meanwhile.
    fn check_steps(&self, servers: Vec<Server>) {
        let mut servers = (0..).zip(servers).collect();
        assert!(!self.list("steps").is_empty(), "{}", self.name);
        for step in self.list("steps") {
            self.check_step(step, &mut servers);
        }
        for (id, mut server) in servers {
            assert_eq!(
                server.try_wait().unwrap(),
                None,
                "{}: process {id}",
                self.name
            );
        }
    }
}

#[test]
fn stored_files_of_502d186_open_whole() {
    let count = check_each("502d186", |sample| {
        let mut servers = sample.start_all("servers");
        wait_until_ready(&sample.name, &mut servers);
        sample.check_steps(servers);
    });
    assert_eq!(count, 21);
}

fn check_with_processes(sample: &Sample) {
    let processes = sample.start_all("processes");
    // The servers that `chatroom run` starts have no port for health checks.
    for port in sample.list("ports") {
        // `chatroom run` first listens there itself, to see that the port is free.
        let client = || Master::connect((sample.host, number(port)), TIMEOUT);
        let status = || (&sample.name, client().try_ask("status").ok());
        let is_ready = |status: &String| !status.contains(" unready=");
        wait_for(status, |(_, status)| status.as_ref().is_some_and(is_ready));
    }
    sample.check_steps(processes);
}

#[test]
fn stored_files_of_2b7bf95_open_whole() {
    assert_eq!(check_each("2b7bf95", check_with_processes), 19);
}

#[test]
fn stored_files_of_b91f4b6_open_whole() {
    assert_eq!(check_each("b91f4b6", check_with_processes), 5);
}

#[test]
fn stored_files_of_da9498a_open_whole() {
    assert_eq!(check_each("da9498a", check_with_processes), 4);
}

#[test]
fn stored_files_of_fa29899f_open_whole() {
    assert_eq!(check_each("fa29899f", check_with_processes), 7);
}

#[test]
fn stored_files_of_0cb6e15a_open_whole() {
    assert_eq!(check_each("0cb6e15a", check_with_processes), 5);
}

#[test]
fn stored_files_of_a2e47038_open_whole() {
    assert_eq!(check_each("a2e47038", check_with_processes), 5);
}

#[test]
fn stored_files_of_79e4ee0d_open_whole() {
    let count = check_each("79e4ee0d", |sample| {
        if sample.folder.join("apiary.py").exists() && !has_pydantic() {
            let name = &sample.name;
            return skipped(&format!("the sample {name}: python3 lacks pydantic"));
        }
        check_with_processes(sample);
    });
    assert_eq!(count, 7);
}
