//! Shows on standard error how far long work has got.

use chatroom_host::output::print_error;
use std::io::{self, IsTerminal};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How long a step takes before a terminal shows it, in place.
const TERMINAL_DELAY: Duration = Duration::from_millis(500);
/// The time before each line in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Returns to the start of the line, and clears it.
const CLEAR: &str = "\r\x1b[K";

pub(super) struct Progress(Mutex<Step>);

struct Step {
    activity: String,
    /// How many of how many items are done, if that is known.
    count: Option<(u64, u64)>,
    began: Instant,
    lines_logged: u32,
    is_on_screen: bool,
    is_hidden: bool,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Step {
            activity: "starting".into(),
            count: None,
            began: Instant::now(),
            lines_logged: 0,
            is_on_screen: false,
            is_hidden: false,
        }))
    }

    /// Says what is being done, and perhaps how many of how many items.
    pub(super) fn set(&self, activity: &str, count: Option<(u64, u64)>) {
        let mut step = self.step();
        if step.activity != activity {
            step.activity = activity.into();
            step.began = Instant::now();
            step.lines_logged = 0;
        }
        step.count = count;
    }

    /// Says what is being done, and shows it at once, so that it survives an interruption.
    pub(super) fn announce(&self, activity: &str) {
        self.set(activity, None);
        // Python's `simulate` shows nothing before the end, and its message must begin with the verdict.
        if !super::is_under_simulate() {
            self.make_way(|| print_error(format!("progress: {activity}\n").as_bytes()));
        }
    }

    /// Leaves the terminal to a debugger from now on.
    pub(super) fn hide(&self) {
        self.step().is_hidden = true;
        self.make_way(|| {});
    }

    /// Shows the progress if that is due.
    pub(super) fn tick(&self, columns: usize) {
        let mut step = self.step();
        if step.is_hidden {
            return;
        }
        let elapsed = step.began.elapsed();
        let count = step.count.map(|(done, all)| format!(", {done} of {all}"));
        let count = count.unwrap_or_default();
        let line = format!("{}{count} ({} s)", step.activity, elapsed.as_secs());
        if !io::stderr().is_terminal() {
            if elapsed >= LOG_INTERVAL * (step.lines_logged + 1) {
                step.lines_logged += 1;
                print_error(format!("progress: {line}\n").as_bytes());
            }
        } else if elapsed >= TERMINAL_DELAY || step.is_on_screen {
            step.is_on_screen = true;
            // A line that wrapped could not be cleared.
            print_error(format!("{CLEAR}{line:.*}", columns - 1).as_bytes());
        }
    }

    /// Clears the terminal's line, and keeps it clear while `print` runs.
    pub(super) fn make_way(&self, print: impl FnOnce()) {
        let mut step = self.step();
        if std::mem::take(&mut step.is_on_screen) {
            print_error(CLEAR.as_bytes());
        }
        print();
    }

    fn step(&self) -> MutexGuard<'_, Step> {
        self.0.lock().expect("no panic")
    }
}
