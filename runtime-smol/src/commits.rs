//! Makes the machine's records durable on a separate thread, because the event loop must send
//! heartbeats while a disk is slow.

use chatroom_driver::{Driver, Error, Files, Observer};
use chatroom_machine::Machine;
use chatroom_storage::Batch;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;

/// A batch of records, with the files to which it is written.
struct Commit {
    files: Files,
    batch: Batch,
}

/// Runs at most one commit at a time. Records that are stored in the meantime wait for the next
/// one.
///
/// `smol::unblock` would start its threads when they are needed, and try again without a pause if
/// the system refuses.
pub(crate) struct Commits {
    /// `None` during a commit.
    files: Option<Files>,
    /// The channels to and from the storage thread, which exits when they are dropped.
    begin: Sender<Commit>,
    done: Receiver<Result<Commit, Error>>,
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
            for mut commit in commits {
                let wake = Wake(Arc::clone(&wakes));
                let result = commit.files.commit(&commit.batch);
                // Nobody receives this if the run was given up.
                let _ = sender.send(result.map(|()| commit));
                drop(wake);
            }
        };
        thread::Builder::new()
            .name("storage".to_owned())
            .spawn(run)
            .map_err(Error::system("start the storage thread"))?;
        Ok(Self {
            files: Some(files),
            begin,
            done,
            ended: Arc::new(ended),
        })
    }

    /// Returns the socket that becomes readable when a commit has ended, until it is read.
    pub(crate) const fn source(&self) -> &Arc<UnixStream> {
        &self.ended
    }

    /// Starts a commit on the storage thread, if there is something to store and none is in progress.
    pub(crate) fn begin<M: Machine, O: Observer<M>>(&mut self, driver: &mut Driver<M, O>) {
        if self.files.is_some()
            && let Some(batch) = driver.take_batch()
            && let Some(files) = self.files.take()
        {
            // If the thread has panicked, `report` does too.
            let _ = self.begin.send(Commit { files, batch });
        }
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
            Ok(done) => {
                let Commit { files, batch } = done?;
                self.files = Some(files);
                driver.stored(batch);
                Ok(())
            }
            Err(TryRecvError::Empty) => Ok(()),
            Err(TryRecvError::Disconnected) => panic!("a commit panicked"),
        }
    }

    /// Waits for the commit in progress at the end of a run, whatever its result, so that it is
    /// over before another server uses the files.
    pub(crate) fn end(self) {
        if self.files.is_none() {
            drop(self.done.recv());
        }
    }
}
