//! The commands `@grid backup` and `@grid restore`. The client's server *coordinates*: it makes
//! rounds of remote calls to the servers with the replicas, and holds only one part of the data in
//! memory at a time.
//!
//! [`Backups`] plays both roles. As the coordinator it has at most one job, a [`Save`] or a
//! [`Restore`], which adds calls to a [`Round`] and goes on when all have succeeded. As a
//! [`Participant`] it carries out the calls of any coordinator. This file moves the calls and their
//! outcomes between the two, whether they are on one server or on two.

mod calls;
mod participant;
pub(super) mod requests;
mod restore;
mod save;

use super::clients::Clients;
use super::groups::Groups;
use super::losses::Losses;
use super::peers::Peers;
use crate::agent::echo;
use crate::directory::Directory;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::reply::Reply;
use crate::request_tracker::RequestTracker;
use alloc::collections::VecDeque;
use alloc::format;
pub(super) use calls::{Call, read_outcome};
use calls::{Declined, Outcome, Round, can_call, outcome_item};
use chatroom_core::{ErrorCode, ProtocolGauge, Times};
use chatroom_machine::{Conn, Duration, Instant, Role};
use participant::Participant;
use requests::{DONE, Failure, Progress, Request, Saved, out_of_order};
use restore::{Restore, restored_agent};
use save::Save;

/// How long a client may be silent before its backup or restore is abandoned. The value is scaled
/// up if the failure detector's timeout is above its default.
const IDLE_TIMEOUT: Duration = Duration::from_millis(30_000);

/// What backups and restores use of their server.
pub(super) struct Server<'a> {
    pub(super) tracker: &'a mut RequestTracker,
    pub(super) groups: &'a mut Groups,
    pub(super) peers: &'a mut Peers,
    pub(super) losses: &'a Losses,
}

impl Server<'_> {
    const fn clients(&mut self) -> Clients<'_> {
        Clients {
            tracker: self.tracker,
            groups: self.groups,
            peers: self.peers,
            losses: self.losses,
        }
    }
}

#[derive(Debug)]
pub(super) struct Backups {
    job: Option<Job>,
    round: Round,
    last_saved: Saved,
    pub(super) participant: Participant,
}

/// The backup or restore that this server coordinates.
#[derive(Debug)]
struct Job {
    client: Conn,
    /// The open requests with their numbers. The limit on a connection's open requests bounds this
    /// queue.
    requests: VecDeque<(u64, Request)>,
    replied_at: Instant,
    work: Option<Work>,
}

#[derive(Debug)]
enum Work {
    Save(Save),
    Restore(Restore),
}

impl Work {
    /// Returns the version of the table of agents, if the round repeats calls that leaders accept
    /// only while they have that version.
    fn needed_version(&self) -> Option<u64> {
        match self {
            Self::Save(save) => save.needed_version(),
            Self::Restore(restore) => restore.needed_version(),
        }
    }
}

impl Backups {
    pub(super) fn new(times: &Times) -> Self {
        Self {
            job: None,
            round: Round::new(times),
            last_saved: Saved::default(),
            participant: Participant::default(),
        }
    }

    pub(super) fn gauges(&self) -> [ProtocolGauge; 2] {
        [
            ProtocolGauge::new(
                "backup_last_success_seconds",
                "When a backup was last saved through this server, in seconds since 1970; 0 if none was since its start",
                self.last_saved.date,
            ),
            ProtocolGauge::new(
                "backup_certificate_not_after_seconds",
                "When the certificate that took the last backup expires, in seconds since 1970",
                self.last_saved.not_after,
            ),
        ]
    }

    pub(super) fn queue_command(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
        client: Conn,
        input: &[u8],
    ) -> Result<(), Failure> {
        if let Some(why) = cx.refusal(client, Role::Admin, input) {
            return Err((ErrorCode::Forbidden, why));
        }
        let request = Request::parse(input);
        let Some(request) = request.filter(|_| cx.is_framed(client)) else {
            let why = format!(
                "{}: expected a frame as `chatroom backup` and `chatroom restore` send it",
                echo(input)
            );
            return Err((ErrorCode::Invalid, why));
        };
        self.abandon_idle_job(cx, server);
        self.replace_departed_job(cx, server, client);
        let job = self.job.get_or_insert_with(|| Job {
            client,
            requests: VecDeque::new(),
            replied_at: cx.now(),
            work: None,
        });
        if job.client != client {
            let why = "this server is busy with another backup or restore: expected one at a time";
            return Err((ErrorCode::Unavailable, why.into()));
        }
        job.requests
            .push_back((server.tracker.reserve(client, input.len()), request));
        server.clients().throttle(cx);
        Ok(())
    }

