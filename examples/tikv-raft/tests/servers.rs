//! The program itself: real servers that are killed, and the determinism of its simulation.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{self, Child, Command};
use std::sync::mpsc::{self, SyncSender};
use std::time::{Duration, Instant};
use std::{fs, thread};

const PROGRAM: &str = env!("CARGO_BIN_EXE_tikv-raft");
const LINK_PORT: u16 = 43_000;
const CLIENT_PORT: u16 = 43_100;
const WRITERS: usize = 4;
const ROUNDS: usize = 21;
const WRITES_PER_ROUND: usize = 40;
/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Derives the address from the process id, so that two runs of the test can use the same ports.
fn host() -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 43, (process::id() % 254) as u8 + 1)
}

/// A server, which gets SIGKILL when it is dropped.
struct Server(Child);

impl Server {
    fn start(id: usize, runtime: &str, state: &Path) -> Self {
        let port = CLIENT_PORT + id as u16;
        let host = host();
        let arguments = format!(
            "serve {id} 3 {port} --host {host} --base-port {LINK_PORT} --runtime {runtime} --log off"
        );
        let mut command = Command::new(PROGRAM);
        command.args(arguments.split(' '));
        command.arg("--state").arg(state.join(id.to_string()));
        Self(command.spawn().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let exit = self.0.try_wait().unwrap();
        self.0.kill().unwrap();
        self.0.wait().unwrap();
        assert!(
            exit.is_none() || thread::panicking(),
            "a server ended by itself: {exit:?}"
        );
    }
}

#[derive(Default)]
struct Client {
    server: usize,
    connection: Option<BufReader<TcpStream>>,
}

impl Client {
    /// Tries the servers in turn until one carries out the request, and returns its reply.
    fn ask(&mut self, request: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let reply = self.ask_once(request);
            if let Ok(line) = &reply
                && let Some(text) = line.strip_prefix("1 ")
                && !text.starts_with("not-leader")
                && text != "unknown\n"
            {
                return text.trim_end().into();
            }
            assert!(Instant::now() < deadline, "{request}: {reply:?}");
            self.server = (self.server + 1) % 3;
            self.connection = None;
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn ask_once(&mut self, request: &str) -> io::Result<String> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let stream = TcpStream::connect((host(), CLIENT_PORT + self.server as u16))?;
                stream.set_read_timeout(Some(Duration::from_secs(2)))?;
                self.connection.insert(BufReader::new(stream))
            }
        };
        let line = format!("1 {request}\n");
        connection.get_mut().write_all(line.as_bytes())?;
        let mut reply = String::new();
        connection.read_line(&mut reply)?;
        Ok(reply)
    }
}

/// Writes new keys, and reports which server acknowledged each, until nobody listens.
/// Returns the number of acknowledged writes.
fn write(writer: usize, acknowledged: &SyncSender<usize>) -> usize {
    let mut client = Client::default();
    let mut count = 0;
    loop {
        assert_eq!(client.ask(&format!("set {writer}-{count} {count}")), "ok");
        count += 1;
        if acknowledged.send(client.server).is_err() {
            return count;
        }
    }
}

#[test]
fn acknowledged_writes_survive_sigkill_on_both_runtimes() {
    let state = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("state-{}", process::id()));
    let start = |id, round| Some(Server::start(id, ["std", "smol"][(id + round) % 2], &state));
    let mut servers = [0, 1, 2].map(|id| start(id, 0));
    let mut restart = |ids: &[usize], round| {
        ids.iter().for_each(|id| servers[*id] = None);
        ids.iter().for_each(|id| servers[*id] = start(*id, round));
        ids.len()
    };

    let (sender, acknowledged) = mpsc::sync_channel(WRITERS);
    let writers: [_; WRITERS] = std::array::from_fn(|writer| {
        let sender = sender.clone();
        thread::spawn(move || write(writer, &sender))
    });
    let mut kills = 0;
    for round in 0..ROUNDS {
        let leaders = (0..WRITES_PER_ROUND).map(|_| acknowledged.recv_timeout(PATIENCE).unwrap());
        let leader = leaders.reduce(|_, later| later).unwrap();
        kills += match round % 3 {
            0 => restart(&[leader], round),
            1 => restart(&[(leader + 1) % 3], round),
            _ => restart(&[0, 1, 2], round),
        };
    }
    drop(acknowledged);
    let counts = writers.map(|writer| writer.join().unwrap());

    let mut client = Client::default();
    for (writer, count) in counts.into_iter().enumerate() {
        for number in 0..count {
            let reply = client.ask(&format!("get {writer}-{number}"));
            assert_eq!(reply, format!("value {number}"), "writer {writer}");
        }
    }
    assert_eq!(client.ask("get other"), "none");
    let writes: usize = counts.iter().sum();
    println!("{writes} acknowledged writes survived {kills} kills");
    drop(servers);
    fs::remove_dir_all(state).unwrap();
}

/// Fails if the library's `thread_rng` or the order of its hash maps affects a run.
#[test]
fn simulations_are_deterministic() {
    let mut command = Command::new(PROGRAM);
    command.args(["sim", "check-determinism", "--seeds", "10"]);
    assert!(command.status().unwrap().success());
}
