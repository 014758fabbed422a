//! Throughput: all broadcasts are sent at once, and the run ends when every server has them.

use crate::Res;
use crate::floor::FanOut;
use crate::grid::{MeasuredGrid, count_texts};
use crate::probe::Cpu;
use crate::results::{Case, Results};
use crate::sink::warm_memory;
use crate::subject::Subject;
use crate::text;
use std::io::Write;
use std::time::{Duration, Instant};

/// How often a server is asked for its number of messages.
const ASKING: Duration = Duration::from_millis(1);
/// How often to sample the CPU time of servers that can't report their number of messages.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Such servers count as done once they have together used less than 90% of a processor for this
/// long. This exceeds the first retransmission timeout (200 ms), and heartbeats use less CPU time.
const QUIET: Duration = Duration::from_millis(300);
/// The time limit for a run.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns how many broadcasts make a grid deliver `deliveries` messages, within half a GiB of logs
/// over all servers.
pub(crate) fn broadcasts(case: Case, deliveries: usize) -> usize {
    let most = (512 << 20) / (case.n * (case.bytes + 1));
    let count = (deliveries / case.n).min(most);
    count - count % case.n
}

/// Makes one run, and checks the logs afterwards.
pub(crate) fn measure(
    results: &mut Results,
    subject: &Subject,
    case: Case,
    deliveries: usize,
) -> Res<()> {
    let count = broadcasts(case, deliveries);
    let mut grid = MeasuredGrid::start_idle(subject, case.n, &[])?;
    let cpu = Cpu::of(&grid.pids()?)?;
    let speakers = if case.all { case.n } else { 1 };
    let per: Vec<usize> = (0..case.n)
        .map(|id| if id < speakers { count / speakers } else { 0 })
        .collect();
    let mut said = Vec::new();
    for (id, &own) in per.iter().enumerate().take(speakers) {
        let lines = text::broadcasts(id, 0, own, case.bytes);
        said.push((grid.masters[id].socket().try_clone()?, lines));
    }
    // On a connection of its own, which a server that does not know the command may close.
    let can_count = matches!(count_texts(&mut grid.connect(0)?), Ok(Some(_)));
    warm_memory(count * case.n * (case.bytes + 1));
    let used = cpu.used()?;
    let begin = Instant::now();
    let (end, used_at_end) = std::thread::scope(|scope| -> Res<_> {
        let writers: Vec<_> = said
            .iter_mut()
            .map(|(socket, lines)| scope.spawn(move || socket.write_all(lines)))
            .collect();
        let is_said = || writers.iter().all(|writer| writer.is_finished());
        let idle = (!can_count)
            .then(|| until_idle(&cpu, is_said))
            .transpose()?;
        for writer in writers {
            writer.join().map_err(|_| "a writer panicked")??;
        }
        idle.map_or_else(|| until_delivered(&mut grid, &cpu, count), Ok)
    })?;
    grid.check_logs(&per, case.bytes)?;
    FanOut::of(count * case.n, end - begin, used_at_end - used).add_to(
        results,
        &subject.name,
        case,
    );
    Ok(())
}

/// Waits until every server has `count` messages. Returns the time, and the CPU time used until
/// then.
fn until_delivered(grid: &mut MeasuredGrid, cpu: &Cpu, count: usize) -> Res<(Instant, Duration)> {
    let begin = Instant::now();
    for master in &mut grid.masters {
        while count_texts(master)?.ok_or("a status without texts")? < count {
            if begin.elapsed() > TIMEOUT {
                return Err("texts were still missing after two minutes".into());
            }
            std::thread::sleep(ASKING);
        }
    }
    Ok((Instant::now(), cpu.used()?))
}

/// Returns when the servers were last busy, and the CPU time used until then. On a busy machine
/// this is too early.
fn until_idle(cpu: &Cpu, is_said: impl Fn() -> bool) -> Res<(Instant, Duration)> {
    let begin = (Instant::now(), cpu.used()?);
    let mut last = begin;
    let mut busy = begin;
    while !is_said() || last.0 - busy.0 <= QUIET {
        std::thread::sleep(POLL_INTERVAL);
        let now = (Instant::now(), cpu.used()?);
        if (now.1 - last.1) * 10 > (now.0 - last.0) * 9 {
            busy = now;
        }
        if now.0 - begin.0 > TIMEOUT {
            return Err("the servers were still busy after two minutes".into());
        }
        last = now;
    }
    Ok(busy)
}
