//! The watchers of the store, which report each value that they see written.

use super::PROGRESS;
use super::client::{Kind, Shared};
use super::python::Python;
use crate::lock;
use chatroom_client::{Change, Error, ErrorCode, Store};
use std::io;
use std::sync::atomic::Ordering;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Instant;

/// The sentinel value that is written last, and tells the watchers to stop.
const END: &str = "end";

fn client_with_long_timeout(shared: &Shared<'_>) -> io::Result<Store> {
    Ok(Store::new(shared.config(0)?.timeout(PROGRESS)))
}

/// Starts watchers, which see everything that is written after this returns.
pub(super) fn start<'a>(
    scope: &'a Scope<'a, '_>,
    shared: &'a Shared<'_>,
    kinds: &'a [Kind<'_>],
) -> Vec<ScopedJoinHandle<'a, io::Result<()>>> {
    let watchers = kinds.iter().enumerate().map(|(number, kind)| {
        let after = client_with_long_timeout(shared)
            .and_then(|mut store| store.revision().map_err(io::Error::other));
        scope.spawn(move || run(shared, *kind, number, after?))
    });
    watchers.collect()
}

/// Lets the watchers end once they have seen everything.
pub(super) fn stop(shared: &Shared<'_>) -> io::Result<()> {
    client_with_long_timeout(shared)?
        .put("k", END)
        .map_err(io::Error::other)
}

/// Formats the result of a poll as client.py does.
fn text(polled: Result<Vec<Change>, Error>) -> String {
    let value = |change: Change| Some(format!(" {}", change.value?.escape_ascii()));
    match polled {
        Ok(changes) => format!(
            "values{}",
            changes.into_iter().filter_map(value).collect::<String>()
        ),
        Err(error) => format!("error {} {}", error.code.name(), error.message),
    }
}

fn run(shared: &Shared<'_>, kind: Kind<'_>, number: usize, after: u64) -> io::Result<()> {
    let mut poll: Box<dyn FnMut() -> io::Result<String>> = match kind {
        Kind::Python(program, mode) => {
            let mut python = Python::start(program, mode, &shared.servers(number))?;
            Box::new(move || Ok(python.call(&format!("watch k {after}"))?.0))
        }
        Kind::Rust | Kind::RustPinned | Kind::Lines => {
            let mut watch = Store::new(shared.config(number)?).watch("k", after);
            Box::new(move || Ok(text(watch.poll())))
        }
    };
    let mut ended = None;
    while ended.is_none_or(|at: Instant| at.elapsed() < 2 * PROGRESS) {
        let answer = poll()?;
        let mut words = answer.split(' ');
        if words.next() == Some("values") {
            let mut history = lock(&shared.history);
            for value in words {
                if value == END {
                    return Ok(());
                }
                history.writes.see(number, value);
            }
        } else if words.next() != Some(ErrorCode::Unavailable.name()) {
            return Err(io::Error::other(format!("the watcher {kind:?}: {answer}")));
        }
        ended = ended.or(shared.ends.load(Ordering::Acquire).then(Instant::now));
    }
    let text = format!("the watcher {kind:?} does not see the last write");
    Err(io::Error::other(text))
}
