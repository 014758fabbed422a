//! The baseline for a commit protocol: servers that exchange the messages of a transaction, write
//! and sync its records, and do nothing else.

use clap::Parser;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

type Res<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The size of each message and each record.
const SIZE: usize = 64;
/// The space that is reserved for records, as logs reserve it.
const SPACE: usize = 1 << 20;

/// Measure the messages and syncs of a transaction, without a protocol
///
/// Prints the median time in microseconds, from a client's request to its answer. Each server is a
/// process with blocking sockets; the first one coordinates.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Where files are written, on the disk to be measured. They are removed afterwards
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Number of servers
    #[arg(long, default_value_t = 5)]
    servers: usize,
    /// The steps, one letter each: m, all answer the coordinator; s, all store a record first; v,
    /// all send each other a vote first, then store a record; o, only the coordinator stores one
    #[arg(long, default_value = "msm")]
    steps: String,
    /// Number of transactions
    #[arg(long, default_value_t = 1000)]
    transactions: usize,
    /// Measure transactions of the real server that has this address for masters instead
    #[arg(long, value_name = "HOST:PORT")]
    real: Option<SocketAddr>,
    /// Be this server
    #[arg(long, hide = true)]
    id: Option<usize>,
}

/// The first byte of a client's connection; that of a server's is its id.
const CLIENT: u8 = u8::MAX;

struct Server {
    /// By server; `None` for itself.
    links: Vec<Option<TcpStream>>,
    log: File,
    written: usize,
}

impl Server {
    /// Connects to the others, whose ports arrive on the standard input. Returns the client too, if
    /// this server has one.
    fn connect(options: &Options, id: usize) -> Res<(Self, Option<TcpStream>)> {
        let name = format!("chatroom-bench-exchange-{}", std::process::id());
        let path = options.directory.join(name);
        let mut log = File::create(&path)?;
        std::fs::remove_file(path)?;
        log.write_all(&[0; SPACE])?;
        log.sync_all()?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        println!("{}", listener.local_addr()?.port());
        let ports = std::io::read_to_string(std::io::stdin())?;
        if ports.split_whitespace().count() != options.servers {
            return Err("another server did not start".into());
        }
        let mut links: Vec<_> = (0..options.servers).map(|_| None).collect();
        for (link, port) in links[..id].iter_mut().zip(ports.split_whitespace()) {
            *link = Some(dial(port.parse()?, u8::try_from(id)?)?);
        }
        let mut client = None;
        for _ in id + usize::from(id > 0)..options.servers {
            let (mut socket, _) = listener.accept()?;
            socket.set_nodelay(true)?;
            let mut from = [0];
            socket.read_exact(&mut from)?;
            match from {
                [CLIENT] => client = Some(socket),
                [from] => links[usize::from(from)] = Some(socket),
            }
        }
        let server = Self {
            links,
            log,
            written: SPACE,
        };
        Ok((server, client))
    }

    fn store(&mut self) -> Res<()> {
        if self.written + SIZE > SPACE {
            self.written = 0;
            std::io::Seek::rewind(&mut self.log)?;
        }
        self.written += SIZE;
        self.log.write_all(&[1; SIZE])?;
        Ok(self.log.sync_data()?)
    }

    /// Sends a message to every peer whose id is at least `first`.
    fn send(&mut self, first: usize, kind: u8) -> Res<()> {
        for link in self.links[first..].iter_mut().flatten() {
            link.write_all(&[kind; SIZE])?;
        }
        Ok(())
    }

    /// Receives a message from every peer whose id is at least `first`. Returns the first byte of
    /// the last.
    fn receive(&mut self, first: usize) -> Res<u8> {
        let mut message = [0; SIZE];
        for link in self.links[first..].iter_mut().flatten() {
            link.read_exact(&mut message)?;
        }
        Ok(message[0])
    }

    /// Answers the coordinator until it disconnects.
    fn participate(mut self) -> Res<()> {
        let mut request = [0; SIZE];
        loop {
            let Some(coordinator) = &mut self.links[0] else {
                return Ok(());
            };
            if coordinator.read_exact(&mut request).is_err() {
                return Ok(());
            }
            if request[0] == b'v' {
                self.send(0, b'v')?;
                self.receive(1)?;
            }
            if request[0] != b'm' {
                self.store()?;
            }
            if let Some(coordinator) = &mut self.links[0] {
                coordinator.write_all(&[b'm'; SIZE])?;
            }
        }
    }

    /// Serves the client until it disconnects.
    fn coordinate(mut self, mut client: TcpStream, steps: &str) -> Res<()> {
        let mut request = [0; SIZE];
        while client.read_exact(&mut request).is_ok() {
            for step in steps.bytes() {
                if step != b'o' {
                    self.send(1, step)?;
                }
                if step == b'v' {
                    self.receive(1)?;
                }
                if step != b'm' {
                    self.store()?;
                }
                if step != b'o' {
                    self.receive(1)?;
                }
            }
            client.write_all(&request)?;
        }
        Ok(())
    }
}

/// Connects to a server, and sends `from` to identify the caller.
fn dial(port: u16, from: u8) -> Res<TcpStream> {
    let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    socket.set_nodelay(true)?;
    socket.write_all(&[from])?;
    Ok(socket)
}

/// Sends requests, one at a time, and prints the median time until the answer, which must be
/// `expected`.
fn measure(
    mut client: TcpStream,
    mut request: impl FnMut(usize) -> String,
    expected: &str,
    count: usize,
) -> Res<()> {
    client.set_nodelay(true)?;
    let mut times = Vec::new();
    let mut answer = [0; SIZE];
    for number in 0..count {
        let request = request(number);
        let begin = Instant::now();
        client.write_all(request.as_bytes())?;
        let size = client.read(&mut answer)?;
        times.push(begin.elapsed());
        if answer[..size] != *expected.as_bytes() {
            let answer = String::from_utf8_lossy(&answer[..size]);
            return Err(format!("the server answered {answer:?}, not {expected:?}").into());
        }
    }
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    println!("{}", median.as_micros());
    Ok(())
}

fn main() -> Res<()> {
    let options = Options::parse();
    if let Some(address) = options.real {
        let request = |number| format!("add s{} u\n", number % 100);
        let client = TcpStream::connect(address)?;
        return measure(client, request, "ack commit\n", options.transactions);
    }
    if let Some(other) = options.steps.chars().find(|step| !"msvo".contains(*step)) {
        return Err(format!(
            "--steps {}: {other} is not one of m, s, v, o",
            options.steps
        )
        .into());
    }
    if let Some(id) = options.id {
        let (server, client) = Server::connect(&options, id)?;
        return match client {
            Some(client) => server.coordinate(client, &options.steps),
            None => server.participate(),
        };
    }
    let mut servers = Vec::new();
    let mut ports = Vec::new();
    for id in 0..options.servers {
        let mut server = Command::new(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .args(["--id", &id.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut port = String::new();
        let output = server.stdout.as_mut().ok_or("no output")?;
        BufReader::new(output).read_line(&mut port)?;
        if port.is_empty() {
            // The others end too, since they get no ports.
            return Err(format!("server {id} did not start").into());
        }
        ports.push(port);
        servers.push(server);
    }
    for server in &mut servers {
        let mut input = server.stdin.take().ok_or("no input")?;
        input.write_all(ports.concat().as_bytes())?;
    }
    let client = dial(ports[0].trim().parse()?, CLIENT)?;
    let text = "r".repeat(SIZE);
    measure(client, |_| text.clone(), &text, options.transactions)?;
    for mut server in servers {
        server.wait()?;
    }
    Ok(())
}