    fn abandon_idle_job(&mut self, cx: &mut Cx<'_>, server: &mut Server<'_>) {
        let timeout = server.groups.setup.times.patience(IDLE_TIMEOUT);
        let is_over = |job: &mut Job| {
            !cx.is_open(job.client)
                || job.requests.is_empty()
                    && (job.work.is_none() || cx.now().since(job.replied_at) > timeout)
        };
        if let Some(mut job) = self.job.take_if(is_over) {
            self.end_work(cx, server, &mut job.work);
        }
    }

    /// Abandons the job of another client that has closed its sending side, and so has probably
    /// exited. Its last requests could otherwise keep the server busy until they time out.
    fn replace_departed_job(&mut self, cx: &mut Cx<'_>, server: &mut Server<'_>, successor: Conn) {
        let has_departed = |job: &mut Job| {
            let reads = server.tracker.reads(job.client);
            job.client != successor && reads.is_some_and(|reads| reads.is_finished)
        };
        if let Some(mut job) = self.job.take_if(has_departed) {
            self.end_work(cx, server, &mut job.work);
            let (code, why) = out_of_order();
            let fail = |(number, _)| {
                (
                    server.groups.setup.incarnation,
                    number,
                    Reply::Error(code, why.clone()),
                )
            };
            let answers = job.requests.into_iter().map(fail).collect();
            let replies = server.tracker.handle_answers(answers);
            server.clients().reply(cx, replies);
        }
    }

    fn end_work(&mut self, cx: &mut Cx<'_>, server: &mut Server<'_>, work: &mut Option<Work>) {
        if work.take().is_some() {
            self.close_calls(cx, server);
        }
    }

    /// Answers the calls and the client's requests that are ready, and makes the next calls.
    pub(super) fn advance(&mut self, cx: &mut Cx<'_>, server: &mut Server<'_>) {
        for (coordinator, number, outcome) in self.participant.poll_waiting(server.groups) {
            self.send_outcome(cx, server, coordinator, number, outcome);
        }
        self.abandon_idle_job(cx, server);
        let Some(mut job) = self.job.take() else {
            return;
        };
        server.groups.timers.request_tick(cx.now());
        let version = server.groups.directory.table.version;
        let needed = job.work.as_ref().and_then(Work::needed_version);
        if needed.is_some_and(|needed| needed != version) {
            // The client's request is still open, and begins the work again.
            self.end_work(cx, server, &mut job.work);
        }
        while let Some((number, request)) = job.requests.front() {
            let Some(outcome) = self.poll_round(cx, server) else {
                break;
            };
            let reply = match outcome
                .and_then(|()| self.continue_work(cx, server, &mut job.work, request))
            {
                Ok(None) => continue,
                Ok(Some(reply)) => Reply::text(reply),
                Err((code, why)) => {
                    self.end_work(cx, server, &mut job.work);
                    Reply::Error(code, why)
                }
            };
            server.clients().complete_reserved(cx, *number, reply);
            job.requests.pop_front();
            job.replied_at = cx.now();
        }
        self.job = Some(job);
    }

