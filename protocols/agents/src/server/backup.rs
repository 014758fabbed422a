//! The commands `@grid backup` and `@grid restore`. The client's server *coordinates*: it makes
//! rounds of remote calls to the servers with the replicas, and holds only one part of the data in
//! memory at a time.

mod calls;
mod participant;
mod restore;
mod save;

pub(super) use calls::Call;

use super::{Agents, Cx, TICK};
use crate::agent::echo;
use crate::format::Format;
use crate::reply::Reply;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use calls::Round;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant, Role};
use participant::Participant;
use restore::Restore;
use save::Save;

/// How long a client may be silent before its backup or restore is abandoned. The value is scaled
/// up if the failure detector's timeout is above its default.
const IDLE_TIMEOUT: Duration = Duration::from_millis(30_000);

type Failure = (ErrorCode, String);
/// The reply to the client's oldest request, or `None` if that needs another round of calls.
type Progress = Result<Option<Vec<u8>>, Failure>;

#[derive(Debug, Default)]
pub(super) struct Backups {
    job: Option<Job>,
    round: Round,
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

#[derive(Debug)]
enum Request {
    Backup { is_alone: bool },
    More,
    Shards { agent: String },
    Begin { manifest: Vec<u8> },
    Part(Vec<u8>),
    End,
}

impl Request {
    fn parse(frame: &[u8]) -> Option<Self> {
        let mut words = frame.splitn(4, |byte| *byte == b' ').skip(1);
        Some(match (words.next()?, words.next(), words.next()) {
            (b"backup", None, _) => Self::Backup { is_alone: false },
            (b"backup", Some(b"alone"), None) => Self::Backup { is_alone: true },
            (b"backup", Some(b"more"), None) => Self::More,
            (b"restore", Some(b"shards"), Some(name)) => Self::Shards {
                agent: String::from_utf8_lossy(name).into(),
            },
            (b"restore", Some(b"begin"), Some(manifest)) => Self::Begin {
                manifest: manifest.into(),
            },
            (b"restore", Some(b"part"), Some(part)) => Self::Part(part.into()),
            (b"restore", Some(b"end"), None) => Self::End,
            _ => return None,
        })
    }
}

pub(super) fn is_backup_command(input: &[u8]) -> bool {
    input.starts_with(b"@grid backup") || input.starts_with(b"@grid restore")
}

/// Returns whether this is the command `backup` of the standalone store (`--protocol kv`), written
/// plainly or with a length prefix, as `6-backup`.
pub(super) fn is_store_backup(input: &[u8]) -> bool {
    let command = input.strip_prefix(b"6-").unwrap_or(input);
    matches!(command.strip_prefix(b"backup"), Some([] | [b' ', ..]))
}

impl Agents {
    pub(super) fn queue_backup_command(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        input: &[u8],
    ) -> Result<(), Failure> {
        if let Some(why) = cx.refusal(client, Role::Admin, input) {
            return Err((ErrorCode::Forbidden, why));
        }
        let Some(request) = Request::parse(input).filter(|_| cx.is_framed(client)) else {
            let why = format!(
                "{}: expected a frame as `chatroom backup` and `chatroom restore` send it",
                echo(input)
            );
            return Err((ErrorCode::Invalid, why));
        };
        self.abandon_idle_job(cx);
        self.replace_departed_job(cx, client);
        let job = self.backups.job.get_or_insert_with(|| Job {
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
            .push_back((self.gateway.reserve(client, input.len()), request));
        self.throttle(cx);
        Ok(())
    }

    fn abandon_idle_job(&mut self, cx: &mut Cx<'_>) {
        let timeout = self.times.patience(IDLE_TIMEOUT);
        let is_over = |job: &mut Job| {
            !cx.is_open(job.client)
                || job.requests.is_empty()
                    && (job.work.is_none() || cx.now().since(job.replied_at) > timeout)
        };
        if let Some(mut job) = self.backups.job.take_if(is_over) {
            self.end_work(cx, &mut job.work);
        }
    }

    /// Abandons the job of another client that has closed its sending side, and so has probably
    /// exited. Its last requests could otherwise keep the server busy until they time out.
    fn replace_departed_job(&mut self, cx: &mut Cx<'_>, successor: Conn) {
        let has_departed = |job: &mut Job| {
            let reads = self.gateway.reads(job.client);
            job.client != successor && reads.is_some_and(|reads| reads.is_finished)
        };
        if let Some(mut job) = self.backups.job.take_if(has_departed) {
            self.end_work(cx, &mut job.work);
            let (code, why) = out_of_order();
            let fail = |(number, _)| (self.incarnation, number, Reply::Error(code, why.clone()));
            let answers = job.requests.into_iter().map(fail).collect();
            let replies = self.gateway.handle_answers(answers);
            self.reply(cx, replies);
        }
    }

    fn end_work(&mut self, cx: &mut Cx<'_>, work: &mut Option<Work>) {
        if work.take().is_some() {
            self.close_calls(cx);
        }
    }

    /// Answers the calls and the client's requests that are ready, and makes the next calls.
    pub(super) fn advance_backups(&mut self, cx: &mut Cx<'_>) {
        self.answer_waiting_calls(cx);
        self.abandon_idle_job(cx);
        let Some(mut job) = self.backups.job.take() else {
            return;
        };
        self.ticks_at.get_or_insert(cx.now() + TICK);
        while let Some((number, request)) = job.requests.front() {
            let Some(outcome) = self.poll_round(cx) else {
                break;
            };
            let reply = match outcome.and_then(|()| self.continue_work(cx, &mut job.work, request))
            {
                Ok(None) => continue,
                Ok(Some(reply)) => Reply::text(reply),
                Err((code, why)) => {
                    self.end_work(cx, &mut job.work);
                    Reply::Error(code, why)
                }
            };
            let replies = self
                .gateway
                .handle_answers([(self.incarnation, *number, reply)].into());
            self.reply(cx, replies);
            job.requests.pop_front();
            job.replied_at = cx.now();
        }
        self.backups.job = Some(job);
    }

    fn continue_work(
        &mut self,
        cx: &mut Cx<'_>,
        work: &mut Option<Work>,
        request: &Request,
    ) -> Progress {
        let progress = match (&mut *work, request) {
            (None, Request::Backup { is_alone: false } | Request::Begin { .. })
                if self.format < Format::V2 =>
            {
                let why =
                    "not every server supports backups yet: start all servers with this release";
                Err((ErrorCode::Unavailable, why.into()))
            }
            (None, Request::Backup { is_alone }) => {
                *work = Some(Work::Save(self.begin_save(cx, *is_alone)));
                Ok(None)
            }
            (None, Request::Begin { manifest }) => {
                *work = Some(Work::Restore(self.begin_restore(cx, manifest)?));
                Ok(None)
            }
            (_, Request::Shards { agent }) => {
                let shards = self.directory.table.agents[self.restored_agent(agent)?]
                    .spec
                    .shards;
                Ok(Some(format!("shards {}", shards.unwrap_or(0)).into()))
            }
            (Some(Work::Save(save)), Request::Backup { .. }) => self.capture(cx, save),
            (Some(Work::Save(save)), Request::More) => Ok(self.next_part(cx, save)),
            (Some(Work::Restore(restore)), Request::Begin { .. }) => {
                self.prepare_restore(cx, restore)
            }
            (Some(Work::Restore(restore)), Request::Part(part)) => {
                self.restore_part(cx, restore, part)
            }
            (Some(Work::Restore(restore)), Request::End) => self.finish_restore(cx, restore),
            _ => Err(out_of_order()),
        }?;
        if progress.as_deref() == Some(DONE) {
            self.end_work(cx, work);
        }
        Ok(progress)
    }
}

/// The last reply of a backup or restore.
const DONE: &[u8] = b"done";

fn out_of_order() -> Failure {
    (
        ErrorCode::Expired,
        "this connection has no backup or restore at that step: begin again".into(),
    )
}
