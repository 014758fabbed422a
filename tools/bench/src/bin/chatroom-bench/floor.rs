//! Baselines: the cost of raw sockets on this machine, without a chat.

use crate::Res;
use crate::probe::Cpu;
use crate::results::{Case, Entry, Results};
use crate::sink::{BATCH, Sink, warm_memory};
use nix::poll::PollTimeout;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Deliveries per second, and CPU µs per delivery, of both sides together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FanOut {
    pub(crate) rate: f64,
    pub(crate) cpu: f64,
}

impl FanOut {
    pub(crate) fn of(deliveries: usize, took: Duration, used: Duration) -> Self {
        Self {
            rate: deliveries as f64 / took.as_secs_f64(),
            cpu: used.as_secs_f64() * 1e6 / deliveries as f64,
        }
    }

    pub(crate) fn add_to(self, results: &mut Results, subject: &str, case: Case) {
        let section = "throughput";
        let at = Entry {
            section,
            subject,
            case,
        };
        results.add(at, "deliveries", "1/s", self.rate);
        results.add(at, "CPU per delivery", "µs", self.cpu);
    }
}

fn pair() -> Res<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// One thread keeps `count` lines of `bytes` and writes them to each of `peers` sockets, in large
/// batches; a thread for each socket reads, counts and keeps them. If there is a `client`, the
/// first thread reads the lines from its socket, as a server must; otherwise it has them already.
pub(crate) fn fan_out(peers: usize, bytes: usize, count: usize, client: bool) -> Res<FanOut> {
    let lines = (BATCH / (bytes + 1)).max(1);
    let line = |number| "x".repeat(crate::text::length(number, bytes)) + "\n";
    let mut batch = (0..lines).map(line).collect::<String>().into_bytes();
    let rounds = count.div_ceil(lines);
    let pairs: Vec<_> = (0..peers).map(|_| pair()).collect::<Res<_>>()?;
    let (mut near, far): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    let mut own = Sink::default();
    let count = rounds * lines;
    let deliveries = count * (peers + 1);
    let burst = batch.repeat(if client { rounds } else { 0 });
    let (mut sending, mut receiving) = pair()?;
    warm_memory(deliveries * (bytes + 1));
    std::thread::scope(|scope| {
        let own = &mut own;
        let burst = &burst;
        deliver(far, count, deliveries, move || {
            // If this fails, so does reading.
            scope.spawn(move || sending.write_all(burst));
            for _ in 0..rounds {
                if client {
                    receiving.read_exact(&mut batch)?;
                }
                own.keep(&batch);
                for socket in &mut near {
                    socket.write_all(&batch)?;
                }
            }
            Ok(())
        })
    })
}

/// Measures `deliveries`: from the start of `send` until every receiver has kept `count` lines.
fn deliver(
    receivers: Vec<TcpStream>,
    count: usize,
    deliveries: usize,
    send: impl FnOnce() -> Res<()>,
) -> Res<FanOut> {
    let cpu = Cpu::own();
    let used = cpu.used()?;
    let begin = Instant::now();
    // Freeing them is not measured.
    let _sinks = std::thread::scope(|scope| -> Res<Vec<Sink>> {
        let receive = |socket| scope.spawn(move || Sink::receive(socket, count));
        let readers: Vec<_> = receivers.into_iter().map(receive).collect();
        send()?;
        let ended = readers.into_iter().map(|reader| reader.join());
        ended
            .map(|end| end.map_err(|_| "a reader panicked")?)
            .collect()
    })?;
    Ok(FanOut::of(deliveries, begin.elapsed(), cpu.used()? - used))
}

/// Returns the times of `count` round trips of a line between two processes.
pub(crate) fn round_trips(count: usize) -> Res<Vec<Duration>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let mut echo = Command::new(std::env::current_exe()?)
        .args(["--echo", &port.to_string()])
        .stdin(Stdio::null())
        .spawn()?;
    let (mut socket, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    let mut bytes = [b'x'; 32];
    let mut trips = Vec::with_capacity(count);
    for _ in 0..count {
        let begin = Instant::now();
        socket.write_all(&bytes)?;
        socket.read_exact(&mut bytes)?;
        trips.push(begin.elapsed());
    }
    drop(socket);
    echo.wait()?;
    Ok(trips)
}

/// The other side of [`round_trips`]: echoes what it receives.
pub(crate) fn echo(port: u16) -> Res<()> {
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_nodelay(true)?;
    let mut bytes = [0; 32];
    while socket.read_exact(&mut bytes).is_ok() {
        socket.write_all(&bytes)?;
    }
    Ok(())
}

/// Returns the CPU seconds per second of `n` threads, each of which sends a line to every other one
/// once per `period`, and reads whatever has arrived in one wake-up.
pub(crate) fn heartbeats(n: usize, period: Duration, span: Duration) -> Res<f64> {
    let mut ends: Vec<Vec<TcpStream>> = (0..n).map(|_| Vec::new()).collect();
    for i in 0..n {
        for j in 0..i {
            let (near, far) = pair()?;
            ends[i].push(near);
            ends[j].push(far);
        }
    }
    let over = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = ends
        .into_iter()
        .enumerate()
        .map(|(i, sockets)| {
            let over = Arc::clone(&over);
            let phase = period.mul_f64(i as f64 / n as f64);
            std::thread::spawn(move || send_heartbeats(sockets, period, phase, &over))
        })
        .collect();
    std::thread::sleep(period * 2);
    let cpu = Cpu::own();
    let used = cpu.used()?;
    let begin = Instant::now();
    std::thread::sleep(span);
    let share = (cpu.used()? - used).as_secs_f64() / begin.elapsed().as_secs_f64();
    over.store(true, Ordering::Relaxed);
    for thread in threads {
        thread.join().map_err(|_| "a heartbeat thread panicked")??;
    }
    Ok(share)
}

fn send_heartbeats(
    mut sockets: Vec<TcpStream>,
    period: Duration,
    phase: Duration,
    over: &AtomicBool,
) -> Res<()> {
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    for (i, socket) in sockets.iter().enumerate() {
        socket.set_nonblocking(true)?;
        epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, i as u64))?;
    }
    let mut events = [EpollEvent::empty(); 128];
    let mut buffer = [0; 4096];
    let mut due = Instant::now() + phase;
    while !over.load(Ordering::Relaxed) {
        let wait = due.saturating_duration_since(Instant::now());
        // Rounded up, since rounding down would spin through the last millisecond.
        let wait = wait + Duration::from_millis(1);
        let timeout = PollTimeout::try_from(wait).map_err(|_| "the period is too long")?;
        // Even if the wait was interrupted, it reads what has arrived and sends what is due.
        let count = epoll.wait(&mut events, timeout).unwrap_or(0);
        for event in &events[..count] {
            let at = usize::try_from(event.data())?;
            match sockets[at].read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                Err(e) => return Err(e.into()),
            }
        }
        if Instant::now() >= due {
            due += period;
            for socket in &mut sockets {
                // Threads that are done have closed their ends.
                let _ = socket.write(b"ping 12\n");
            }
        }
    }
    Ok(())
}
