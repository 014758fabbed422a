//! An application that uses every feature, and a worker process that runs it.

use chatroom_entity::testing::Random;
use chatroom_entity::{App, Context, Entity, Error, Reply, Result, Service, json, reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::os::{fd::OwnedFd, unix::net::UnixStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Till {
    pub(crate) total: i64,
    pub(crate) caller: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    Get,
    Add {
        amount: i64,
    },
    Sell {
        item: Item,
    },
    Forward {
        to: String,
    },
    #[serde(alias = "answered")]
    Forwarded {
        result: Result<i64>,
        bonus: i64,
    },
    Do {
        action: String,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Item {
    #[serde(alias = "number")]
    count: NonZeroU8,
    extras: Option<(IpAddr, char, BTreeMap<String, f64>)>,
    #[serde(default)]
    parts: Vec<Item>,
}

pub(crate) struct Roll;

impl Service for Roll {
    type Response = u64;

    fn call(self) -> Result<u64> {
        Ok(0)
    }
}

pub(crate) fn roll(_: Roll, rolls: &mut u32, random: &mut Random) -> Result<u64> {
    *rolls += 1;
    Ok(random.number(1..=u64::MAX))
}

impl Entity for Till {
    const NAME: &str = "Till";
    const INTERNAL: &[&str] = &["forwarded"];
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, call: Call) -> Result<Reply> {
        match call {
            Call::Get | Call::Sell { .. } => {}
            Call::Add { amount } => {
                self.total += amount;
                ctx.publish(ctx.now().as_secs());
                if self.total < 0 {
                    return Err(Error::refused("too\tlittle\nleft"));
                }
            }
            Call::Forward { to } => {
                self.caller = ctx.defer();
                ctx.send::<Self>(&to, Call::Get)
                    .then(|result| Call::Forwarded { result, bonus: 1 });
                return reply(());
            }
            Call::Forwarded { result, bonus } => match result {
                Ok(total) => ctx.reply(&self.caller, total + bonus),
                Err(error) => ctx.refuse(&self.caller, error),
            },
            Call::Do { action } => return act(ctx, &action),
        }
        reply(self.total)
    }
}

fn act(ctx: &mut Context<Till>, action: &str) -> Result<Reply> {
    match action {
        "timers" => {
            ctx.after(SECOND * 2, Call::Add { amount: 1 });
            ctx.set_timer("named", SECOND, Call::Add { amount: 10 });
        }
        "cancel" => ctx.cancel("named"),
        "delete" => ctx.delete(),
        "ask" => _ = ctx.ask("store", "get tea"),
        "ask two lines" => _ = ctx.ask("store", "a\nb"),
        "ask too much" => _ = ctx.ask("store", &"x".repeat(257 << 10)),
        "deep" => ctx.publish((0..65).fold(json!(0), |inner, _| json!([inner]))),
        "no result" => ctx.ask("store", "a").then::<String>(|_| Call::Get),
        "huge" => ctx.publish("x".repeat(256 << 10)),
        "many" => (0..5).for_each(|_| ctx.publish("x".repeat(250 << 10))),
        "defer a value" => return reply(ctx.defer()),
        "parse" => return reply(action.parse::<u8>()?),
        "retry" => return Err(Error::retry(ctx.id())),
        "roll" => return reply(ctx.call(Roll)?),
        "stdin" => return reply(io::read_to_string(io::stdin())?),
        "panic" => panic!("out of paper"),
        "hang" => loop {
            thread::park();
        },
        _ => {}
    }
    reply(())
}

/// Returns a command that runs one test of this executable in a process of its own.
pub(crate) fn rerun(test: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]);
    command
}

pub(crate) struct Worker {
    child: Child,
    pub(crate) socket: BufReader<UnixStream>,
}

impl Worker {
    /// Starts this executable again. The child reaches this function too, and becomes the worker.
    pub(crate) fn start(mode: &str) -> Self {
        if env::var_os("CHATROOM_WORKER").is_some() {
            let mut app = App::new();
            // Generated calls go to all types, and only those to `Till` are wanted.
            if env::var_os("CHATROOM_WORKER").is_some_and(|mode| mode == "serve") {
                app = app
                    .entity::<crate::values::Board>()
                    .entity::<crate::values::Race>();
            }
            app.entity::<Till>()
                .mock(roll)
                .invariant("small", |key, till: &Till| {
                    assert!(till.total < 9, "{key} is full")
                })
                .at_rest("empty", |world| {
                    let tills = world.entities::<Till>();
                    let totals: Vec<_> =
                        tills.iter().map(|(key, till)| (key, till.total)).collect();
                    let calls = world.calls::<Till>().into_iter();
                    let calls: Vec<_> =
                        calls.map(|call| (call.call, call.result.is_ok())).collect();
                    let events = world.events::<Till>("ann").len();
                    assert!(tills.is_empty(), "{totals:?} {calls:?} {events}");
                })
                .at_rest("no rolls", |world| assert_eq!(*world.memory::<u32>(), 0))
                .run();
        }
        let mut worker = Self::spawn("serving::effects_are_encoded", mode);
        let types = if mode == "serve" {
            "Board|Race|Till"
        } else {
            "Till"
        };
        worker.expect_greeting(types);
        worker
    }

    /// Starts this executable again, with a test that becomes a worker if `CHATROOM_WORKER` is set.
    pub(crate) fn spawn(test: &str, mode: &str) -> Self {
        let mut command = rerun(test);
        command.env("CHATROOM_WORKER", mode);
        Self::spawn_command(command.env("CHATROOM_WORKER_PROTOCOL", "2"))
    }

    pub(crate) fn spawn_command(command: &mut Command) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(SECOND * 120)).unwrap();
        let child = command
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let socket = BufReader::new(ours);
        Self { child, socket }
    }

    /// Reads its manifest, and a `hello` with these types.
    pub(crate) fn expect_greeting(&mut self, types: &str) {
        assert!(self.receive().starts_with("manifest|"));
        assert_eq!(self.receive(), format!("hello|1|{types}"));
    }

    /// Keeps a long run from filling the pipe of its log.
    pub(crate) fn discard_log(&mut self) {
        let mut log = self.child.stderr.take().unwrap();
        thread::spawn(move || io::copy(&mut log, &mut io::sink()));
    }

    /// Sends a message. In all tests, `|` stands for a tab.
    pub(crate) fn send(&mut self, message: &str) {
        writeln!(self.socket.get_mut(), "{}", message.replace('|', "\t")).unwrap();
    }

    pub(crate) fn receive(&mut self) -> String {
        let mut line = String::new();
        self.socket.read_line(&mut line).unwrap();
        line.trim_end_matches('\n').replace('\t', "|")
    }

    pub(crate) fn ask(&mut self, message: &str) -> String {
        self.send(message);
        self.receive()
    }

    /// Runs a task, given its fields from the origin on.
    pub(crate) fn task(&mut self, fields: &str) -> String {
        self.ask(&format!("task|1|Till|ann|id|7000|0|{fields}"))
    }

    pub(crate) fn act(&mut self, action: &str) -> String {
        self.task(&format!(r#"client|do|{{"action":"{action}"}}"#))
    }

    /// Checks that the worker exits with an error, and returns its log.
    pub(crate) fn failure(self) -> String {
        let output = self.child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Disconnects, checks that the worker exits, and returns its log.
    pub(crate) fn finish(self) -> String {
        drop(self.socket);
        let output = self.child.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "expected {part:?} in {text:?}");
}
