//! Client commands, including those that are not for the state machine.

use crate::change::MembershipRequest;
use crate::reads::Query;
use crate::requests::OVERHEAD;
use crate::rules::Rules;
use crate::{Cx, Paxos};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Instant, Role};
use chatroom_store::replica::budget::refusal_for_disk;
use chatroom_store::replica::escape::{split_word, to_text};
use chatroom_store::replica::state_machine::{Consistency, Request, StateMachine};
use chatroom_store::replica::subscriptions::Subscription;

/// A client's command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command<'a> {
    /// A request to the state machine.
    Service(Request<'a>),
    /// Lists the servers that are up.
    Alive,
    /// Returns the status of this server.
    Status,
    /// An invalid request, with the error to send once the client's earlier requests are answered.
    Refused(String),
    /// Changes the members.
    Change(MembershipRequest),
    /// Subscribes the client to events.
    Watch,
    /// Crashes immediately.
    Crash,
    /// Crashes at a certain step of the protocol.
    CrashAt(CrashPoint),
}

impl Command<'_> {
    /// Copies what is borrowed from the client's line.
    pub(crate) fn into_owned(self) -> Command<'static> {
        match self {
            Self::Service(request) => Command::Service(request.into_owned()),
            Self::Alive => Command::Alive,
            Self::Status => Command::Status,
            Self::Refused(reason) => Command::Refused(reason),
            Self::Change(request) => Command::Change(request),
            Self::Watch => Command::Watch,
            Self::Crash => Command::Crash,
            Self::CrashAt(point) => Command::CrashAt(point),
        }
    }

    /// Lets the state machine choose a command to log in place of this request. A query needs one
    /// if it can be answered only under newer rules, since that switch must go through the log.
    pub(crate) fn for_rules_of(self, machine: &impl StateMachine) -> Self {
        let Self::Service(request) = &self else {
            return self;
        };
        let command = match request {
            Request::Read(_, query) => machine.query_as_command(query),
            Request::Command(command) => machine.command_to_log(command),
        };
        command.map_or(self, |command| {
            Self::Service(Request::Command(command.into()))
        })
    }

    pub(crate) fn needed_role<S: StateMachine>(&self) -> Role {
        match self {
            Self::Service(Request::Read(..))
            | Self::Alive
            | Self::Status
            | Self::Refused(_)
            | Self::Watch => Role::Read,
            Self::Service(Request::Command(command)) => S::needed_role(command),
            Self::Change(_) | Self::Crash | Self::CrashAt(_) => Role::Admin,
        }
    }

    /// Returns whether the command may use a connection slot that is reserved for operators.
    pub(crate) fn is_for_operators(&self) -> bool {
        matches!(self, Self::Change(_) | Self::Status)
            || matches!(self, Self::Service(Request::Read(_, query)) if query.starts_with(crate::backup::QUERY))
    }

    /// Returns whether the command is answered through the read queue, without a log entry of its
    /// own.
    pub(crate) const fn is_query(&self) -> bool {
        match self {
            Self::Service(Request::Read(..))
            | Self::Alive
            | Self::Status
            | Self::Refused(_)
            | Self::Change(_) => true,
            Self::Service(Request::Command(_)) | Self::Watch | Self::Crash | Self::CrashAt(_) => {
                false
            }
        }
    }

    /// Returns whether answering the command takes a round trip to a majority.
    pub(crate) const fn needs_quorum(&self) -> bool {
        match self {
            Self::Service(Request::Command(_) | Request::Read(Consistency::Linearizable, _))
            | Self::Change(_) => true,
            Self::Service(Request::Read(_, _))
            | Self::Alive
            | Self::Status
            | Self::Refused(_)
            | Self::Watch
            | Self::Crash
            | Self::CrashAt(_) => false,
        }
    }

    /// Returns how many bytes the command counts against queue limits: its payload plus 128 bytes
    /// of overhead.
    pub(crate) fn size(&self) -> usize {
        let text = match self {
            Self::Service(Request::Command(command)) => command.len(),
            Self::Service(Request::Read(_, text)) | Self::Refused(text) => text.len(),
            Self::Alive
            | Self::Status
            | Self::Change(_)
            | Self::Watch
            | Self::Crash
            | Self::CrashAt(_) => 0,
        };
        text + OVERHEAD
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// The consistency level of `status`, `alive` and parse errors. They normally wait for the
    /// client's earlier commands, but not if those never time out and so could block them forever.
    const STATUS_CONSISTENCY: Consistency = match S::COMMAND_TIMEOUT {
        Some(_) => Consistency::ReadYourWrites,
        None => Consistency::Local,
    };

    /// Executes a client's command, whose timeout runs from `since`. A query that cannot be
    /// answered yet delays the client's later commands.
    pub(crate) fn perform(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        command: Command<'_>,
        since: Instant,
    ) {
        let status = Self::STATUS_CONSISTENCY;
        match command {
            Command::Crash => cx.crash(),
            Command::CrashAt(point) => self.arm(cx, point),
            Command::Alive => self.handle_query(cx, client, status, Query::Alive, since),
            Command::Status => self.handle_query(cx, client, status, Query::Status, since),
            Command::Refused(reason) => {
                self.handle_query(cx, client, status, Query::Refused(reason), since);
            }
            Command::Change(request) => {
                self.handle_query(
                    cx,
                    client,
                    Consistency::Linearizable,
                    Query::Change(request),
                    since,
                );
            }
            Command::Watch => cx.subscribe(client),
            Command::Service(Request::Read(consistency, query)) => {
                let consistency = self.inject_local_read(consistency);
                self.handle_query(cx, client, consistency, Query::Service(query), since);
            }
            Command::Service(Request::Command(command)) => {
                if self.reserve_disk_space(&command) {
                    self.handle_command(cx, client, &command, since);
                } else {
                    let reason = refusal_for_disk(S::FULL);
                    let refused = Query::Refused(format!("{} {reason}", ErrorCode::Full.name()));
                    self.handle_query(cx, client, status, refused, since);
                }
            }
        }
    }
}

