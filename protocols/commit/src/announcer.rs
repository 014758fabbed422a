//! Sends `coordinator ID` to clients when this server becomes the coordinator.
//!
//! The timing suits the *masters*, the programs with which courses drive this lab. A master sends
//! `crash`, and only then marks the last announced coordinator as dead, so the successor must delay
//! its announcement. A master may also connect seconds after the announcement, so the announcement
//! is repeated for new clients that stay silent.

use crate::{CommitEvent, Cx, OUTCOME_UNKNOWN, Options};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};

/// How long a new coordinator delays its announcement after its predecessor's death. Also how long
/// a new client must stay silent to get the announcement: a client that has sent a request expects
/// the reply to it instead. The value is scaled up if the failure detector's timeout is above its
/// default.
const PAUSE: Duration = Duration::from_millis(100);

/// The pending `coordinator ID` announcements.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Announcer {
    announcement: String,
    /// [`PAUSE`], or longer in proportion to the suspicion timeout.
    pause: Duration,
    /// No announcement is sent before this time, so that clients notice the previous coordinator's
    /// death first.
    quiet_until: Instant,
    /// When to send the pending announcement to all clients, if there is one.
    due: Option<Instant>,
    /// Newly connected clients, each with the time at which it gets the announcement if it is still
    /// silent.
    new_clients: VecDeque<(Instant, Conn)>,
    /// The clients whose requests the previous coordinator has not answered, once for each request.
    /// The announcement takes the place of those answers.
    pub(crate) orphans: Vec<Conn>,
}

impl Announcer {
    pub(crate) fn new<R>(config: &chatroom_core::Config<Options<R>>) -> Self {
        let line = format!("coordinator {}", config.id);
        Self {
            announcement: config.protocol.framing.frame(&line),
            pause: config.times.patience(PAUSE),
            quiet_until: Instant::ZERO,
            due: None,
            new_clients: VecDeque::new(),
            orphans: Vec::new(),
        }
    }

    pub(crate) fn coordinator_died(&mut self, cx: &Cx<'_>) {
        self.quiet_until = cx.now() + self.pause;
    }

    pub(crate) fn connected(&mut self, cx: &Cx<'_>, client: Conn) {
        self.new_clients.push_back((cx.now() + self.pause, client));
    }

    /// Announces that this server has become the coordinator, at once or when `quiet_until` is
    /// reached.
    pub(crate) fn announce(&mut self, cx: &mut Cx<'_>) {
        cx.emit(CommitEvent::Coordinator);
        self.due = Some(self.quiet_until);
        self.send_due(cx, true);
    }

    /// Answers the orphans with an error, since this server will not announce itself.
    pub(crate) fn refuse_orphans(&mut self, cx: &mut Cx<'_>) {
        for client in self.orphans.drain(..) {
            cx.refuse_with(client, ErrorCode::Uncertain, OUTCOME_UNKNOWN);
        }
    }

    /// Returns whether an announcement to all clients is scheduled and not sent yet.
    pub(crate) const fn is_pending(&self) -> bool {
        self.due.is_some()
    }

    /// Sends the announcements that are due, or drops them if this server no longer `leads`.
    pub(crate) fn send_due(&mut self, cx: &mut Cx<'_>, leads: bool) {
        let now = cx.now();
        if self.due.take_if(|at| *at <= now).is_some() && leads {
            self.new_clients.clear();
            self.orphans.clear();
            cx.announce(self.announcement.as_bytes());
        }
        while let Some((_, client)) = self
            .new_clients
            .front()
            .copied()
            .filter(|(due, _)| *due <= now)
        {
            self.new_clients.pop_front();
            if leads && self.due.is_none() && cx.is_silent(client) {
                cx.reply(client, self.announcement.as_bytes());
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let newcomer = self.new_clients.front().map(|(at, _)| *at);
        self.due.into_iter().chain(newcomer).min()
    }
}
