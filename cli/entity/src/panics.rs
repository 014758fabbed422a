//! Catches the application's panics, so that each is reported once and with its key.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

thread_local! {
    static CATCHING: Cell<bool> = const { Cell::new(false) };
    static ORIGIN: Cell<Option<(String, Backtrace)>> = const { Cell::new(None) };
}

pub(crate) struct Panic {
    pub(crate) message: String,
    /// ` at FILE:LINE:COLUMN`, or empty if the application has replaced the panic hook.
    pub(crate) location: String,
    pub(crate) backtrace: Backtrace,
}

/// Makes panics inside [`catch`] silent. Other panics still reach the previous hook.
pub(crate) fn install_hook() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // With `panic = "abort"`, the hook is the only chance to print anything.
        if CATCHING.get() && cfg!(panic = "unwind") {
            let location = info.location().map(|location| format!(" at {location}"));
            ORIGIN.set(Some((
                location.unwrap_or_default(),
                Backtrace::force_capture(),
            )));
        } else {
            previous(info);
        }
    }));
}

pub(crate) fn catch<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = CATCHING.replace(true);
    // A handler works on its own copy of the state, which is discarded after a panic.
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    CATCHING.set(outer);
    let origin = ORIGIN.take();
    result.map_err(|payload| {
        let message = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
            .unwrap_or("no message")
            .to_owned();
        let (location, backtrace) = origin.unwrap_or((String::new(), Backtrace::disabled()));
        Panic {
            message,
            location,
            backtrace,
        }
    })
}

/// Like [`catch`], for code that is stopped by unwinding on purpose, which must not poison the
/// locks that it holds. A lock is not poisoned if its thread was already unwinding when it took it.
pub(crate) fn catch_unpoisoned<T>(run: impl FnOnce() -> T) -> Option<T> {
    struct OnDrop<F: FnMut()>(F);

    impl<F: FnMut()> Drop for OnDrop<F> {
        fn drop(&mut self) {
            self.0();
        }
    }

    if cfg!(panic = "abort") {
        return Some(run());
    }
    let mut run = Some(run);
    let mut result = None;
    let _ = catch(|| {
        let _unwinding = OnDrop(|| result = run.take().and_then(|run| catch(run).ok()));
        panic::resume_unwind(Box::new(()));
    });
    result
}

/// Like [`catch`], for code whose panic counts as its error.
pub(crate) fn as_error<T>(run: impl FnOnce() -> crate::Result<T>) -> crate::Result<T> {
    catch(run).unwrap_or_else(|panic| {
        let reason = format!("panic{}: {}", panic.location, panic.message);
        Err(crate::Error::failed(reason))
    })
}
