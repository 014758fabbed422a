//! How long servers take to start and to be detected as failed, and what an idle grid costs.

use crate::Res;
use crate::floor;
use crate::grid::{MeasuredGrid, TIMEOUT};
use crate::probe::{self, Cpu};
use crate::results::{Case, Entry, Results};
use crate::subject::Subject;
use crate::text;
use chatroom_kit::ids;
use nix::sys::signal::Signal;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The default heartbeat interval.
const HEARTBEAT: Duration = Duration::from_millis(450);

fn at<'a>(section: &'static str, subject: &'a str, n: usize) -> Entry<'a> {
    let case = Case {
        n,
        ..Case::default()
    };
    Entry {
        section,
        subject,
        case,
    }
}

/// Measures the time from the first process's start until every server lists every other one.
pub(crate) fn start(results: &mut Results, subject: &Subject, n: usize) -> Res<()> {
    let begin = Instant::now();
    let mut grid = MeasuredGrid::start(subject, n, &[])?;
    grid.wait_connected()?;
    let took = begin.elapsed().as_secs_f64() * 1e3;
    results.add(
        at("start", &subject.name, n),
        "time to full mesh",
        "ms",
        took,
    );
    Ok(())
}

/// Measures the CPU time, wake-ups and memory of an idle grid.
pub(crate) fn rest(results: &mut Results, subject: &Subject, n: usize, span: Duration) -> Res<()> {
    let grid = MeasuredGrid::start_idle(subject, n, &[])?;
    std::thread::sleep(Duration::from_secs(1));
    let pids = grid.pids()?;
    let wakes = || -> Res<u64> { pids.iter().map(|&pid| probe::wakes(pid)).sum() };
    let cpu = Cpu::of(&pids)?;
    let woken = wakes()?;
    let used = cpu.used()?;
    let begin = Instant::now();
    std::thread::sleep(span);
    let seconds = begin.elapsed().as_secs_f64();
    let used = (cpu.used()? - used).as_secs_f64() / seconds;
    let woken = (wakes()? - woken) as f64 / seconds;
    let resident: u64 = pids
        .iter()
        .map(|&pid| probe::resident(pid))
        .sum::<Res<_>>()?;
    let at = at("rest", &subject.name, n);
    results.add(at, "CPU of the grid", "s/s", used);
    results.add(
        at,
        "CPU per link end",
        "µs/s",
        used * 1e6 / (n * (n - 1)) as f64,
    );
    results.add(at, "wake-ups of the grid", "1/s", woken);
    let each = resident as f64 / n as f64 / f64::from(1 << 20);
    results.add(at, "resident memory per server", "MiB", each);
    Ok(())
}

/// Measures heartbeats alone, in threads of one process.
pub(crate) fn rest_floor(results: &mut Results, n: usize, span: Duration) -> Res<()> {
    let used = floor::heartbeats(n, HEARTBEAT, span)?;
    let at = at("rest", "floor", n);
    results.add(at, "CPU of the grid", "s/s", used);
    results.add(
        at,
        "CPU per link end",
        "µs/s",
        used * 1e6 / (n * (n - 1)) as f64,
    );
    Ok(())
}

/// Kills or stops a server `count` times, and brings it back. Meanwhile it polls every other server
/// with `alive`. Under load, another server broadcasts all the time.
pub(crate) fn detection(
    results: &mut Results,
    subject: &Subject,
    n: usize,
    signal: Signal,
    loaded: bool,
    count: usize,
) -> Res<()> {
    let mut grid = MeasuredGrid::start_idle(subject, n, &[])?;
    let name = format!("{signal}{}", if loaded { " under load" } else { "" });
    let speaker = grid.masters[0].socket().try_clone()?;
    let over = AtomicBool::new(!loaded);
    let at = at("detection", &subject.name, n);
    std::thread::scope(|scope| -> Res<()> {
        let sender = scope.spawn(|| broadcast_until(speaker, &over));
        let mut all = || -> Res<()> {
            for round in 0..count {
                // The sender is spared, to keep up the load. The phase drifts through a heartbeat
                // interval.
                let victim = 1 + round % (n - 1);
                let phase = HEARTBEAT * u32::try_from(round * 7 % 10)? / 10;
                std::thread::sleep(phase);
                let seen = observe(&mut grid, victim, signal)?;
                seen.add_to(results, at, &name);
                restore(&mut grid, victim, signal)?;
            }
            Ok(())
        };
        let done = all();
        over.store(true, Ordering::Relaxed);
        let sent = sender.join().map_err(|_| "the speaker panicked")?;
        done.and(sent)
    })
}

