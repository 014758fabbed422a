//! A server process, and masters that talk to it.
// Not every test uses all of this.
#![allow(dead_code, unreachable_pub, missing_docs)]

use rustix::process::{Pid, WaitOptions, waitpid};
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio, id};
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time limit for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const RUNTIMES: [&str; 2] = ["std", "smol"];

/// Returns a command that runs the binary with an empty environment.
pub fn chatroom(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chatroom"));
    command.env_clear().args(arguments.split_whitespace());
    command.stdin(Stdio::null());
    command
}

pub fn run(arguments: &str) -> Output {
    chatroom(arguments).output().unwrap()
}

pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Returns the binary of the last release: the one that `CHATROOM_TEST_LAST_RELEASE` names, or else
/// the one that `.ci/last-release` built. If there is none, prints a notice that the test harness does
/// not capture.
pub fn last_release() -> Option<PathBuf> {
    let given = env::var_os("CHATROOM_TEST_LAST_RELEASE").map(PathBuf::from);
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("last-release/chatroom");
    let found = given.or_else(|| built.exists().then_some(built));
    if found.is_none() {
        let line = b"SKIPPED a grid with the last release: .ci/last-release builds it\n";
        std::io::stderr().write_all(line).unwrap();
    }
    found
}

/// Returns a loopback address that no other test uses.
pub fn host() -> Ipv4Addr {
    static USED: AtomicU8 = AtomicU8::new(1);
    let [.., a, b] = id().to_be_bytes();
    Ipv4Addr::new(127, 64 | (a & 63), b, USED.fetch_add(1, Ordering::Relaxed))
}

/// A server process, killed on drop.
pub struct Server {
    pub child: Child,
    pub host: Ipv4Addr,
    pub port: u16,
}

/// A connection to the server's master port.
pub struct Master {
    pub reader: BufReader<TcpStream>,
}

impl Server {
    pub fn new(host: Ipv4Addr, id: u16, n: u16, options: &str) -> Self {
        Self::spawn(
            chatroom(&format!(
                "serve {id} {n} {} --host {host} {options}",
                10_000 + id
            )),
            host,
            10_000 + id,
        )
    }

    pub fn spawn(mut command: Command, host: Ipv4Addr, port: u16) -> Self {
        let child = command.spawn().unwrap();
        Self { child, host, port }
    }

    pub fn master(&self) -> Master {
        let begin = Instant::now();
        loop {
            match TcpStream::connect((self.host, self.port)) {
                Ok(socket) => {
                    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
                    let reader = BufReader::new(socket);
                    return Master { reader };
                }
                Err(e) => assert!(begin.elapsed() < TIMEOUT, "{e}"),
            }
            sleep(Duration::from_millis(5));
        }
    }

    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let done = Command::new("kill").args(["-s", name, &pid]).status();
        assert!(done.unwrap().success());
        // Until the signal has reached all its threads, a server may still answer.
        if name == "STOP" {
            waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED).unwrap();
        }
    }

    pub fn status(&mut self) -> Option<i32> {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            sleep(Duration::from_millis(5));
        }
        panic!("the server does not end");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Master {
    pub fn send(&mut self, line: &str) {
        writeln!(self.reader.get_mut(), "{line}").unwrap();
    }

    pub fn ask(&mut self, line: &str) -> String {
        self.send(line);
        let mut reply = String::new();
        self.reader.read_line(&mut reply).unwrap();
        reply.trim_end_matches('\n').to_owned()
    }

    pub fn wait_for(&mut self, request: &str, wanted: &str) {
        let begin = Instant::now();
        loop {
            let reply = self.ask(request);
            if reply == wanted {
                return;
            }
            assert!(begin.elapsed() < TIMEOUT, "{reply:?} instead of {wanted:?}");
            sleep(Duration::from_millis(5));
        }
    }
}
