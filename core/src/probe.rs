//! Finds out whether a protocol overrides a method, by calling it and watching for the default
//! body.
//!
//! Methods such as `next_timeout` have no argument through which the default could report, so it
//! reports through a static. A probe watches the address of one argument that only it owns. Calls
//! on other instances therefore neither disturb it nor behave differently.

use core::any::type_name;
use core::ptr;
use core::sync::atomic::{AtomicUsize, Ordering};

/// The address that the current probe watches, or 0. Also the lock for `REPORTER`.
static WATCHED: AtomicUsize = AtomicUsize::new(0);
/// The [`fingerprint`] of the type whose default body received that address, or 0.
static REPORTER: AtomicUsize = AtomicUsize::new(0);

/// How a protocol implements a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    Default,
    /// An override that calls the default body of another protocol, as a wrapper does.
    Forwarded,
    Overridden,
}

pub(crate) fn address<T: ?Sized>(argument: &T) -> usize {
    ptr::from_ref(argument).addr()
}

/// Reports that a default body of `P` has received the argument at this [`address`].
#[inline]
pub(crate) fn default_body<P>(argument: usize) {
    if WATCHED.load(Ordering::Relaxed) == argument {
        REPORTER.store(fingerprint(type_name::<P>()), Ordering::Relaxed);
    }
}

/// Runs `call`, which must pass the argument at `address` to one method of `P`. A panic, which
/// `catch` discards, comes from an override, because no default body panics.
pub(crate) fn watch<P>(
    address: usize,
    catch: &dyn Fn(&mut dyn FnMut()),
    call: &mut dyn FnMut(),
) -> Body {
    let _lock = Lock::acquire(address);
    REPORTER.store(0, Ordering::Relaxed);
    catch(call);
    match REPORTER.load(Ordering::Relaxed) {
        0 => Body::Overridden,
        reporter if reporter == fingerprint(type_name::<P>()) => Body::Default,
        _ => Body::Forwarded,
    }
}

/// Returns a non-zero hash of a type's name. A `TypeId` would require `'static` protocols.
#[cold]
fn fingerprint(name: &str) -> usize {
    let mix = |hash: usize, byte| hash.wrapping_mul(31).wrapping_add(usize::from(byte));
    name.bytes().fold(0, mix).max(1)
}

/// A spin lock, which is held for one call of a method.
struct Lock;

impl Lock {
    fn acquire(address: usize) -> Self {
        while WATCHED
            .compare_exchange_weak(0, address, Ordering::Acquire, Ordering::Relaxed)
            .is_err()
        {
            core::hint::spin_loop();
        }
        Self
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        WATCHED.store(0, Ordering::Release);
    }
}
