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
//! A chat server that runs until its guard is dropped:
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
//! let guard = stopper.stop_on_drop();
//! let run = move || chatroom_runtime_smol::run(server, addresses, NoObserver, &stop);
//! let thread = std::thread::spawn(run);
//!
//! // An early return or a panic would stop the server too.
//! drop(guard);
//! let outcome = thread.join().expect("the server does not panic")?;
//! assert!(matches!(outcome, Outcome::Done));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod alarm;
mod commits;
mod deputy;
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
use deputy::{Deputy, Dismissal};
use reactor::{Load, Reactor, TURN};
use smol::LocalExecutor;
use smol::future;
use std::thread;

/// For how long after the last input the event loop waits in the private poller. Longer than the
/// default interval between heartbeats, so a server normally waits only there.
const LINGER: Duration = Duration::from_millis(1000);
/// How long the deputy, the thread that runs the event loop while a commit hangs, waits for sockets
/// at most before it checks whether it is still needed.
const GLANCE: Duration = Duration::from_millis(5);

/// What the event loop works on.
struct Server<'a, M, O> {
    reactor: Reactor<'a>,
    driver: &'a mut Driver<M, O>,
}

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
    block_on(serve(&mut driver, stop, None))
}

/// Like [`run`], but the calling thread also stores small batches while the disk is quick, which
/// saves two thread switches for each. If one of them hangs, another thread runs the machine
/// meanwhile.
///
/// # Errors
/// As [`run`].
pub fn run_with_deputy<M: Machine + Send, O: Observer<M> + Send>(
    machine: M,
    addresses: Addresses,
    observer: O,
    stop: &Stop,
) -> Result<Outcome, Error> {
    let stores = !machine.volumes().is_empty();
    let mut driver = Driver::new(machine, addresses, observer, ReadMode::Ready)?;
    let deputy = Deputy::new();
    thread::scope(|scope| {
        let _dismissal = Dismissal(&deputy);
        if stores {
            thread::Builder::new()
                .name("deputy".to_owned())
                .spawn_scoped(scope, || deputy.watch(stand_in))
                .map_err(Error::system("start the deputy's thread"))?;
        }
        block_on(serve(&mut driver, stop, Some(&deputy)))
    })
}

/// `smol::block_on` would alternate with async-io's thread in waiting, and each handover costs more
/// than a wake-up by that thread.
fn block_on<T>(task: impl Future<Output = T>) -> T {
    future::block_on(LocalExecutor::new().run(task))
}

/// Takes a turn while the event loop's thread hangs in a commit. Returns whether there may be
/// another one: the end of a run, and its errors, are left to that thread.
fn stand_in<M: Machine, O: Observer<M>>(Server { reactor, driver }: &mut Server<'_, M, O>) -> bool {
    let until = driver.deadline().min(driver.clock().now() + GLANCE);
    let turn = reactor.turn(driver, &mut Events::with_capacity(TURN), Some(until));
    driver.expire();
    reactor.apply_changes(driver);
    turn.is_ok() && driver.outcome().is_none()
}

async fn serve<'a, M: Machine, O: Observer<M>>(
    mut driver: &'a mut Driver<M, O>,
    stop: &'a Stop,
    deputy: Option<&Deputy<Server<'a, M, O>>>,
) -> Result<Outcome, Error> {
    let mut reactor = Reactor::new(driver, stop)?;
    let mut alarm = Alarm::new(driver.clock());
    driver.start_patiently(stop)?;
    let mut commits = driver.take_files().map(Commits::new).transpose()?;
    if let Some(commits) = &commits {
        reactor.add_commits(commits.source())?;
    }
    reactor.apply_changes(driver);
    let mut events = Events::with_capacity(TURN);
    // Until when the next turn may wait, and since when no socket was ready.
    let mut until = None;
    let mut quiet_since = driver.clock().now();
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
        if let Some(commits) = &mut commits
            && let Some(commit) = commits.next(driver)
        {
            match deputy.filter(|_| load != Load::Busy && commits.is_quick(&commit)) {
                None => commits.begin(commit),
                Some(deputy) => {
                    let done;
                    (Server { reactor, driver }, done) =
                        deputy.during(Server { reactor, driver }, || commit.run());
                    commits.finish(done, driver)?;
                    reactor.apply_changes(driver);
                    // What follows from it goes to the storage thread, so that sockets get their turn.
                    if let Some(commit) = commits.next(driver) {
                        commits.begin(commit);
                    }
                }
            }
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
