//! Soak tests of the store and of agents on real servers, for minutes or hours.

pub mod store;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Parses a duration such as 90s, 60m or 8h, of a week at most.
///
/// # Errors
/// If the text is not such a duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = chatroom_host::input::duration(text)?;
    if !(1..=7 * 24 * 3600).contains(&duration.as_secs()) {
        return Err(format!("{text}: expected 1 s to a week"));
    }
    Ok(duration)
}
