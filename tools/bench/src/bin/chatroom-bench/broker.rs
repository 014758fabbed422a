//! Brokers for comparison with the chat: one process that passes the messages of a publisher to a
//! subscriber for each server of the grid. Subscribers are threads that keep what they receive.

use crate::Res;
use crate::floor::{self, FanOut};
use crate::grid::{TIMEOUT, pid};
use crate::probe::{self, Cpu};
use crate::results::Case;
use crate::sink::warm_memory;
use chatroom_kit::{Master, Process, connect};
use nix::unistd::Pid;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

const PORT: u16 = 14_200;
/// A byte that occurs once in each payload, and nowhere in either broker's framing.
const MARK: u8 = b'#';

#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) name: String,
    kind: Kind,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Nats,
    Redis,
}

impl Broker {
    /// Returns the brokers that are installed.
    pub(crate) fn installed() -> Vec<Self> {
        let all = [
            ("NATS", "nats-server", Kind::Nats),
            ("Redis", "redis-server", Kind::Redis),
        ];
        let installed = all.into_iter().filter_map(|(name, program, kind)| {
            let name = format!("{name} {}", probe::version(program)?);
            Some(Self { name, kind })
        });
        installed.collect()
    }

    /// Starts the broker with its buffer limit raised or removed, so that it does not disconnect
    /// subscribers that lag.
    fn start(&self, files: &Path) -> Res<Process> {
        let (program, option, settings) = match self.kind {
            Kind::Nats => (
                "nats-server",
                Some("--config"),
                format!("listen: \"127.0.0.1:{PORT}\"\nmax_pending: 1GB\n"),
            ),
            Kind::Redis => (
                "redis-server",
                None,
                format!(
                    "bind 127.0.0.1\nport {PORT}\nsave \"\"\n\
                     client-output-buffer-limit pubsub 0 0 0\n"
                ),
            ),
        };
        let file = files.join("broker.conf");
        std::fs::write(&file, settings)?;
        let mut command = Command::new(program);
        command.args(option).arg(file).current_dir(files);
        let command = command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(Process::start(command.stderr(Stdio::null()))?)
    }

    /// Connects and completes the handshake. If `subscribes`, the connection then receives the
    /// published messages.
    fn connect(&self, subscribes: bool) -> Res<TcpStream> {
        let socket = connect(([127, 0, 0, 1], PORT), TIMEOUT)?;
        let mut client = Master::new(socket, TIMEOUT)?;
        let (request, confirmation) = match (self.kind, subscribes) {
            (Kind::Nats, true) => (
                "CONNECT {\"verbose\":false}\r\nSUB c 1\r\nPING\r\n",
                "PONG\r",
            ),
            (Kind::Nats, false) => ("CONNECT {\"verbose\":false}\r\nPING\r\n", "PONG\r"),
            (Kind::Redis, true) => ("SUBSCRIBE c\r\n", ":1\r"),
            (Kind::Redis, false) => ("PING\r\nCLIENT REPLY OFF\r\n", "+PONG\r"),
        };
        client.write(request.as_bytes())?;
        while client.line()? != confirmation.as_bytes() {}
        Ok(client.reader.into_inner())
    }

    /// Publishes `count` messages at once. The CPU time includes that of the subscribers.
    pub(crate) fn fan_out(&self, files: &Path, case: Case, count: usize) -> Res<FanOut> {
        let broker = self.start(files)?;
        let subscribers = (0..case.n).map(|_| self.connect(true));
        let subscribers = subscribers.collect::<Res<_>>()?;
        let mut publisher = self.connect(false)?;
        let publish = |number| {
            let bytes = crate::text::length(number, case.bytes);
            let text = format!("{:x<bytes$}", char::from(MARK));
            match self.kind {
                Kind::Nats => format!("PUB c {bytes}\r\n{text}\r\n"),
                Kind::Redis => format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n${bytes}\r\n{text}\r\n"),
            }
        };
        let all: String = (0..count).map(publish).collect();
        let cpu = Cpu::of(&[pid(&broker), Pid::this()])?;
        warm_memory(all.len() * case.n);
        floor::deliver(&cpu, subscribers, MARK, count, count * case.n, || {
            Ok(publisher.write_all(all.as_bytes())?)
        })
    }
}
