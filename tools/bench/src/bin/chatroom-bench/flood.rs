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
    warm_memory(count * case.n * (case.bytes + 1));
    let used = cpu.used()?;
    let begin = Instant::now();
    let (end, used_at_end) = std::thread::scope(|scope| -> Res<_> {
        let writers: Vec<_> = said
            .iter_mut()
            .map(|(socket, lines)| scope.spawn(move || socket.write_all(lines)))
            .collect();
        for writer in writers {
            writer.join().map_err(|_| "a writer panicked")??;
        }
        until_delivered(&mut grid, &cpu, count)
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
        while count_texts(master)? < count {
            if begin.elapsed() > TIMEOUT {
                return Err("texts were still missing after two minutes".into());
            }
            std::thread::sleep(ASKING);
        }
    }
    Ok((Instant::now(), cpu.used()?))
}
