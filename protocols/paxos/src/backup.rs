//! Backups: a client downloads a consistent point-in-time snapshot in chunks, while the server
//! keeps applying commands.
//!
//! A client sends `backup` or `backup alone`, then `backup more` until the reply begins with `last`
//! instead of `part`. What follows these words is the snapshot, as text. A server serves one backup
//! at a time, and drops it after 30 s of silence.

use crate::rules::Rules;
use crate::{Cx, Paxos, injected_bugs};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::ALPHA;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_store::replica::escape::to_text;
use chatroom_store::replica::state_machine::{Consistency, Request, StateMachine};

/// The prefix that marks a query as a backup request. It cannot clash with the state machine's
/// queries, which contain no newline.
pub(crate) const QUERY: &str = "\nbackup ";
/// The target size of a chunk, in bytes.
const CHUNK_SIZE: usize = 128 << 10;
/// How long the server keeps a backup while its client requests no further chunk.
const IDLE_TIMEOUT: Duration = Duration::from_millis(30_000);

/// A backup that a client is downloading. A server allows only one at a time, because each pins an
/// old copy of the state in memory.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Backup<S> {
    client: Conn,
    machine: S,
    /// The state machine's cursor for the next chunk.
    from: Vec<u8>,
    asked: Instant,
}

/// Parses what follows the word `backup`.
pub(crate) fn parse(arguments: &str) -> Result<Request<'static>, String> {
    let consistency = match arguments {
        "" => Consistency::Linearizable,
        "alone" | "more" => Consistency::Local,
        _ => {
            let echo: String = arguments.chars().take(40).collect();
            return Err(format!("backup {echo:?}: expected alone, more or nothing"));
        }
    };
    Ok(Request::Read(consistency, [QUERY, arguments].concat()))
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Drops the backup if its client has disconnected or timed out.
    pub(crate) fn tick_backup(&mut self, cx: &Cx<'_>) {
        self.backup.take_if(|backup| {
            !cx.is_open(backup.client) || cx.now().since(backup.asked) >= IDLE_TIMEOUT
        });
    }

    /// Answers a `backup` request, and returns the length of the reply in bytes.
    pub(crate) fn answer_backup(&mut self, cx: &mut Cx<'_>, client: Conn, query: &str) -> usize {
        self.tick_backup(cx);
        let is_own = self.backup.as_ref().map(|backup| backup.client == client);
        let answer = match (query, is_own) {
            ("more", Some(true)) => Ok(self.next_chunk(cx)),
            ("more", _) => Err((
                ErrorCode::Expired,
                "no backup is being read on this connection: begin one with backup",
            )),
            (_, Some(false)) => Err((
                ErrorCode::Unavailable,
                "another client is reading a backup: try again later, or use another server",
            )),
            _ => Ok(self.begin_backup(cx, client, query == "alone")),
        };
        match &answer {
            Ok(answer) => self.reply(cx, client, answer),
            Err((code, reason)) => cx.refuse_with(client, *code, reason),
        }
        answer.map_or(0, |answer| answer.len())
    }

    /// Clones the current state for a backup, and returns the first reply.
    ///
    /// With `alone`, the server has no quorum from which to learn whether the values that it
    /// accepted last were decided. Other servers may have acknowledged them to clients, so the
    /// backup includes them, up to the first missing slot.
    fn begin_backup(&mut self, cx: &Cx<'_>, client: Conn, alone: bool) -> String {
        let mut state = self.state.clone();
        let window = injected_bugs::inject_short_window(&self.rules, ALPHA);
        let mut undecided = 0;
        let mut skipped = 0;
        for (slot, value) in self.consensus.accepted().filter(|_| alone) {
            if slot == state.next {
                state.apply(window, value, |_, _, reply| {
                    undecided += u64::from(reply.is_some())
                });
            } else if slot > state.next {
                skipped += value.commands().count();
            }
        }
        self.backup = Some(Backup {
            client,
            machine: state.machine,
            from: Vec::new(),
            asked: cx.now(),
        });
        let commands = state.index;
        format!("backup commands={commands} undecided={undecided} skipped={skipped}")
    }

    fn next_chunk(&mut self, cx: &Cx<'_>) -> String {
        let mut part = Vec::new();
        let is_last = self.backup.take_if(|backup| {
            backup.asked = cx.now();
            backup
                .machine
                .write_snapshot(&mut backup.from, CHUNK_SIZE, &mut part)
        });
        let kind = if is_last.is_some() { "last" } else { "part" };
        format!("{kind} {}", to_text(&part))
    }
}
