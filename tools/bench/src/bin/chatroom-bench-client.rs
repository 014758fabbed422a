//! Compares the client in Rust with the raw protocol, on a running store.

use chatroom_client::{Config, Store};
use clap::Parser;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Print the median time in microseconds of a put as a plain line, and of one through the client
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// The masters' address of the leader
    server: String,
    /// Number of puts of each kind, which alternate
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = Options::parse();
    let mut store = Store::new(Config::new([&options.server])?);
    let mut raw = BufReader::new(TcpStream::connect(store.server()?)?);
    raw.get_ref().set_nodelay(true)?;
    let value = "v".repeat(64);
    let mut reply = String::new();
    let line = format!("put key {value}\n");
    let mut times: [Vec<Duration>; 2] = Default::default();
    for _ in 0..options.count {
        let began = Instant::now();
        raw.get_mut().write_all(line.as_bytes())?;
        reply.clear();
        raw.read_line(&mut reply)?;
        let between = Instant::now();
        store.put("key", &value)?;
        times[1].push(between.elapsed());
        times[0].push(between - began);
        assert_eq!(reply, "ok\n");
    }
    let [raw, client] = times.map(|mut times| {
        times.sort();
        times[times.len() / 2].as_micros()
    });
    println!("{raw} {client}");
    Ok(())
}
