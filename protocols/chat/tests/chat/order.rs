//! Message order on a small network: under any interleaving of bursts, reads, writes, broken links
//! and crashes, properties 1 to 5, 8 and 9 hold; 6 and 11 hold once the faults stop. They are
//! numbered as in docs/reference/guarantees.md.

use crate::random_grid::{AnyChat, Grid, Step, Text, Verdict, assert_holds, ensure};
use chatroom_core::Protocol;
use std::collections::BTreeMap;

#[test]
fn any_interleaving_keeps_the_ordering_properties() {
    assert_holds(keeps_order);
}

pub(crate) fn keeps_order<P: AnyChat>(grid: &mut Grid<P>, steps: &[Step]) -> Verdict {
    let mut history = History::default();
    history.check(grid)?;
    for step in steps {
        grid.apply(*step);
        history.check(grid)?;
    }
    grid.heal();
    history.check(grid)?;
    (0..grid.size()).try_for_each(|server| reaches_all(grid, server))?;
    history.check(grid)?;
    grid.check_links()?;
    (0..grid.size()).try_for_each(|server| {
        let seen = &history.logs[&(server, grid.last_sent[server].incarnation)];
        ensure(
            grid.ask(server, "get") == format!("messages {}\n", seen.text),
            || format!("9: server {server} has rewritten its log"),
        )
    })
}

/// Checks that a server of a healed grid lists all others, and that they get its next broadcast.
fn reaches_all<P: AnyChat>(grid: &mut Grid<P>, server: usize) -> Verdict {
    let alive = grid.ask(server, "alive");
    ensure(alive.split(',').count() == grid.size(), || {
        format!("11: server {server} replies {alive:?}")
    })?;
    grid.broadcast(server, 0);
    let text = grid.last_sent[server];
    let own = grid.ask(server, "get");
    ensure(own.ends_with(&format!("{text}\n")), || {
        format!("5: server {server} replies without its own {text}")
    })?;
    (0..grid.size()).try_for_each(|other| {
        let log = grid.chat(other).expect("it is up").log();
        ensure(log.ends_with(text.to_string().as_bytes()), || {
            format!("6: {text} has not reached server {other}")
        })
    })
}

/// What has been checked of one incarnation's log.
#[derive(Default)]
struct SeenLog {
    /// The number of the check at which the incarnation first ran.
    since: usize,
    text: String,
    /// The last text of each sender.
    last: BTreeMap<usize, Text>,
    /// How many texts of each sender it has skipped.
    skipped: BTreeMap<usize, u64>,
}

#[derive(Default)]
struct History {
    checks: usize,
    /// By server and incarnation.
    logs: BTreeMap<(usize, u32), SeenLog>,
    /// The check at which each text first was in its sender's log.
    accepted: BTreeMap<Text, usize>,
}

impl History {
    /// Checks what the logs have gained since the last call.
    fn check<P: AnyChat>(&mut self, grid: &Grid<P>) -> Verdict {
        self.checks += 1;
        let mut gains = Vec::new();
        for server in 0..grid.size() {
            let texts = self.new_texts(grid, server)?;
            gains.extend(texts.into_iter().map(|text| (grid.last_sent[server], text)));
        }
        // A sender's own log is the reference for the others.
        gains.sort_by_key(|(own, text)| own.sender != text.sender);
        let mut gains = gains.into_iter();
        gains.try_for_each(|(own, text)| self.check_text(grid, own, text))
    }

    fn new_texts<P: AnyChat>(
        &mut self,
        grid: &Grid<P>,
        server: usize,
    ) -> Result<Vec<Text>, String> {
        let Some(chat) = grid.chat(server) else {
            return Ok(Vec::new());
        };
        let key = (server, grid.last_sent[server].incarnation);
        let seen = self.logs.entry(key).or_insert_with(|| SeenLog {
            since: self.checks,
            ..SeenLog::default()
        });
        let mut gain = Vec::new();
        while let from = (seen.text.len() + gain.len()) as u64
            && from < chat.bytes()
        {
            gain.extend_from_slice(chat.shared(from, chat.bytes()));
        }
        let gain = String::from_utf8_lossy(&gain);
        seen.text += &gain;
        let parse = |entry| {
            Text::parse(entry).ok_or_else(|| format!("1: server {server} has invented {entry:.60}"))
        };
        let entries = gain.split(',').filter(|entry| !entry.is_empty());
        entries.map(parse).collect()
    }

    /// Checks the next text in the log of the server whose client has last sent `own`.
    fn check_text<P: AnyChat>(&mut self, grid: &Grid<P>, own: Text, text: Text) -> Verdict {
        let server = own.sender;
        let seen = self.logs.entry((server, own.incarnation)).or_default();
        let last = seen.last.insert(text.sender, text);
        let is_own = (text.sender, text.incarnation) == (server, own.incarnation);
        if is_own && text <= own {
            self.accepted.insert(text, self.checks);
        }
        let mut excuses = |count: u32| {
            let skipped = seen.skipped.entry(text.sender).or_default();
            *skipped += u64::from(count);
            count == 0 || *skipped <= grid.may_lack(server, text.sender)
        };
        let fault = match (self.accepted.get(&text), last) {
            (None, _) => "1: nobody has broadcast it",
            (Some(when), _) if *when < seen.since => "8: it is older than this incarnation",
            (_, Some(last)) if text.incarnation < last.incarnation => "4: it is of an older sender",
            (_, Some(last)) if text <= last => "2: it is a duplicate, or late",
            (_, Some(last))
                if text.incarnation == last.incarnation
                    && !excuses(text.number - last.number - 1) =>
            {
                "3: it skips a text"
            }
            (_, None) if is_own && text.number != 1 => "5: it skips a text of the server's own",
            _ => return Ok(()),
        };
        Err(format!(
            "{text} at server {server} violates property {fault}"
        ))
    }
}