/// A protocol step at which the lab's test scripts can make a server crash, the next time the
/// server reaches it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CrashPoint {
    /// Crash after answering a phase 1 request (P1a) with a promise.
    AfterP1b,
    /// Crash after acknowledging a phase 2 request (P2a).
    AfterP2b,
    /// Crash partway through a broadcast, which reaches only the servers with these ids.
    Sending(Step, BTreeSet<u32>),
}

/// A message that a leader sends to all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The request of phase 1.
    P1a,
    /// The request of phase 2.
    P2a,
    /// The announcement that a slot is decided.
    Decision,
}

/// Parses a client's request: a trimmed line, or a decoded frame.
///
/// # Errors
/// A one-line description of what is wrong, suitable for an `error` reply.
pub(crate) fn parse<S: StateMachine>(line: &[u8], max_len: usize) -> Result<Command<'_>, String> {
    let service = || S::parse(line, max_len).map(Command::Service);
    // Most lines are for the service. The words below begin with one of a few letters, which is
    // faster to check than all of them.
    let first = line.first();
    let is_own = |byte: &u8| b"acrw".contains(byte) || S::BACKUPS && *byte == b'b';
    if first.is_some_and(|byte| byte.is_ascii_graphic() && !is_own(byte)) {
        return service();
    }
    let trimmed = line.trim_ascii();
    let (word, arguments) = split_word(trimmed).unwrap_or((trimmed, b""));
    if S::SUBSCRIPTIONS && word == b"wait" && line.len() <= max_len {
        let query = to_text(line);
        if let Some(parsed) = Subscription::parse(&query) {
            let read = Request::Read(Consistency::Linearizable, query.into_owned());
            return parsed.map(|_| Command::Service(read));
        }
    }
    // Don't convert the arguments of the service's commands to text: they may be large values.
    if !word.starts_with(b"crash")
        && !matches!(
            word,
            b"add" | b"alive" | b"backup" | b"remove" | b"replace" | b"watch"
        )
    {
        return service();
    }
    let word = to_text(word);
    let arguments = to_text(arguments);
    let mut words = arguments.split_ascii_whitespace();
    let step = match &*word {
        word if word.starts_with("crash") && word != "crash" && !S::CRASH_POINTS => {
            return service();
        }
        "backup" if S::BACKUPS => return crate::backup::parse(&arguments).map(Command::Service),
        "watch" if S::WATCH_ARGUMENTS && !arguments.is_empty() => return service(),
        "alive" | "watch" | "crash" | "crashAfterP1b" | "crashAfterP2b" => {
            if words.next().is_some() {
                return Err(format!("{word} takes no argument"));
            }
            return Ok(match &*word {
                "alive" => Command::Alive,
                "watch" => Command::Watch,
                "crash" => Command::Crash,
                "crashAfterP1b" => Command::CrashAt(CrashPoint::AfterP1b),
                _ => Command::CrashAt(CrashPoint::AfterP2b),
            });
        }
        "add" | "remove" | "replace" => {
            return MembershipRequest::parse(&word, &arguments).map(Command::Change);
        }
        "crashP1a" => Step::P1a,
        "crashP2a" => Step::P2a,
        "crashDecision" => Step::Decision,
        _ => return service(),
    };
    let mut ids = BTreeSet::new();
    for id in words {
        let Ok(id) = id.parse() else {
            return Err(format!(
                "{word} {id:?}: expected ids of servers, as in {word} 0 2"
            ));
        };
        ids.insert(id);
    }
    Ok(Command::CrashAt(CrashPoint::Sending(step, ids)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OrderedChat;
    use crate::chat_room::ChatRoom;
    use chatroom_store::KeyValue;
    use chatroom_store::replica::Sessions;

    #[test]
    fn crash_commands_parse_with_server_ids() {
        let crash_point = |line: &str| match parse::<ChatRoom>(line.as_bytes(), 9) {
            Ok(Command::CrashAt(crash)) => crash,
            other => panic!("{other:?}"),
        };
        assert_eq!(crash_point("crashAfterP1b"), CrashPoint::AfterP1b);
        assert_eq!(crash_point("crashAfterP2b"), CrashPoint::AfterP2b);
        assert_eq!(
            crash_point("crashP1a"),
            CrashPoint::Sending(Step::P1a, BTreeSet::new())
        );
        assert_eq!(
            crash_point("crashP2a 2  0"),
            CrashPoint::Sending(Step::P2a, BTreeSet::from([0, 2]))
        );
        assert_eq!(
            crash_point("crashDecision 1"),
            CrashPoint::Sending(Step::Decision, BTreeSet::from([1]))
        );
        assert!(matches!(parse::<ChatRoom>(b"crash", 9), Ok(Command::Crash)));
        for line in [
            "crashAfterP1b",
            "crashAfterP2b",
            "crashP1a 1",
            "crashP2a",
            "crashDecision",
        ] {
            assert!(parse::<ChatRoom>(line.as_bytes(), 9).is_ok(), "{line}");
            assert!(parse::<OrderedChat>(line.as_bytes(), 9).is_err(), "{line}");
            assert!(
                parse::<Sessions<KeyValue>>(line.as_bytes(), 9).is_err(),
                "{line}"
            );
        }
        for line in [
            "crash 1",
            "crashAfterP1b 1",
            "crashP1a x",
            "crashP2a 1,2",
            "crashp1a",
        ] {
            assert!(parse::<ChatRoom>(line.as_bytes(), 9).is_err(), "{line}");
        }
    }
}
