//! A thread pool in which a blocked job does not delay the others.
//!
//! The last idle thread starts a spare thread before it takes a job. The pool therefore grows with
//! the number of concurrent jobs, and a burst of short jobs needs few threads. If no spare can be
//! started, the job is declined, because it would otherwise delay later jobs.

use chatroom_entity_protocol::limits::MAX_WINDOW;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// A thread exits after this long without a job, unless it is the only idle one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Pool<Job> {
    run: Box<dyn Fn(Job) + Send + Sync>,
    decline: Box<dyn Fn(Job) + Send + Sync>,
    /// Maximum number of running jobs.
    limit: usize,
    state: Mutex<State<Job>>,
    queued: Condvar,
}

struct State<Job> {
    queue: VecDeque<Job>,
    threads: usize,
    idle: usize,
    /// Whether an idle thread has been woken, and none has looked at the queue since.
    is_waking: bool,
}

impl<Job: Send + 'static> Pool<Job> {
    pub(crate) fn start(
        limit: usize,
        run: impl Fn(Job) + Send + Sync + 'static,
        decline: impl Fn(Job) + Send + Sync + 'static,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State {
            queue: VecDeque::new(),
            threads: 0,
            idle: 0,
            is_waking: false,
        });
        let pool = Arc::new(Self {
            run: Box::new(run),
            decline: Box::new(decline),
            limit,
            state,
            queued: Condvar::new(),
        });
        pool.grow(&mut pool.lock())?;
        Ok(pool)
    }

    /// Queues a job, or declines it if the queue has as many as a server hands out at a time.
    pub(crate) fn submit(&self, job: Job) {
        let mut state = self.lock();
        if state.queue.len() >= MAX_WINDOW {
            drop(state);
            return (self.decline)(job);
        }
        state.queue.push_back(job);
        self.wake(state);
    }

    /// Sees to it that an idle thread looks at the queue. That one wakes another for the next job.
    fn wake(&self, mut state: MutexGuard<'_, State<Job>>) {
        if !state.queue.is_empty() && !state.is_waking {
            state.is_waking = true;
            drop(state);
            self.queued.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<Job>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn grow(self: &Arc<Self>, state: &mut State<Job>) -> io::Result<()> {
        let pool = Arc::clone(self);
        thread::Builder::new()
            .name("handler".to_owned())
            .spawn(move || pool.work())?;
        state.threads += 1;
        state.idle += 1;
        Ok(())
    }

    fn work(self: Arc<Self>) {
        let mut state = self.lock();
        // A wake-up may have come before this thread could wait for it.
        state.is_waking = false;
        loop {
            let mut has_timed_out = false;
            if state.queue.is_empty() {
                let waited = self.queued.wait_timeout(state, IDLE_TIMEOUT);
                let (guard, result) = waited.unwrap_or_else(PoisonError::into_inner);
                state = guard;
                state.is_waking = false;
                has_timed_out = result.timed_out();
            }
            if let Some(job) = state.queue.pop_front() {
                let has_spare =
                    state.idle > 1 || state.threads <= self.limit && self.grow(&mut state).is_ok();
                if !has_spare {
                    drop(state);
                    (self.decline)(job);
                    state = self.lock();
                    state.is_waking = false;
                    continue;
                }
                state.idle -= 1;
                self.wake(state);
                (self.run)(job);
                state = self.lock();
                state.idle += 1;
            } else if has_timed_out && state.idle > 1 {
                state.idle -= 1;
                state.threads -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{RwLock, mpsc};

    #[test]
    fn jobs_beyond_the_limit_are_declined() {
        static GATE: RwLock<()> = RwLock::new(());
        let closed = GATE.write().unwrap();
        let (sender, started) = mpsc::channel();
        let run = move |job| {
            sender.send(job).unwrap();
            drop(GATE.read());
        };
        let (sender, declined) = mpsc::channel();
        let pool = Pool::start(2, run, move |job| sender.send(job).unwrap()).unwrap();
        let next = |jobs: &mpsc::Receiver<u8>| jobs.recv_timeout(Duration::from_secs(120)).unwrap();
        (1..=4).for_each(|job| pool.submit(job));
        assert_eq!(next(&started) + next(&started), 3);
        assert_eq!([next(&declined), next(&declined)], [3, 4]);
        assert_eq!(pool.lock().threads, 3);
        drop(closed);
    }
}
