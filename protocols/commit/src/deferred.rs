//! Actions deferred until the log is durable, so that no message or `get` reveals state that a
//! crash could undo.

use crate::merge::is_bookmark;
use crate::message::{Message, Mode};
use crate::playlist::Playlist;
use crate::round::{PendingRound, Report, Round};
use crate::rules::{Defect, Rules};
use crate::step::Step;
use crate::transaction::Rank;
use crate::words::to_line;
use crate::{Commit, CommitEvent, Cx, HOLD};

/// An action to take once all records so far are durable.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Deferred {
    /// Sends a message to a server. If `crashes` is set, an armed crash follows.
    Send {
        to: u32,
        message: Message,
        crashes: bool,
    },
    /// Sends this server's status to one server, or to all.
    SendStatus(Option<u32>),
    /// Sends the whole playlist to a server.
    SendState(u32, Rank),
    /// Emits [`CommitEvent::Recorded`] for each transaction of a round that may still commit.
    EmitRecorded(PendingRound),
    /// Applies a decision.
    Apply(Round),
    /// Installs a playlist copied from a peer. The round is the last decision that it includes.
    Replace(Option<Round>, Playlist),
    /// Completes the coordinator's own part of a step.
    FinishLocalStep(Rank, Step),
    /// Makes the server exit.
    Crash,
}

impl<R: Rules> Commit<R> {
    /// Flushes the buffered records, and runs `action` once all records so far are durable.
    pub(crate) fn when_durable(&mut self, cx: &mut Cx<'_>, action: Deferred) {
        self.ledger.journal.store_held(cx);
        self.after_stored(cx, action);
    }

    /// Runs `action` once the records already written are durable, without flushing buffered ones.
    pub(crate) fn after_stored(&mut self, cx: &mut Cx<'_>, action: Deferred) {
        if self.deferred.is_empty() && self.ledger.journal.is_durable() {
            self.run(cx, action);
        } else {
            self.defer(action);
        }
    }

    fn defer(&mut self, action: Deferred) {
        let last = self.ledger.journal.last_record();
        self.deferred.push_back((last, action));
    }

    /// Returns whether all written records are durable, and the playlist includes the last
    /// decision. A decision is in the ledger's report at once, but reaches the playlist later.
    fn is_settled(&self) -> bool {
        let changes_playlist = |(_, action): &(u64, Deferred)| {
            matches!(action, Deferred::Apply(_) | Deferred::Replace(..))
        };
        self.ledger.journal.is_durable() && !self.deferred.iter().any(changes_playlist)
    }

    /// Replaces a large log with a snapshot, if the state allows that now.
    pub(crate) fn compact(&mut self, cx: &mut Cx<'_>) {
        if self.is_settled() {
            self.ledger.compact(cx);
        }
    }

    pub(crate) fn run(&mut self, cx: &mut Cx<'_>, action: Deferred) {
        match action {
            Deferred::Send {
                to,
                message,
                crashes,
            } => {
                self.send(cx, to, &message);
                if crashes {
                    self.crash_after_sending(cx);
                }
            }
            // These messages describe the current state, so wait for changes made since, too.
            Deferred::SendStatus(_) if !self.ledger.journal.is_durable() => self.defer(action),
            Deferred::SendState(..) if !self.is_settled() => self.defer(action),
            Deferred::SendStatus(to) => {
                let status = Message::Status(self.status(cx));
                match to {
                    Some(to) => self.send(cx, to, &status),
                    None => cx.broadcast(to_line(&status).as_bytes()),
                }
            }
            Deferred::SendState(to, rank) => {
                if rank.coordinator(self.servers) == self.id {
                    // A joining server stores the group with the playlist, and needs a status for
                    // that. A coordinator that pulls the playlist has one already.
                    self.send(cx, to, &Message::Status(self.status(cx)));
                }
                let last = self.ledger.report.last.clone();
                self.send(cx, to, &Message::State(rank, last));
                for (song, url) in self.ledger.playlist.iter() {
                    self.send(cx, to, &Message::Song(song.into(), url.into()));
                }
                self.send(cx, to, &Message::StateEnd(rank));
            }
            Deferred::EmitRecorded(pending) => {
                if cx.observes() {
                    for pending in pending.transactions() {
                        cx.emit(CommitEvent::Recorded { pending });
                    }
                }
            }
            Deferred::Apply(round) => {
                for decision in round.decisions() {
                    self.ledger.playlist.apply(&decision);
                    if !is_bookmark(decision.op.song()) {
                        cx.emit(CommitEvent::Decided { decision });
                    }
                }
                self.compact(cx);
            }
            Deferred::Replace(last, playlist) => {
                self.ledger.playlist = playlist;
                let last = last.and_then(|round| round.song_decisions().last());
                cx.emit(CommitEvent::Copied { last });
            }
            Deferred::FinishLocalStep(rank, step) => self.finish_local_step(cx, rank, step),
            Deferred::Crash => cx.crash(),
        }
    }

    /// Sends a message to a server; does nothing if it is down.
    pub(crate) fn send(&self, cx: &mut Cx<'_>, to: u32, message: &Message) {
        cx.send(to, to_line(message).as_bytes());
    }

    /// Records the state of a round. Only a pre-commit is stored at once.
    pub(crate) fn record_pending(&mut self, cx: &mut Cx<'_>, pending: PendingRound) {
        if !pending.committable || !self.has_injected_bug(Defect::PreCommitUnlogged) {
            self.ledger.journal.record_pending(cx, &pending);
        }
        self.ledger.report.pending = Some(pending.clone());
        self.after_stored(cx, Deferred::EmitRecorded(pending));
    }

    /// Records a decision. A member applies it without waiting for the record, because no crash can
    /// reverse it: even after a total failure (of all members), the logs of the last servers to
    /// fail yield the same decision. A recovering server waits, because its decision may depend on
    /// which servers are back.
    pub(crate) fn record_decision(&mut self, cx: &mut Cx<'_>, round: Round) {
        let until = cx.now() + HOLD;
        self.ledger.journal.hold(to_line(&round), until);
        self.ledger.report = Report {
            last: Some(round.clone()),
            pending: None,
        };
        match self.mode {
            Mode::Member => self.after_stored(cx, Deferred::Apply(round)),
            Mode::Out | Mode::Lead => self.when_durable(cx, Deferred::Apply(round)),
        }
    }
}
