//! Client sessions: a command that a client repeats, to any server, takes effect once and gets the
//! same reply (Ongaro 2014, section 6.3).

mod table;

pub use table::{
    Admission, Capacity, NO_SESSION, RequestId, Session, SessionTable, no_session, superseded,
    with_cause,
};

use crate::replica::budget::WriteSize;
use crate::replica::escape::to_text;
use crate::replica::numbers::{number, push_number};
use crate::replica::state_machine::{Answer, Origin, Reply, Request, StateMachine};
use crate::replica::usage::Usage;
use crate::replica::watches::ChangeLog;
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Role};

/// The capacity of the table of sessions under the first version of the service's rules for
/// applying commands, and under later versions. Every snapshot includes the table, so long replies
/// get little room.
const CAPACITY_V0: Capacity = Capacity {
    sessions: 1_024,
    reply_bytes: usize::MAX,
};
const CAPACITY: Capacity = Capacity {
    sessions: 65_536,
    reply_bytes: 1 << 20,
};

/// Wraps a state machine with client sessions, so that a retried command takes effect only once.
///
/// `session` opens one, and the reply is `session ID`. `@ID NUMBER COMMAND` is a command in that
/// session, where `NUMBER` is the command's sequence number. Numbers increase; a command that
/// repeats the last number gets the same reply again. Commands without a session are applied every
/// time they are sent, as are those whose reply is an `Unavailable` error or not a `Reply::Client`.
#[derive(Clone, Debug, Default, Hash)]
pub struct Sessions<S> {
    sessions: SessionTable<CachedReply>,
    /// A session's id is this number plus the log position at which it was opened.
    first_id: u64,
    service: S,
}

impl<S> Sessions<S> {
    /// Returns the service.
    #[must_use]
    pub const fn service(&self) -> &S {
        &self.service
    }
}

impl<S: StateMachine> Sessions<S> {
    fn evict(&mut self) {
        let is_v0 = self.service.rules_version() == 0;
        self.sessions
            .evict(if is_v0 { CAPACITY_V0 } else { CAPACITY });
    }

    fn open(&mut self, index: u64) -> Reply {
        let id = self.first_id + index;
        self.sessions.open(id, index);
        self.evict();
        Reply::Client(format!("session {id}").into())
    }

    fn apply_once(&mut self, origin: Origin, mut command: &[u8]) -> Reply {
        let Some(request) = RequestId::parse(&mut command) else {
            return Reply::None;
        };
        match self.sessions.admit(request, origin.index) {
            Admission::New => {}
            Admission::Repeated(CachedReply(line)) => return Reply::Client(line.clone()),
            Admission::Refused(error) => return Reply::Client(error.into()),
        }
        let reply = self.service.apply(origin, command);
        // Do not cache a transient error: the client will retry with the same number.
        if let Reply::Client(line) = &reply
            && line.strip_prefix("error ").map(S::error_code) != Some(ErrorCode::Unavailable)
        {
            self.sessions.record(request, CachedReply(line.clone()));
            self.evict();
        }
        reply
    }
}

