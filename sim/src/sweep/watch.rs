//! Names the seed whose run hangs, or takes the whole process down.
//!
//! A thread notices that a run makes no progress. No code runs after a stack overflow or an abort, so
//! the current seeds also go to a `tail` process, which prints the last ones when its input ends.

use std::collections::BTreeMap;
use std::io::{Write, stderr};
use std::process::{self, Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

/// Progress is sampled, so that a process that was suspended does not seem to hang.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// After this many equal samples, a run is reported, and a sweep whose time is up gives up on it.
const WARN_AFTER: u32 = 40;
const GIVE_UP_AFTER: u32 = 3 * WARN_AFTER;

/// A number that changes with each event of a thread's current run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pulse(Arc<AtomicU64>);

impl Pulse {
    pub(crate) fn of_this_thread() -> Self {
        thread_local!(static PULSE: Pulse = Pulse::default());
        PULSE.with(Self::clone)
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}

struct Running {
    pulse: Pulse,
    last: u64,
    equal_samples: u32,
}

struct State {
    seeds: BTreeMap<u64, Running>,
    /// `None` if the system has no `tail`.
    witness: Option<Child>,
}

pub(crate) struct Watch(Arc<Mutex<State>>);

/// A seed that is being watched.
pub(crate) struct Watched<'a>(&'a Watch, u64);

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Watch {
    /// If a run hangs after the `deadline`, the process exits.
    pub(crate) fn new(deadline: Option<Instant>) -> Self {
        let mut tail = Command::new("tail");
        tail.args(["-n", "1"]).stdin(Stdio::piped());
        let witness = tail.stdout(stderr()).stderr(Stdio::null()).spawn().ok();
        let seeds = BTreeMap::new();
        let state = Arc::new(Mutex::new(State { seeds, witness }));
        let weak = Arc::downgrade(&state);
        // Without threads, a sweep still works.
        let _ = thread::Builder::new().spawn(move || sample(&weak, deadline));
        Self(state)
    }

    /// Watches the runs of this thread, which belong to `seed`.
    pub(crate) fn enter(&self, seed: u64) -> Watched<'_> {
        let mut state = lock(&self.0);
        let running = Running {
            pulse: Pulse::of_this_thread(),
            last: 0,
            equal_samples: 0,
        };
        running.pulse.set(0);
        state.seeds.insert(seed, running);
        let seeds: Vec<_> = state.seeds.keys().map(u64::to_string).collect();
        let line = format!(
            "error: the process ended while it ran seed {}\n",
            seeds.join(" and seed ")
        );
        if let Some(input) = state.witness.as_mut().and_then(|tail| tail.stdin.as_mut()) {
            let _ = input.write_all(line.as_bytes());
        }
        Watched(self, seed)
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).seeds.remove(&self.1);
        // A panic of the generator or of `prepare` does not say which seed it was.
        if thread::panicking() {
            let _ = writeln!(stderr(), "error: seed {} caused that panic", self.1);
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        lock(&self.0).dismiss_witness();
    }
}

impl State {
    fn dismiss_witness(&mut self) {
        if let Some(mut tail) = self.witness.take() {
            let _ = tail.kill();
            let _ = tail.wait();
        }
    }
}

fn sample(state: &Weak<Mutex<State>>, deadline: Option<Instant>) {
    loop {
        thread::sleep(SAMPLE_INTERVAL);
        let Some(state) = state.upgrade() else { return };
        let mut state = lock(&state);
        let mut is_hopeless = false;
        for (seed, running) in &mut state.seeds {
            let pulse = running.pulse.0.load(Ordering::Relaxed);
            if std::mem::replace(&mut running.last, pulse) == pulse {
                running.equal_samples += 1;
            } else {
                running.equal_samples = 0;
            }
            if running.equal_samples == WARN_AFTER {
                let seconds = (SAMPLE_INTERVAL * WARN_AFTER).as_secs();
                // The test harness would hold back `eprintln!` until the test has ended.
                let _ = writeln!(
                    stderr(),
                    "warning: seed {seed} has made no progress for {seconds} s: a handler or a property may never return"
                );
            }
            // A run without the engine has no pulse, and may only be slow.
            is_hopeless |= pulse > 0 && running.equal_samples >= GIVE_UP_AFTER;
        }
        if is_hopeless && deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            let _ = writeln!(stderr(), "error: the time is up, and that seed still hangs");
            state.dismiss_witness();
            process::exit(1);
        }
    }
}
