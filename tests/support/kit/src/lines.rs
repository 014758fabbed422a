//! What a process prints or a server reports, collected in the background.

use crate::{until, wait_for};
use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// The lines that have arrived from a stream.
#[derive(Debug)]
pub struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    /// Reads `stream` in a background thread, until it ends, fails, or has a line that is not
    /// UTF-8.
    pub fn new(stream: impl Read + Send + 'static) -> Self {
        let lines = Arc::default();
        let shared = Self(Arc::clone(&lines));
        thread::spawn(move || {
            for line in BufReader::new(stream).lines().map_while(Result::ok) {
                shared.all().push(line);
            }
        });
        Self(lines)
    }

    /// Returns the lines so far. No more arrive while they are borrowed.
    pub fn all(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(|error| error.into_inner())
    }

    /// Returns the lines so far that contain all of `parts`.
    #[must_use]
    pub fn with(&self, parts: &[&str]) -> Vec<String> {
        let has_all = |line: &&String| parts.iter().all(|part| line.contains(part));
        self.all().iter().filter(has_all).cloned().collect()
    }

    /// Waits until a line contains all of `parts`.
    #[track_caller]
    pub fn wait_for(&self, parts: &[&str]) {
        wait_for(|| self, |lines| !lines.with(parts).is_empty());
    }

    /// Waits for a line that `is_last`, and removes and returns the lines up to and including it.
    #[track_caller]
    pub fn take_until(&self, is_last: impl Fn(&str) -> bool) -> Vec<String> {
        let find = || self.all().iter().position(|line| is_last(line));
        let (last, _) = wait_for(|| (find(), self), |(last, _)| last.is_some());
        self.all().drain(..=last.expect("it is there")).collect()
    }

    /// Waits for the end of the stream, and returns all lines.
    #[must_use]
    pub fn finish(&self) -> Vec<String> {
        until("the stream ends", || Arc::strong_count(&self.0) == 1);
        self.all().clone()
    }
}