/// Most replies are constants, which need no allocation.
#[derive(Clone, Debug, Default, Hash)]
struct CachedReply(Cow<'static, str>);

impl AsRef<[u8]> for CachedReply {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Strips the session header from a command.
fn for_service(command: &[u8]) -> &[u8] {
    match command.split_first() {
        Some((b'=', rest)) => rest,
        Some((b'@', mut rest)) => {
            let _ = (number(&mut rest), number(&mut rest));
            rest
        }
        Some(_) | None => &[],
    }
}

/// Commands are encoded as `session`, `@ID NUMBER COMMAND`, or `=COMMAND` without a session.
impl<S: StateMachine> StateMachine for Sessions<S> {
    const WORD: &'static str = S::WORD;
    const COMMAND_TIMEOUT: Option<Duration> = S::COMMAND_TIMEOUT;
    const REPLIES_FIRST: bool = S::REPLIES_FIRST;
    const CRASH_POINTS: bool = S::CRASH_POINTS;
    const FRAMES: bool = S::FRAMES;
    const FULL: &'static str = S::FULL;
    const BACKUPS: bool = S::BACKUPS;
    const WATCH_ARGUMENTS: bool = S::WATCH_ARGUMENTS;
    const SUBSCRIPTIONS: bool = S::SUBSCRIPTIONS;
    const ISSUES_IDS: bool = true;
    const LATEST_RULES: u32 = S::LATEST_RULES;

    fn set_first_id(&mut self, first_id: u64) {
        self.first_id = first_id;
        self.service.set_first_id(first_id);
    }

    fn error_code(reason: &str) -> ErrorCode {
        if reason.starts_with(NO_SESSION) {
            ErrorCode::Expired
        } else {
            S::error_code(reason)
        }
    }

    fn needed_role(command: &[u8]) -> Role {
        command
            .strip_prefix(b"=")
            .map_or(Role::Speak, S::needed_role)
    }

    fn frame(line: &str) -> Cow<'_, [u8]> {
        S::frame(line)
    }

    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String> {
        if line == b"session" {
            return Ok(Request::Command(line.into()));
        }
        let mut inner = line;
        if let Some(rest) = line.strip_prefix(b"@") {
            inner = rest;
            if RequestId::parse(&mut inner).is_none() {
                return Err(format!(
                    "{:?}: expected @ID NUMBER COMMAND, with the ID that session returned and a \
                     NUMBER of at least 1",
                    to_text(line).chars().take(40).collect::<String>()
                ));
            }
        }
        let before = &line[..line.len() - inner.len()];
        let before = if before.is_empty() { b"=" } else { before };
        match S::parse(inner, max_len.saturating_sub(before.len()))? {
            Request::Command(command) => Ok(Request::Command([before, &command].concat().into())),
            // Queries have no effect, so they may be repeated.
            read @ Request::Read(..) => Ok(read),
        }
    }

    fn apply(&mut self, origin: Origin, command: &[u8]) -> Reply {
        if let Some(command) = command.strip_prefix(b"=") {
            self.service.apply(origin, command)
        } else if let Some(command) = command.strip_prefix(b"@") {
            self.apply_once(origin, command)
        } else {
            self.open(origin.index)
        }
    }

    fn read(&self, query: &str) -> Answer {
        self.service.read(query)
    }

    fn change_log(&self) -> Option<&dyn ChangeLog> {
        self.service.change_log()
    }

    fn has_no_news(&self, query: &mut String) -> bool {
        self.service.has_no_news(query)
    }

    fn read_frame(&self, query: &str) -> Vec<u8> {
        self.service.read_frame(query)
    }

    fn rules_version(&self) -> u32 {
        self.service.rules_version()
    }

    fn set_rules_version(&mut self, version: u32) {
        self.service.set_rules_version(version);
    }

    fn query_as_command(&self, query: &str) -> Option<Vec<u8>> {
        Some([b"=", &*self.service.query_as_command(query)?].concat())
    }

    fn usage(&self) -> Option<Usage> {
        self.service.usage()
    }

    fn is_lookup(&self, query: &str) -> bool {
        self.service.is_lookup(query)
    }

    fn history_size(&self) -> usize {
        self.service.history_size()
    }

    fn shorten_history(&mut self, size: usize) {
        self.service.shorten_history(size);
    }

    fn write_size(&self, command: &[u8]) -> WriteSize {
        let request = command.strip_prefix(b"@");
        let request = request.and_then(|mut request| RequestId::parse(&mut request));
        if request.is_some_and(|request| self.sessions.has_had(request)) {
            return WriteSize::default();
        }
        self.service.write_size(for_service(command))
    }

    fn timer_lookup(&self) -> impl Fn(u64) -> bool {
        self.service.timer_lookup()
    }

    fn past(&self, query: &str) -> Option<Vec<String>> {
        self.service.past(query)
    }

    fn past_index(&self) -> String {
        self.service.past_index()
    }

    fn restore_past_index(&mut self, index: &str) {
        self.service.restore_past_index(index);
    }

    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        self.service.timers()
    }

    fn timer_command(timer: u64) -> Vec<u8> {
        [b"=", &*S::timer_command(timer)].concat()
    }

    fn first_shared(&self) -> u64 {
        self.service.first_shared()
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.service.shared(from, to)
    }

    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        if from.is_empty() {
            push_number(out, self.sessions.count() as u64);
            for (id, session) in self.sessions.iter() {
                let number = session.number;
                let last_used = session.last_used;
                for field in [id, number, last_used, session.reply.0.len() as u64] {
                    push_number(out, field);
                }
                out.extend_from_slice(session.reply.as_ref());
            }
        }
        self.service.write_snapshot(from, end, out)
    }

    fn restore(mut snapshot: &[u8]) -> Option<Self> {
        let rest = &mut snapshot;
        let mut sessions = SessionTable::default();
        for _ in 0..number(rest)? {
            let id = number(rest)?;
            let last_number = number(rest)?;
            let last_used = number(rest)?;
            let length = usize::try_from(number(rest)?).ok()?;
            let (reply, others) = rest.split_at_checked(length)?;
            *rest = others;
            let session = Session {
                number: last_number,
                reply: CachedReply(String::from_utf8(reply.into()).ok()?.into()),
                last_used,
            };
            sessions.insert(id, session);
        }
        Some(Self {
            sessions,
            first_id: 0,
            service: S::restore(rest)?,
        })
    }

    fn size(&self) -> (u64, u64) {
        self.service.size()
    }
}
