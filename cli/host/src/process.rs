//! A server as a process: its panics, signals and exit statuses.

use crate::failure::Failure;
use crate::signals;
use chatroom_driver::{Error, Stop};
use std::cell::Cell;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::time::{SystemTime, UNIX_EPOCH};

/// The exit status of a server that crashed, for example because a client told it to.
pub(crate) const CRASHED: u8 = 3;
/// The exit status after a shutdown that timed out before everything was sent.
pub(crate) const UNFINISHED: u8 = 4;
/// The hint for an error in which the operating system denied a thread or a file descriptor.
pub const LIMITS: &str = "check the limits on processes and descriptors (ulimit -a)";

/// Makes a panic in any thread abort the process: peers should detect a dead server instead of
/// keeping one that lacks a thread. Only a panic in a guarded call is caught.
pub fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        if !IS_GUARDED.get() {
            std::process::abort();
        }
    }));
}

thread_local! {
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `call` and catches its panic, which then does not abort the process. Returns whether `call`
/// returned normally.
pub fn guard(call: &mut dyn FnMut()) -> bool {
    let was_guarded = IS_GUARDED.replace(true);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(call));
    IS_GUARDED.set(was_guarded);
    result.is_ok()
}

/// Returns a [`Stop`] that SIGINT, SIGTERM and SIGHUP trigger. On Linux, an ignored SIGHUP, as
/// under `nohup`, stays ignored.
///
/// # Errors
/// If the system denies the sockets or the signal handlers.
pub fn stop() -> Result<Stop, Failure> {
    signals::stop()
        .map_err(|error| Failure::denied(format!("cannot catch signals: {error}"), LIMITS))
}

/// Returns a [`Stop`] that SIGINT and SIGTERM trigger, and a socket that receives one byte per
/// SIGHUP.
///
/// # Errors
/// If the system denies the sockets or the signal handlers.
pub(crate) fn stop_and_hangups() -> Result<(Stop, UnixStream), Failure> {
    signals::stop_and_hangups()
        .map_err(|error| Failure::denied(format!("cannot catch signals: {error}"), LIMITS))
}

/// Converts an error of the driver into a message for the user.
#[must_use]
pub fn failure(error: &Error) -> Failure {
    match error {
        Error::Bind { cause, .. } if cause.kind() == ErrorKind::AddrInUse => Failure::denied(
            error,
            "stop the process that listens there, or give another port or address",
        ),
        Error::Bind { .. } => Failure::denied(
            error,
            "check that this machine has that address, and the limit on descriptors (ulimit -n)",
        ),
        Error::NoDirectory => Failure::usage(error, "give a directory with --state"),
        Error::Locked { .. } => {
            Failure::denied(error, "stop that server, or use another directory")
        }
        _ if error.is_of_contents() => Failure::refused(
            error,
            "every start will fail until the options or the files are corrected; move files away \
             instead of deleting them",
        ),
        Error::Storage { .. } => Failure::denied(
            error,
            "check the directory (--state) and its disk: the server does not run without it, because records could be lost",
        ),
        Error::System { .. } | _ => Failure::denied(error, LIMITS),
    }
}

/// Returns a number that distinguishes this start of a server from all its other starts: the time
/// in nanoseconds since 1970. Never 0.
#[must_use]
pub fn incarnation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let nanoseconds = since.map_or(0, |since| since.as_nanos());
    u64::try_from(nanoseconds).unwrap_or(u64::MAX).max(1)
}

/// Rejects an address that other machines can reach, unless the user consents.
///
/// # Errors
/// `address` is not a loopback address and `consents` is false. The error carries `hint`.
pub fn check_exposure(address: IpAddr, consents: bool, hint: &str) -> Result<(), Failure> {
    if address.to_canonical().is_loopback() || consents {
        return Ok(());
    }
    Err(Failure::usage(
        format!("{address} can be reached from other machines"),
        hint,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_addresses_need_no_consent() {
        for (address, is_own) in [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("0.0.0.0", false),
            ("::", false),
            ("::ffff:192.0.2.1", false),
            ("192.0.2.1", false),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(check_exposure(address, false, "").is_ok(), is_own);
            assert!(check_exposure(address, true, "").is_ok());
        }
    }
}
