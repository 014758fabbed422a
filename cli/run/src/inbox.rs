//! Wakes the supervisor's thread for signals, and for the results of blocking work on other threads.

use chatroom_host::failure::Failure;
use chatroom_host::process::LIMITS;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level::pipe};
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::thread;

/// Holds at most one event for each thread that was spawned, and the gateway's open questions.
#[derive(Debug)]
pub(crate) struct Inbox<E> {
    /// Becomes readable after an event or a signal, including SIGCHLD.
    pub(crate) wakeups: UnixStream,
    waker: Arc<UnixStream>,
    sender: mpsc::Sender<E>,
    events: mpsc::Receiver<E>,
    /// Whether an event has caused a wakeup that will also deliver the next ones.
    is_woken: Arc<AtomicBool>,
    child_exit: Arc<AtomicBool>,
    stop: Arc<AtomicBool>,
    hangup: Arc<AtomicBool>,
    had_terminal: bool,
}

impl<E: Send + 'static> Inbox<E> {
    pub(crate) fn new() -> io::Result<Self> {
        let (waker, wakeups) = UnixStream::pair()?;
        wakeups.set_nonblocking(true)?;
        waker.set_nonblocking(true)?;
        let stop = Arc::default();
        let hangup = Arc::default();
        let child_exit = Arc::default();
        flag::register(SIGCHLD, Arc::clone(&child_exit))?;
        flag::register(SIGHUP, Arc::clone(&hangup))?;
        // A second Ctrl-C ends the process at once.
        flag::register_conditional_default(SIGINT, Arc::clone(&stop))?;
        for signal in [SIGINT, SIGTERM] {
            flag::register(signal, Arc::clone(&stop))?;
        }
        for signal in [SIGINT, SIGTERM, SIGHUP, SIGCHLD] {
            pipe::register(signal, waker.try_clone()?)?;
        }
        let (sender, events) = mpsc::channel();
        let waker = Arc::new(waker);
        let had_terminal = io::stderr().is_terminal();
        Ok(Self {
            wakeups,
            waker,
            sender,
            events,
            is_woken: Arc::default(),
            child_exit,
            stop,
            hangup,
            had_terminal,
        })
    }

    /// Returns a function with which any thread delivers an event.
    pub(crate) fn poster(&self) -> impl Fn(E) + Send + Sync + use<E> {
        let sender = self.sender.clone();
        let waker = Arc::clone(&self.waker);
        let is_woken = Arc::clone(&self.is_woken);
        move |event| {
            // These fail only if the supervisor is exiting, or already has wakeups to read.
            let _ = sender.send(event);
            if !is_woken.swap(true, SeqCst) {
                let _ = (&*waker).write(&[0]);
            }
        }
    }

    /// Runs `work` on a new thread, and delivers its result.
    pub(crate) fn spawn(&self, work: impl FnOnce() -> E + Send + 'static) -> Result<(), Failure> {
        let post = self.poster();
        let thread = thread::Builder::new().spawn(move || post(work()));
        let failed = |error| Failure::denied(format!("cannot start a thread: {error}"), LIMITS);
        thread.map(drop).map_err(failed)
    }

    pub(crate) fn take_events(&mut self) -> Vec<E> {
        // Bytes that remain only cause another wakeup.
        let _ = self.wakeups.read(&mut [0; 256]);
        if !self.is_woken.swap(false, SeqCst) {
            return Vec::new();
        }
        self.events.try_iter().collect()
    }

    /// Returns whether SIGCHLD has arrived.
    pub(crate) fn take_child_exit(&self) -> bool {
        self.child_exit.swap(false, SeqCst)
    }

    /// Returns whether SIGHUP has asked for a reload. That of a closing terminal asks to stop.
    pub(crate) fn take_reload(&self) -> bool {
        let has_arrived = self.hangup.swap(false, SeqCst);
        if has_arrived && self.had_terminal && !io::stderr().is_terminal() {
            self.stop.store(true, SeqCst);
        }
        has_arrived && !self.should_stop()
    }

    pub(crate) fn should_stop(&self) -> bool {
        self.stop.load(SeqCst)
    }
}