/// Broadcasts batches of 200 messages of about 64 B until `over` is set, with pauses that keep the
/// log small.
fn broadcast_until(mut socket: std::net::TcpStream, over: &AtomicBool) -> Res<()> {
    let lines = text::broadcasts(0, 0, 200, 64);
    while !over.load(Ordering::Relaxed) {
        socket.write_all(&lines)?;
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Undoes the effect of `signal` on a server, and waits until all servers are connected.
fn restore(grid: &mut MeasuredGrid, victim: usize, signal: Signal) -> Res<()> {
    if signal == Signal::SIGKILL {
        grid.restart(victim)?;
    } else {
        grid.signal(victim, Signal::SIGCONT)?;
    }
    grid.wait_connected()
}

struct Seen {
    /// Time from the signal until the last observer no longer lists the victim.
    last: Duration,
    /// How often an observer listed the victim again before it was resumed.
    revivals: usize,
    /// How often an observer stopped listing another server.
    suspicions: usize,
}

impl Seen {
    fn add_to(&self, results: &mut Results, at: Entry<'_>, name: &str) {
        let last = self.last.as_secs_f64() * 1e3;
        results.add(at, &format!("{name}, detected by all"), "ms", last);
        let [revivals, suspicions] = [self.revivals, self.suspicions].map(|count| count as f64);
        results.add(at, &format!("{name}, false revivals"), "", revivals);
        results.add(at, &format!("{name}, false suspicions"), "", suspicions);
    }
}

fn observe(grid: &mut MeasuredGrid, victim: usize, signal: Signal) -> Res<Seen> {
    // Observes for a while after the last detection, to find false revivals.
    let (pause, stay) = if signal == Signal::SIGKILL {
        (Duration::ZERO, Duration::from_millis(20))
    } else {
        (Duration::from_millis(3), Duration::from_millis(300))
    };
    let n = grid.masters.len();
    let mut gone = vec![false; n];
    gone[victim] = true;
    let mut lacking = vec![vec![false; n]; n];
    let mut seen = Seen {
        last: Duration::ZERO,
        revivals: 0,
        suspicions: 0,
    };
    grid.signal(victim, signal)?;
    let begin = Instant::now();
    let mut done = None;
    while done.is_none_or(|at: Instant| at.elapsed() < stay) {
        let others = || (0..n).filter(|&id| id != victim);
        for id in others() {
            grid.masters[id].write(b"alive\n")?;
        }
        for id in others() {
            let ids = ids(&grid.masters[id].line()?)?;
            let lists = ids.contains(&victim);
            for other in others() {
                let lacks = !ids.contains(&other);
                seen.suspicions += usize::from(lacks && !lacking[id][other]);
                lacking[id][other] = lacks;
            }
            if gone[id] && lists {
                seen.revivals += 1;
            }
            if !gone[id] && !lists {
                seen.last = begin.elapsed();
            }
            gone[id] = !lists;
        }
        if done.is_none() && gone.iter().all(|&gone| gone) {
            done = Some(Instant::now());
        }
        if begin.elapsed() > TIMEOUT {
            return Err(format!("not every server detected the failure of {victim}").into());
        }
        std::thread::sleep(pause);
    }
    Ok(seen)
}
