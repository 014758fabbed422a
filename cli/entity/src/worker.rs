//! The connection to `chatroom run` or `chatroom test`, which started this process.

pub(crate) mod link;

use crate::pool::Pool;
use crate::task::{Failure, Registry};
use crate::testing::simulation::Simulation;
use crate::{Error, Result, Value, batch};
use chatroom_entity_protocol::limits::MAX_WINDOW;
use chatroom_entity_protocol::{
    Assignment, Fields, FromWorker, Hello, MANIFEST, PROTOCOL_VARIABLE, TaskId, ToWorker,
    WORKER_VERSION,
};
use link::Link;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{env, process};

/// Answers messages until the socket closes.
pub(crate) fn run(registry: Registry, manifest: &Value, simulation: Simulation) -> Result<()> {
    let mode = env::var("CHATROOM_WORKER").unwrap_or_default();
    if mode != "serve" && mode != "test" {
        let program = env::args_os().next().unwrap_or_default();
        let program = program.display();
        return Err(Error::failed(format!(
            "start this program with `chatroom run {program}` or `chatroom test {program}`"
        )));
    }
    if env::var_os(PROTOCOL_VARIABLE).is_none() {
        return Err(Error::failed(
            "the program `chatroom` is too old for this application: upgrade it",
        ));
    }
    let socket = take_socket()?;
    let output = Arc::new(Output(Mutex::new(socket.try_clone()?)));
    let input = Arc::new(Input(Mutex::new(BufReader::new(socket))));
    output.send(format!("{MANIFEST}{manifest}"));
    let hello = Hello {
        types: registry.types.keys().copied().collect(),
    };
    output.send(hello.to_string());
    if mode == "serve" {
        return serve(registry, &input, &output);
    }
    simulate(&registry, simulation, &input, &output)
}

pub(crate) fn exit(result: Result<()>) -> ! {
    if let Err(error) = result {
        log(error.reason());
        process::exit(2)
    }
    process::exit(0)
}

fn simulate(
    registry: &Registry,
    mut simulation: Simulation,
    input: &Arc<Input>,
    output: &Arc<Output>,
) -> Result<()> {
    while let Some(line) = input.line() {
        match ToWorker::parse(&line) {
            Some(ToWorker::Ping) => output.send(FromWorker::Pong.to_string()),
            // Each task has its answer before the next message is read.
            Some(ToWorker::Data(_) | ToWorker::Cancel(_)) => {}
            Some(ToWorker::Task(assignment)) => {
                let link = Link::new(assignment.id, output, Some(input));
                link.end(simulation.run(assignment, registry, &link)?);
            }
            None => output.send(simulation.answer(&line, registry)?),
        }
    }
    Ok(())
}

/// The tasks that have no answer yet.
#[derive(Default)]
struct Running(Mutex<BTreeMap<TaskId, Arc<Link>>>);

impl Running {
    fn links(&self) -> MutexGuard<'_, BTreeMap<TaskId, Arc<Link>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self, link: &Link, answer: String) {
        self.links().remove(&link.task);
        link.end(answer);
    }
}

fn serve(registry: Registry, input: &Input, output: &Arc<Output>) -> Result<()> {
    let running = Arc::new(Running::default());
    let answered = Arc::clone(&running);
    let worker = process::id();
    let run = move |(link, task): (Arc<Link>, String)| {
        let id = link.task;
        let answer = batch::answer(Assignment { id, task: &task }, &registry, &link, None);
        let (answer, failures) = answer.unwrap_or_else(|error| exit(Err(error)));
        let has_failed = !failures.is_empty();
        for Failure { summary, backtrace } in failures {
            let backtrace = backtrace.map(|backtrace| backtrace.to_string());
            log(format!("{summary}\n{}", backtrace.unwrap_or_default()).trim_end());
        }
        // A child that the handler has forked must not answer in its parent's place.
        if process::id() != worker {
            process::exit(has_failed.into());
        }
        answered.end(&link, answer);
    };
    let declined = Arc::clone(&running);
    let decline = move |(link, _): (Arc<Link>, String)| {
        let task = link.task;
        let reason = "the worker can start no further thread";
        declined.end(&link, FromWorker::Declined { task, reason }.to_string());
    };
    let pool = Pool::start(thread_limit(), run, decline)?;
    while let Some(line) = input.line() {
        match ToWorker::parse(&line).ok_or_else(|| unknown_message(&line))? {
            ToWorker::Ping => output.send(FromWorker::Pong.to_string()),
            ToWorker::Task(Assignment { id, task }) => {
                let link = Link::new(id, output, None);
                running.links().insert(id, Arc::clone(&link));
                pool.submit((link, task.to_owned()));
            }
            ToWorker::Data(data) => {
                if let Some(link) = running.links().get(&data.task) {
                    link.deliver(data.result);
                }
            }
            ToWorker::Cancel(task) => {
                if let Some(link) = running.links().get(&task) {
                    link.cancel();
                }
            }
        }
    }
    Ok(())
}

/// Returns how many handlers may run at once. Their stacks count against a memory limit even if
/// they are unused, and may take a third of it.
fn thread_limit() -> usize {
    use rustix::process::{Resource, getrlimit};
    /// The standard library's size of a stack, in bytes.
    const DEFAULT_STACK: u64 = 2 << 20;

    let stack = env::var("RUST_MIN_STACK").ok();
    let stack = stack.and_then(|size| size.parse().ok());
    let limits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    let memory = limits.into_iter().flatten().min().unwrap_or(u64::MAX);
    let count = memory / 3 / stack.unwrap_or(DEFAULT_STACK).max(1);
    count.clamp(1, MAX_WINDOW as u64) as usize
}

pub(crate) fn unknown_message(line: &str) -> Error {
    let name = Fields::new(line).text();
    Error::failed(format!(
        "version {WORKER_VERSION} of the worker protocol has no message {name:?}"
    ))
}

/// Logs with one write, so that processes do not interleave, and survives a closed standard error.
fn log(message: &str) {
    // A reason has no control characters, but some readers of logs end a line at these too.
    let message = message.replace(['\u{2028}', '\u{2029}'], " ");
    let _ = io::stderr().write_all(format!("error: {message}\n").as_bytes());
}

/// Takes the socket away from the standard input, where a handler's subprocess could read tasks.
fn take_socket() -> io::Result<File> {
    let socket = rustix::stdio::stdin().try_clone_to_owned()?;
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    Ok(socket.into())
}

/// A thread that waits in `read` would also wake whenever the supervisor has read an answer.
fn wait_for_input(socket: &File) {
    use rustix::event::{PollFd, PollFlags, poll};
    // After an error, `read` waits.
    let _ = poll(&mut [PollFd::new(socket, PollFlags::IN)], None);
}

struct Input(Mutex<BufReader<File>>);

impl Input {
    /// Returns only complete lines: a task that is cut off before its state would look like a new key.
    fn line(&self) -> Option<String> {
        let mut socket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if socket.buffer().is_empty() {
            wait_for_input(socket.get_ref());
        }
        let mut line = String::new();
        socket.read_line(&mut line).ok()?;
        (line.pop() == Some('\n')).then_some(line)
    }
}

struct Output(Mutex<File>);

impl Output {
    fn send(&self, mut message: String) {
        message.push('\n');
        let mut socket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The supervisor has gone, so the servers hand its tasks out again.
        if socket.write_all(message.as_bytes()).is_err() {
            exit(Ok(()));
        }
    }
}
