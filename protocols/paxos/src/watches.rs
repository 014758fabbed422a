//! Moves clients' watches (long polls for changes to keys) between the queue of reads and the
//! *watch index*, in which they wait until a change concerns them. That index is unrelated to the
//! read index of linearizable reads.
//!
//! Only a watch that is its client's sole open request enters the index. One with requests behind
//! it stays in the queue, where it is polled for a second at most.

use crate::reads::{Query, Read};
use crate::rules::Rules;
use crate::{Cx, Paxos};
use alloc::format;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Instant};
use chatroom_store::replica::StateMachine;
use chatroom_store::replica::watches::Watch;

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns whether this server can expect to learn of new changes.
    fn follows_changes(&self) -> bool {
        self.route_to_leader().is_some() && self.audit.is_trusted()
    }

    /// Puts a read into the index if it is a watch that should wait there. Otherwise returns it.
    pub(crate) fn park_watch(&mut self, now: Instant, mut read: Read) -> Option<Read> {
        if read.watch.is_none() || !self.follows_changes() {
            return Some(read);
        }
        self.wake_watches();
        if let Some(deadline) = self
            .reads
            .deadline_if_alone(&read)
            .filter(|deadline| now < *deadline)
            && let Some(log) = self.state.machine.change_log()
            && let Some(watch) = read.watch.take_if(|watch| log.is_quiet(watch))
        {
            self.reads
                .watches
                .insert(log, read.client, watch, deadline, read);
            return None;
        }
        Some(read)
    }

    fn wake_watches(&mut self) {
        if let Some(log) = self.state.machine.change_log() {
            for (watch, read) in self.reads.watches.wake(log) {
                self.push_woken(watch, read);
            }
        }
    }

    /// Tells the waiting subscribers a later revision to resume from, if theirs is getting old.
    fn report_progress(&mut self, cx: &mut Cx<'_>) {
        if !self.audit.is_trusted() {
            return;
        }
        let Some((revision, reads)) = self.reads.watches.take_progress(cx.now()) else {
            return;
        };
        let subscribers: Vec<_> = reads
            .filter(|read| read.subscription.is_some() && !cx.is_backpressured(read.client))
            .map(|read| read.client)
            .collect();
        let page = format!("changes {revision} 0");
        for client in subscribers {
            self.reply(cx, client, &page);
        }
    }

    /// Makes a watch due whose keys have changed. Its reply needs no read index.
    fn push_woken(&mut self, watch: Watch, mut read: Read) {
        read.query = Query::Service(watch.to_query());
        read.watch = Some(watch);
        read.waits_until = Instant::ZERO;
        self.reads.push_due(read);
    }

    /// Begins the next watch of a subscription, which has just got a reply.
    pub(crate) fn repeat_watch(&mut self, cx: &mut Cx<'_>, read: Read) {
        let Some(mut read) = self.park_watch(cx.now(), read) else {
            return;
        };
        let (Some(watch), Some(log)) = (read.watch.take(), self.state.machine.change_log()) else {
            return;
        };
        if log.is_quiet(&watch) {
            self.requeue_watch(cx.now(), watch, read);
            self.request_read_index(cx);
        } else {
            self.push_woken(watch, read);
        }
    }

    /// Takes a client's watch out of the index, if it has one there.
    pub(crate) fn unpark_watch(&mut self, now: Instant, client: Conn) {
        if let Some((watch, read)) = self.reads.watches.remove(client) {
            self.requeue_watch(now, watch, read);
        }
    }

    /// Puts a watch back into the queue of reads, where it requests a new read index. Like any
    /// read, it then fails if there is no quorum.
    fn requeue_watch(&mut self, now: Instant, watch: Watch, mut read: Read) {
        read.query = Query::Service(watch.to_query());
        read.watch = Some(watch);
        read.since = now;
        read.slot = None;
        self.reads.enqueue(read);
    }

    /// Takes a watch out of the index if its keys have changed, its wait is over, or its client has
    /// closed its sending side. Takes all out if this server can't expect to learn of changes.
    pub(crate) fn update_watches(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        self.wake_watches();
        self.report_progress(cx);
        while let Some(client) = self.reads.finished.pop() {
            self.unpark_watch(now, client);
        }
        if self
            .reads
            .watches
            .next_timeout()
            .is_some_and(|at| at <= now)
        {
            while let Some((watch, read)) = self.reads.watches.pop_expired(now) {
                self.requeue_watch(now, watch, read);
            }
        }
        if !self.reads.watches.is_empty() && !self.follows_changes() {
            while let Some((watch, read)) = self.reads.watches.pop() {
                self.requeue_watch(now, watch, read);
            }
        }
    }
}
