//! Checks at the start that the system allows the threads a server needs, because some libraries
//! panic when they cannot spawn one.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::RwLock;
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

/// The stack size of a probing thread: that of a reader in runtime-std, so that the C library can
/// reuse the memory.
const STACK: usize = 256 << 10;
/// The largest number of threads to try. A thread costs up to 0.1 ms, which all servers of a large
/// grid would pay at once. If the limit is above this number but below what the server needs,
/// the polling thread later serves the connections that get no thread, and accepting pauses.
const MAX_PROBED: usize = 8;
/// If the system's limits allow at least this many more threads, the probe is skipped.
const AMPLE: u64 = 4_096;
/// How long to wait for the system to remove threads that have ended.
const REAP_TIMEOUT: Duration = Duration::from_millis(200);

/// Checks that `count` more threads can run at once. Unless the system's limits leave room for
/// [`AMPLE`] threads, spawns `count` threads, but at most [`MAX_PROBED`], and joins them.
///
/// # Errors
/// The number of threads that could be spawned, and the system's error.
pub(crate) fn check(count: usize) -> Result<(), (usize, io::Error)> {
    if free_threads().is_some_and(|free| free >= AMPLE) {
        return Ok(());
    }
    probe(count.min(MAX_PROBED))
}

/// Returns a lower bound for the number of further threads that the system's limits allow, or
/// `None` if the limits cannot be read.
fn free_threads() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let free = free_in_groups(&groups, Path::new("/sys/fs/cgroup"))?;
    let Some(limit) = getrlimit(Resource::Nproc).current else {
        return Some(free);
    };
    // The number after the slash counts all threads of the system, so it is an upper bound for
    // those of this user.
    let loads = fs::read_to_string("/proc/loadavg").ok()?;
    let threads: u64 = loads.split([' ', '/']).nth(4)?.parse().ok()?;
    Some(free.min(limit.saturating_sub(threads)))
}

/// Returns how many more threads this process's control group and those above it allow, or
/// `u64::MAX` if none has a limit. `groups` is the text of `/proc/self/cgroup`. Returns `None` if
/// the system does not tell.
fn free_in_groups(groups: &str, mount: &Path) -> Option<u64> {
    // cgroup v1 has a hierarchy for each controller; v2 has a single one with an empty name.
    let (root, group) = groups.lines().find_map(|line| {
        let (controller, group) = line.split_once(':')?.1.split_once(':')?;
        let root = match controller {
            "pids" => mount.join("pids"),
            "" => mount.to_owned(),
            _ => return None,
        };
        Some((root, group))
    })?;
    // Only the true root group lacks `pids.max` and `cgroup.events`. In a container the topmost
    // visible group has them, and invisible groups above it may have lower limits.
    let has = |file: &str| root.join(file).exists();
    if !has("cgroup.procs") || has("pids.max") || has("cgroup.events") {
        return None;
    }
    let group = root.join(group.trim_start_matches('/'));
    let groups = group
        .ancestors()
        .take_while(|group| group.starts_with(&root));
    let free = groups.filter_map(|group| {
        let number = |file: &str| -> Option<u64> {
            let text = fs::read_to_string(group.join(file)).ok()?;
            text.trim_end().parse().ok()
        };
        // A group without a limit has "max" in `pids.max`, which fails to parse and is skipped.
        Some(number("pids.max")?.saturating_sub(number("pids.current")?))
    });
    Some(free.min().unwrap_or(u64::MAX))
}

fn probe(count: usize) -> Result<(), (usize, io::Error)> {
    let before = thread_count();
    // Locked while spawning, so that no thread ends before all have started.
    let gate = RwLock::new(());
    let spawned = thread::scope(|scope| {
        let closed = gate.write();
        let mut threads = Vec::with_capacity(count);
        let spawned = (0..count).try_for_each(|spawned| {
            let thread = Builder::new().stack_size(STACK);
            let thread = thread.spawn_scoped(scope, || drop(gate.read()));
            threads.push(thread.map_err(|cause| (spawned, cause))?);
            Ok(())
        });
        drop(closed);
        for thread in threads {
            // The thread only drops a guard, so it cannot panic.
            let _ = thread.join();
        }
        spawned
    });
    // The system removes a joined thread with a short delay.
    let begin = Instant::now();
    while thread_count() > before && begin.elapsed() < REAP_TIMEOUT {
        thread::yield_now();
    }
    spawned
}

/// Returns the number of threads in this process, or 0 if the system does not report it.
fn thread_count() -> usize {
    fs::read_dir("/proc/self/task").map_or(0, Iterator::count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probed_threads_have_ended_afterwards() {
        assert!(probe(0).is_ok());
        let before = thread_count();
        assert!(probe(3).is_ok() && probe(MAX_PROBED).is_ok());
        // Other tests may start threads in the meantime.
        assert!(thread_count() < before + 64, "{before} {}", thread_count());
    }

    #[test]
    fn limits_of_all_control_groups_count() {
        let mount = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let free = || free_in_groups("1:name=systemd:/x\n0::/a.slice/b.service\n", mount.path());
        assert_eq!(free(), None, "nothing is mounted");
        write("cgroup.procs", "");
        assert_eq!(free(), Some(u64::MAX));
        write("a.slice/b.service/pids.max", "max\n");
        write("a.slice/pids.max", "5000\n");
        write("a.slice/pids.current", "4990\n");
        assert_eq!(free(), Some(10));
        write("cgroup.events", "populated 1\n");
        assert_eq!(free(), None, "this is a container");
    }
}
