//! A poller that a task can wait for, on systems where it has no descriptor: async-io watches every
//! source. Each wait examines all of them, as in the driver's poller for these systems.

use crate::alarm::check_descriptors;
use async_io::Async;
use chatroom_driver::{Error, Events, Interest, PollMode, Poller, Source, Stop, Timer};
use smol::future;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// The driver's poller, and its sources again, watched by async-io.
pub(crate) struct Sockets {
    poller: Poller,
    watched: RefCell<BTreeMap<u64, Watched>>,
}

struct Watched {
    source: Async<Arc<dyn Source>>,
    interest: Interest,
}

impl Watched {
    /// Returns whether the source is ready or cannot be waited for. If not, the task is woken when
    /// it is.
    fn is_ready(&self, cx: &mut Context<'_>) -> bool {
        self.interest.read && self.source.poll_readable(cx).is_ready()
            || self.interest.write && self.source.poll_writable(cx).is_ready()
    }
}

impl Sockets {
    pub(crate) fn new(stop: &Stop) -> Result<Self, Error> {
        let poller = Poller::new().map_err(Error::system("create a poller"))?;
        check_descriptors(stop)?;
        Ok(Self {
            poller,
            watched: RefCell::default(),
        })
    }

    /// Like [`Poller::add`].
    pub(crate) fn add<S: Source>(
        &self,
        source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        self.poller.add(source, key, interest, mode)?;
        // Sockets of this runtime never block.
        let source = Async::new_nonblocking(Arc::clone(source) as Arc<dyn Source>);
        let source = source.inspect_err(|_| self.poller.forget(key))?;
        self.watched
            .borrow_mut()
            .insert(key, Watched { source, interest });
        Ok(())
    }

    /// Like [`Poller::modify`].
    pub(crate) fn modify<S: Source>(
        &self,
        source: &Arc<S>,
        key: u64,
        interest: Interest,
        mode: PollMode,
    ) -> io::Result<()> {
        self.poller.modify(source, key, interest, mode)?;
        if let Some(watched) = self.watched.borrow_mut().get_mut(&key) {
            watched.interest = interest;
        }
        Ok(())
    }

    /// Like [`Poller::delete`].
    pub(crate) fn delete<S: Source>(&self, source: &Arc<S>, key: u64) -> io::Result<()> {
        self.watched.borrow_mut().remove(&key);
        self.poller.delete(source, key)
    }

    /// Like [`Poller::timer`]. The timer ends a [`wait`](Self::wait), but does not wake a task that
    /// awaits `ready`.
    pub(crate) fn timer(&self, key: u64) -> io::Result<Timer> {
        self.poller.timer(key)
    }

    /// Like [`Poller::wait`].
    pub(crate) fn wait(&self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        self.poller.wait(events, timeout)
    }

    /// Waits until any source is ready.
    pub(crate) fn ready(&self) -> impl Future<Output = io::Result<()>> {
        future::poll_fn(|cx| {
            let watched = self.watched.borrow();
            if watched.values().any(|watched| watched.is_ready(cx)) {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
    }
}
