//! The floor of entities without I/O on one server: only the socket calls and syncs of a call.
//!
//! Threads play the clients, the gateway with its supervisor, the server and the worker. The calls
//! of all clients travel as one batch, and nothing is parsed. The log is in `$TMPDIR`.

use nix::time::ClockId;
use std::fs::File;
use std::io::{Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

/// The size in bytes of one call, on each hop and in the log.
const CALL: usize = 128;
const BATCHES: usize = 2_000;

fn tcp_pair() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// Returns a file of zeros, so that a sync need not write metadata.
fn create_log(size: usize) -> Result<File> {
    let mut log = tempfile::tempfile()?;
    log.write_all(&vec![0; size])?;
    log.sync_all()?;
    Ok(log)
}

fn exchange(socket: &mut (impl Read + Write), batch: &mut [u8]) -> Result<()> {
    socket.write_all(batch)?;
    socket.read_exact(batch)
}

/// Starts a thread that takes `step` for each batch, and returns its processor time.
fn play(
    clients: usize,
    mut step: impl FnMut(&mut [u8]) -> Result<()> + Send + 'static,
) -> thread::JoinHandle<Result<Duration>> {
    thread::spawn(move || {
        let mut batch = vec![1; clients * CALL];
        (0..BATCHES).try_for_each(|_| step(&mut batch))?;
        Ok(ClockId::CLOCK_THREAD_CPUTIME_ID.now()?.into())
    })
}

/// Prints the row for calls that run so many `handlers`, one after the other.
fn measure(title: &str, clients: usize, handlers: usize, writes: bool) -> Result<()> {
    let pairs = (0..clients).map(|_| tcp_pair());
    let (mut dialled, mut accepted): (Vec<_>, Vec<_>) = pairs.collect::<Result<_>>()?;
    let (mut to_server, mut at_server) = tcp_pair()?;
    let (mut to_worker, mut at_worker) = UnixStream::pair()?;
    let log = create_log(BATCHES * handlers * clients * CALL)?;
    let mut offset = 0;

    let began = Instant::now();
    let load = play(1, move |call| {
        dialled
            .iter_mut()
            .try_for_each(|stream| stream.write_all(call))?;
        dialled
            .iter_mut()
            .try_for_each(|stream| stream.read_exact(call))
    });
    let gateway = play(clients, move |batch| {
        for (client, call) in accepted.iter_mut().zip(batch.chunks_mut(CALL)) {
            client.read_exact(call)?;
        }
        exchange(&mut to_server, batch)?;
        for _ in 0..handlers {
            exchange(&mut to_worker, batch)?;
            exchange(&mut to_server, batch)?;
        }
        let mut replies = accepted.iter_mut().zip(batch.chunks(CALL));
        replies.try_for_each(|(client, reply)| client.write_all(reply))
    });
    let server = play(clients, move |batch| {
        at_server.read_exact(batch)?;
        for _ in 0..handlers {
            exchange(&mut at_server, batch)?;
            if writes {
                log.write_all_at(batch, offset)?;
                log.sync_data()?;
                offset += batch.len() as u64;
            }
        }
        at_server.write_all(batch)
    });
    let worker = play(clients, move |batch| {
        (0..handlers).try_for_each(|_| {
            at_worker.read_exact(batch)?;
            at_worker.write_all(batch)
        })
    });

    let [server, gateway, worker, load] =
        [server, gateway, worker, load].map(|role| role.join().expect("it does not panic"));
    let used = server? + gateway? + worker?;
    load?;
    let calls = (BATCHES * clients) as f64;
    let rate = calls / began.elapsed().as_secs_f64();
    let cost = used.as_secs_f64() * 1e6 / calls;
    println!("| {title} | {rate:.0} | {cost:.1} |");
    Ok(())
}

fn main() -> Result<()> {
    println!("| workload | calls a second | processor time for one, µs |\n| --- | ---: | ---: |");
    measure("increment, 1 client", 1, 1, true)?;
    measure("increment, 64 clients", 64, 1, true)?;
    measure("read, 64 clients", 64, 1, false)?;
    measure("change 1 item, 16 clients", 16, 1, true)?;
    measure("call another entity and wait, 64 clients", 64, 3, true)
}
