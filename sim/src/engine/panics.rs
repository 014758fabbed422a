//! Catches the panics of a run, with their source locations. They are reported as violations
//! instead of being printed, since a shrinker repeats each of them many times.

use std::any::Any;
use std::backtrace::Backtrace;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Once;
use std::thread;

thread_local! {
    /// Whether this thread is inside [`catch`].
    static CATCHING: Cell<bool> = const { Cell::new(false) };
    /// The last panic inside [`catch`], until it is clear who catches it.
    static HELD: Cell<Option<Panic>> = const { Cell::new(None) };
}

/// A panic that has not been printed.
pub(crate) struct Panic {
    pub(crate) message: String,
    /// `, at FILE:LINE:COLUMN`, or empty if the program has replaced the panic hook.
    pub(crate) place: String,
    /// Captured only if `RUST_BACKTRACE` asks for it.
    pub(crate) backtrace: Backtrace,
}

/// Calls `run` and catches its panic. Other panics are printed: those of other threads, and those
/// that `run` catches itself.
pub(crate) fn catch<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    static HOOK: Once = Once::new();
    // With `panic = "abort"` the hook is the only chance to print anything, and a thread that is
    // panicking cannot set one.
    if cfg!(panic = "unwind") && !thread::panicking() {
        HOOK.call_once(install_hook);
    }
    let outer = CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    CATCHING.set(outer);
    match result {
        Ok(value) => {
            print_held();
            Ok(value)
        }
        Err(payload) => {
            let message = message(&*payload);
            match HELD.take() {
                Some(held) if held.message == message => Err(held),
                other => {
                    HELD.set(other);
                    print_held();
                    Err(Panic {
                        message,
                        place: String::new(),
                        backtrace: Backtrace::disabled(),
                    })
                }
            }
        }
    }
}

fn install_hook() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if CATCHING.get() {
            // An earlier panic was caught by someone else, or this one will abort the process.
            print_held();
            HELD.set(Some(Panic::of(info)));
        } else {
            previous(info);
        }
    }));
}

fn print_held() {
    if let Some(panic) = HELD.take() {
        eprintln!("panicked: {}{}", panic.message, panic.place);
    }
}

impl Panic {
    fn of(info: &PanicHookInfo<'_>) -> Self {
        let place = info.location().map(|place| format!(", at {place}"));
        Self {
            message: message(info.payload()),
            place: place.unwrap_or_default(),
            backtrace: Backtrace::capture(),
        }
    }
}

fn message(payload: &(dyn Any + Send)) -> String {
    if let Some(text) = payload.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = payload.downcast_ref::<String>() {
        text.clone()
    } else {
        "a panic without a message".to_owned()
    }
}
