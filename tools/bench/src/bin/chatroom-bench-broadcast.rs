//! Measures how long a broadcast takes to reach all logs of a running grid, with TLS or without.

use chatroom_tls::rustls::pki_types::ServerName;
use chatroom_tls::rustls::{ClientConnection, StreamOwned};
use chatroom_tls::{Credentials, Files};
use clap::Parser;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

type Res<T> = Result<T, Box<dyn std::error::Error>>;

/// The pause between two broadcasts.
const PAUSE: Duration = Duration::from_micros(500);

/// Print the median time in microseconds from a broadcast until all given servers have reported it
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// The masters' address of each server; the first one broadcasts
    #[arg(required = true)]
    servers: Vec<SocketAddr>,
    /// Number of broadcasts
    #[arg(long, default_value_t = 5000)]
    count: usize,
    /// A client's certificate, for a grid with TLS; its key has the same name with the ending .key
    #[arg(long, value_name = "FILE", requires = "ca")]
    cert: Option<PathBuf>,
    /// The grid's certificate authority
    #[arg(long, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

type Client = BufReader<Box<dyn Stream>>;

fn connect(server: SocketAddr, credentials: Option<&Credentials>) -> Res<Client> {
    let socket = TcpStream::connect(server)?;
    socket.set_nodelay(true)?;
    let stream: Box<dyn Stream> = match credentials {
        None => Box::new(socket),
        Some(credentials) => {
            // The certificate names a node of the grid, not a host.
            let tls = ClientConnection::new(credentials.client(), ServerName::try_from("node")?)?;
            Box::new(StreamOwned::new(tls, socket))
        }
    };
    Ok(BufReader::new(stream))
}

fn main() -> Res<()> {
    let options = Options::parse();
    let credentials = match (options.cert, options.ca) {
        (Some(certificate), Some(roots)) => Some(Credentials::read(&Files {
            key: certificate.with_extension("key"),
            certificate,
            roots,
            revoked: None,
        })?),
        _ => None,
    };
    let mut clients = Vec::new();
    let mut line = String::new();
    for server in options.servers {
        let mut client = connect(server, credentials.as_ref())?;
        // The reply to `alive` shows that it sees every later broadcast.
        client.get_mut().write_all(b"watch\nalive\n")?;
        client.read_line(&mut line)?;
        clients.push(client);
    }
    let mut times = Vec::new();
    for number in 0..options.count {
        sleep(PAUSE);
        let text = format!("broadcast {number}\n");
        let expected = format!(" {number}\n");
        let begin = Instant::now();
        clients[0].get_mut().write_all(text.as_bytes())?;
        for client in &mut clients {
            line.clear();
            while !line.ends_with(&expected) {
                line.clear();
                if client.read_line(&mut line)? == 0 {
                    return Err("a server closed the connection".into());
                }
            }
        }
        times.push(begin.elapsed());
    }
    times.sort_unstable();
    println!("{:.1}", times[times.len() / 2].as_secs_f64() * 1e6);
    Ok(())
}
