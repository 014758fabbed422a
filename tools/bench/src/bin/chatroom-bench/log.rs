//! A long log: the cost of each message in it, and of a `get` of the whole log.

use crate::Res;
use crate::grid::{MeasuredGrid, TIMEOUT, alive};
use crate::probe::{self, Cpu};
use crate::results::{Case, Entry, Results};
use crate::subject::Subject;
use crate::text;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const BYTES: usize = 64;

/// Measures a log of `count` messages at the second of two servers.
pub(crate) fn measure(results: &mut Results, subject: &Subject, count: usize) -> Res<()> {
    let mut grid = MeasuredGrid::start_idle(subject, 2, &[])?;
    let pid = grid.pid(1)?;
    let before = probe::resident(pid)?;
    let lines = text::broadcasts(0, 0, count, BYTES);
    grid.masters[0].write(&lines)?;
    drop(lines);
    let cpu = Cpu::of(&[pid])?;
    wait_idle(&cpu)?;
    let grown = (probe::resident(pid)?.saturating_sub(before)) as f64 / count as f64;
    let mut other = grid.connect(1)?;
    let over = AtomicBool::new(false);
    let used = cpu.used()?;
    let begin = Instant::now();
    let (took, reply, waited) = std::thread::scope(|scope| -> Res<_> {
        let waiting = scope.spawn(|| -> Res<Duration> {
            let mut longest = Duration::ZERO;
            while !over.load(Ordering::Relaxed) {
                let begin = Instant::now();
                alive(&mut other)?;
                longest = longest.max(begin.elapsed());
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(longest)
        });
        let master = &mut grid.masters[1];
        let reply = master.write(b"get\n").and_then(|()| master.line());
        let took = begin.elapsed();
        over.store(true, Ordering::Relaxed);
        let waited = waiting.join().map_err(|_| "a master panicked")??;
        Ok((took, reply?, waited))
    })?;
    let used = cpu.used()? - used;
    text::check(&reply, &[count, 0], BYTES)?;
    let case = Case {
        n: 2,
        bytes: BYTES,
        all: false,
    };
    let at = Entry {
        section: "log",
        subject: &subject.name,
        case,
    };
    results.add(
        at,
        "memory per message ÷ text size",
        "",
        grown / BYTES as f64,
    );
    results.add(
        at,
        "get of a million messages",
        "ms",
        took.as_secs_f64() * 1e3,
    );
    let each = used.as_secs_f64() * 1e6 / count as f64;
    results.add(at, "get, CPU per message", "µs", each);
    let longest = waited.as_secs_f64() * 1e3;
    results.add(at, "slowest alive meanwhile", "ms", longest);
    Ok(())
}

fn wait_idle(cpu: &Cpu) -> Res<()> {
    let begin = Instant::now();
    let mut last = cpu.used()?;
    loop {
        std::thread::sleep(Duration::from_millis(300));
        let now = cpu.used()?;
        if now - last < Duration::from_millis(5) {
            return Ok(());
        }
        last = now;
        if begin.elapsed() > TIMEOUT {
            return Err("the servers do not become idle".into());
        }
    }
}
