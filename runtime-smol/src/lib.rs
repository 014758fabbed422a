//! Runs a [`Machine`] on smol and async-io, with one thread for all its sockets.
//!
//! A private poller (`reactor`) waits for the sockets, on Linux with an epoll instance, and
//! async-io waits only for that poller: one registration and one task, however many connections
//! there are. A task and a registration for each connection would cost two thread switches per
//! message. On other systems the poller has no descriptor, and async-io watches every socket for
//! the single task.
//!
//! Each turn reads a limited amount from the sockets that are ready, then checks whether the
//! machine's timeout is due, then waits for the next socket or the timer: in the private poller for
//! up to a second, and then through async-io. The former costs one thread switch and two system
//! calls, the latter two and ten. Nothing else runs on the thread.
//!
//! All rules about sockets and the order of calls are in `chatroom-driver`.
//!
//! A chat server that runs until it is asked to stop:
//!
//! ```
//! use chatroom_chat::{ChatServer, Config};
//! use chatroom_driver::{Addresses, NoObserver, Outcome, Stop};
//!
//! let server = ChatServer::new(Config::new(0, 1))?;
//! // The system chooses the ports for other servers and for clients.
//! let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
//! let addresses = Addresses {
//!     listeners: vec![any, any],
//!     remotes: [any.into()].into_iter().collect(),
//!     state: None,
//! };
//! let (stopper, stop) = Stop::new()?;
//! stopper.request();
//! let outcome = chatroom_runtime_smol::run(server, addresses, NoObserver, &stop)?;
//! assert!(matches!(outcome, Outcome::Done));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod alarm;
mod commits;
mod reactor;
// A task waits for the driver's poller in one of two ways; the second is for systems whose poller
// has no descriptor.
#[cfg_attr(
    all(
        any(target_os = "linux", target_os = "android"),
        not(feature = "portable")
    ),
    path = "sockets/linux.rs"
)]
#[cfg_attr(
    not(all(
        any(target_os = "linux", target_os = "android"),
        not(feature = "portable")
    )),
    path = "sockets/unix.rs"
)]
mod sockets;

use alarm::Alarm;
use chatroom_driver::{Addresses, Driver, Error, Events, Observer, Outcome, ReadMode, Stop};
use chatroom_machine::{Duration, Machine};
use commits::Commits;
use reactor::{Load, Reactor, TURN};
use smol::LocalExecutor;
use smol::future;

/// How long after the last input turns wait in the private poller. Longer than the default interval between
/// heartbeats, so a server normally waits only there.
const LINGER: Duration = Duration::from_millis(1000);

/// Runs `machine` until it halts. Blocks the calling thread, which does all the work except
/// storing; async-io adds a thread, which waits when the machine is idle for long.
///
/// # Errors
/// If a listener cannot be opened, the system denies a resource that a runtime requires, or the
/// machine's files cannot be used or written to. Nothing that happens on a connection is an error.
pub fn run<M: Machine, O: Observer<M>>(
    machine: M,
    addresses: Addresses,
    observer: O,
    stop: &Stop,
) -> Result<Outcome, Error> {
    let mut driver = Driver::new(machine, addresses, observer, ReadMode::Ready)?;
    block_on(serve(&mut driver, stop))
}

/// Another name for [`run`], which released programs use.
///
/// # Errors
/// As [`run`].
pub fn run_with_deputy<M: Machine + Send, O: Observer<M> + Send>(
    machine: M,
    addresses: Addresses,
    observer: O,
    stop: &Stop,
) -> Result<Outcome, Error> {
    run(machine, addresses, observer, stop)
}

/// `smol::block_on` would alternate with async-io's thread in waiting, and each handover costs more than
/// a wake-up by that thread.
fn block_on<T>(task: impl Future<Output = T>) -> T {
    future::block_on(LocalExecutor::new().run(task))
}

async fn serve<M: Machine, O: Observer<M>>(
    driver: &mut Driver<M, O>,
    stop: &Stop,
) -> Result<Outcome, Error> {
    let mut reactor = Reactor::new(driver, stop)?;
    let mut alarm = Alarm::new(driver.clock());
    driver.start()?;
    let mut commits = driver.take_files().map(Commits::new).transpose()?;
    if let Some(commits) = &commits {
        reactor.add_commits(commits.source())?;
    }
    reactor.apply_changes(driver);
    let mut events = Events::with_capacity(TURN);
    // Until when the next turn may wait, and since when no socket was ready.
    let (mut until, mut quiet_since) = (None, driver.clock().now());
    loop {
        let load = reactor.turn(driver, &mut events, until)?;
        if let Some(commits) = &mut commits {
            commits.report(driver)?;
        }
        driver.expire();
        reactor.apply_changes(driver);
        if driver.outcome().is_some() {
            // New connections are refused from now on, instead of left waiting.
            drop(reactor);
            if let Some(commits) = commits {
                commits.end();
            }
            let outcome = driver.finish();
            return driver.check_refusal().map(|()| outcome);
        }
        if let Some(commits) = &mut commits {
            commits.begin(driver);
        }
        let now = driver.clock().now();
        if load != Load::Idle {
            quiet_since = now;
        }
        until = None;
        if load == Load::Busy {
            future::yield_now().await;
        } else if now < quiet_since + LINGER {
            until = Some(driver.deadline().min(quiet_since + LINGER));
        } else {
            alarm.set(driver.deadline());
            reactor.wait(&mut alarm).await?;
        }
    }
}
