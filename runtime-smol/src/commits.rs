//! Makes the machine's records durable: on a thread of its own, unless the commit is expected to be
//! quick and a deputy thread can take over the event loop. The event loop must send heartbeats
//! while a disk is slow.

use chatroom_driver::{Driver, Error, Files, Observer};
use chatroom_machine::Machine;
use chatroom_storage::Batch;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

/// A commit is expected to be quick if the last one took at most this long, and its batch is small.
const QUICK: Duration = Duration::from_micros(500);

fn is_quick(last: Duration) -> bool {
    last <= QUICK
}

/// A batch, with the files to which it goes.
pub(crate) struct Commit(Files, Batch);

/// A commit that has ended, its result, and how long it took.
pub(crate) struct Done(Commit, Result<(), Error>, Duration);

impl Commit {
    /// Blocks until the batch is durable.
    pub(crate) fn run(mut self) -> Done {
        let begin = Instant::now();
        let result = self.0.commit(&self.1);
        Done(self, result, begin.elapsed())
    }
}

/// Runs at most one commit at a time. Records that are stored in the meantime wait for the next
/// one.
///
/// `smol::unblock` would start its threads when they are needed, and try again without a pause if
/// the system refuses.
pub(crate) struct Commits {
    /// `None` during a commit.
    files: Option<Files>,
    /// How long the last commit took.
    took: Duration,
    /// The channels to and from the storage thread, which exits once they are dropped.
    begin: Sender<Commit>,
    done: Receiver<Done>,
    /// Becomes readable when a commit has ended. The poller waits for it like for any socket.
    ended: Arc<UnixStream>,
}

/// Wakes the poller when it is dropped, even after a panic.
struct Wake(Arc<UnixStream>);

impl Drop for Wake {
    fn drop(&mut self) {
        // If the buffer is full, the socket is readable already. If the other end is closed, nobody
        // waits.
        let _ = (&*self.0).write(&[1]);
    }
}

impl Commits {
    pub(crate) fn new(files: Files) -> Result<Self, Error> {
        let pair = UnixStream::pair().and_then(|(ended, wakes)| {
            ended.set_nonblocking(true)?;
            wakes.set_nonblocking(true)?;
            Ok((ended, wakes))
        });
        let (ended, wakes) = pair.map_err(Error::system("create a socket pair"))?;
        let (begin, commits) = channel::<Commit>();
        let (sender, done) = channel();
        let wakes = Arc::new(wakes);
        let run = move || {
            for commit in commits {
                let wake = Wake(Arc::clone(&wakes));
                // Nobody receives this if the run was given up.
                let _ = sender.send(commit.run());
                drop(wake);
            }
        };
        thread::Builder::new()
            .name("storage".to_owned())
            .spawn(run)
            .map_err(Error::system("start the storage thread"))?;
        Ok(Self {
            files: Some(files),
            took: Duration::ZERO,
            begin,
            done,
            ended: Arc::new(ended),
        })
    }

    /// Returns the socket that becomes readable when a commit has ended, until it is read.
    pub(crate) const fn source(&self) -> &Arc<UnixStream> {
        &self.ended
    }

    /// Returns the next commit, if there is something to store and none is in progress.
    pub(crate) fn next<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
    ) -> Option<Commit> {
        self.files.as_ref()?;
        let batch = driver.take_batch()?;
        Some(Commit(self.files.take()?, batch))
    }

    pub(crate) fn is_quick(&self, Commit(_, batch): &Commit) -> bool {
        is_quick(self.took) && batch.is_small()
    }

    /// Starts a commit on the thread.
    pub(crate) fn begin(&self, commit: Commit) {
        // If the thread has panicked, `report` does too.
        let _ = self.begin.send(commit);
    }

    /// Reports a commit to the machine if one has ended on the thread.
    ///
    /// # Panics
    /// If it panicked.
    pub(crate) fn report<M: Machine, O: Observer<M>>(
        &mut self,
        driver: &mut Driver<M, O>,
    ) -> Result<(), Error> {
        match self.done.try_recv() {
            Ok(done) => self.finish(done, driver),
            Err(TryRecvError::Empty) => Ok(()),
            Err(TryRecvError::Disconnected) => panic!("a commit panicked"),
        }
    }

    /// Reports a commit to the machine.
    pub(crate) fn finish<M: Machine, O: Observer<M>>(
        &mut self,
        Done(Commit(files, batch), result, took): Done,
        driver: &mut Driver<M, O>,
    ) -> Result<(), Error> {
        result?;
        self.files = Some(files);
        self.took = took;
        driver.stored(batch);
        Ok(())
    }

    /// Waits for the commit in progress at the end of a run, whatever its result, so that it is
    /// over before another server uses the files.
    pub(crate) fn end(self) {
        if self.files.is_none() {
            drop(self.done.recv());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_quick_up_to_the_bound() {
        let step = Duration::from_micros(1);
        assert!(is_quick(QUICK - step) && is_quick(QUICK) && !is_quick(QUICK + step));
    }
}