    fn continue_work(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
        work: &mut Option<Work>,
        request: &Request,
    ) -> Progress {
        let round = &mut self.round;
        let progress = match (&mut *work, request) {
            (None, Request::Backup { is_alone }) => {
                let save = Save::begin(cx, server.groups, server.peers, round, *is_alone);
                *work = Some(Work::Save(save));
                Ok(None)
            }
            (None, Request::Begin { manifest, .. }) => {
                let restore = Restore::begin(cx, server.groups, server.peers, round, manifest)?;
                *work = Some(Work::Restore(restore));
                Ok(None)
            }
            (None, Request::Saved(saved)) => {
                self.last_saved = *saved;
                Ok(Some(DONE.into()))
            }
            (_, Request::Shards { agent }) => {
                let agent = restored_agent(server.groups, agent)?;
                let shards = server.groups.directory.table.agents[agent].spec.shards;
                Ok(Some(format!("shards {}", shards.unwrap_or(0)).into()))
            }
            (Some(Work::Save(save)), Request::Backup { .. }) => {
                save.capture(cx, server.groups, round)
            }
            (Some(Work::Save(save)), Request::More) => Ok(save.next_part(cx, round)),
            (Some(Work::Restore(restore)), Request::Begin { resumes, .. }) => {
                restore.prepare(cx, &mut server.clients(), round, *resumes)
            }
            (Some(Work::Restore(restore)), Request::Part(part)) => {
                restore.load(cx, server.groups, round, part)
            }
            (Some(Work::Restore(restore)), Request::End) => {
                restore.finish(cx, server.groups, round)
            }
            _ => Err(out_of_order()),
        }?;
        if progress.as_deref() == Some(DONE) {
            self.end_work(cx, server, work);
        }
        Ok(progress)
    }

    /// Sends the calls that are due. Returns `None` while the round goes on.
    fn poll_round(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
    ) -> Option<Result<(), Failure>> {
        for (number, open) in self.round.take_due(cx) {
            let leader = || {
                server.groups.leader(
                    server.peers,
                    server.groups.directory.find_group(open.group)?,
                )
            };
            let callee = open.server.or_else(leader);
            match callee.filter(|callee| can_call(server.groups, server.peers, *callee)) {
                Some(callee) => self.send_call(cx, server, callee, number, open.group, &open.call),
                None => self.send_outcome(
                    cx,
                    server,
                    server.groups.setup.id,
                    number,
                    Err(Declined::NotNow),
                ),
            }
        }
        let loss_of = |group| server.losses.loss_of(server.groups, server.peers, group);
        self.round.poll(cx.now(), &server.groups.directory, loss_of)
    }

    /// Abandons the round, and lets all servers forget this coordinator.
    fn close_calls(&mut self, cx: &mut Cx<'_>, server: &mut Server<'_>) {
        self.round.abandon();
        for callee in server.peers.ids() {
            if can_call(server.groups, server.peers, callee) {
                self.send_call(cx, server, callee, 0, 0, &Call::Close.to_bytes());
            }
        }
    }

    fn send_call(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
        callee: u32,
        number: u64,
        group: GroupId,
        call: &[u8],
    ) {
        if callee != server.groups.setup.id {
            let item = Item::BackupCall {
                number,
                group,
                call,
            };
            server.peers.push(cx, callee, &item);
        } else if let Some(call) = Call::read(call) {
            self.handle_call(cx, server, callee, number, group, &call);
        }
    }

    pub(super) fn handle_call(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
        coordinator: u32,
        number: u64,
        group: GroupId,
        call: &Call<'_>,
    ) {
        let key = (coordinator, group);
        let outcome =
            self.participant
                .handle_call(cx, server.groups, server.peers, key, number, call);
        if let Some(outcome) = outcome {
            self.send_outcome(cx, server, coordinator, number, outcome);
        }
    }

    fn send_outcome(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut Server<'_>,
        coordinator: u32,
        number: u64,
        outcome: Outcome,
    ) {
        if coordinator == server.groups.setup.id {
            let directory = &server.groups.directory;
            self.handle_outcome(cx.now(), directory, coordinator, number, outcome);
        } else {
            server
                .peers
                .push(cx, coordinator, &outcome_item(number, &outcome));
        }
    }

    pub(super) fn handle_outcome(
        &mut self,
        now: Instant,
        directory: &Directory,
        callee: u32,
        number: u64,
        outcome: Outcome,
    ) {
        self.round
            .note_outcome(now, directory, callee, number, outcome);
    }

    /// Fails the calls to a peer that has disconnected, and drops the copies and pauses that the
    /// peer has asked for as a coordinator.
    pub(super) fn forget_peer(&mut self, now: Instant, groups: &mut Groups, peer: u32) {
        self.participant.forget_coordinator(groups, peer);
        self.round.forget_peer(now, &groups.directory, peer);
    }
}
