//! The HTML of the web UI, and the frames that it draws.

use crate::grid::{Grid, Recent};
use crate::history::LastFrame;
use crate::lines::excerpt;
use crate::message_index::{LoggedMessage, MAX_TEXT};
use crate::playlist::effect;
use crate::server::Status;
use crate::settings::{Protocol, Source};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::fmt::Write;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

const BODY: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPTS: [&str; 18] = [
    include_str!("page/model.js"),
    include_str!("page/stage.js"),
    include_str!("page/panels.js"),
    include_str!("page/agents.js"),
    include_str!("page/queries.js"),
    include_str!("page/filter.js"),
    include_str!("page/runs.js"),
    include_str!("page/work.js"),
    include_str!("page/entities.js"),
    include_str!("page/overview.js"),
    include_str!("page/rooms.js"),
    include_str!("page/continuity.js"),
    include_str!("page/notes.js"),
    include_str!("page/identity.js"),
    include_str!("page/commands.js"),
    include_str!("page/chat.js"),
    include_str!("page/delivery.js"),
    include_str!("page/page.js"),
];

/// The number of frames (JSON updates for the browser) from one key frame, which has the complete
/// state, to the next.
const KEY: u32 = 50;
/// The maximum number of message entries in a frame. Messages beyond it are only counted.
const MAX_MESSAGES: usize = 80;
/// The maximum number of rows in the logs. A grid of more than five servers has fewer.
pub(crate) const MAX_ROWS: usize = 40;
/// The interval at which the percentiles of the delivery latency are computed.
const MEASURE: Duration = Duration::from_secs(1);

/// Returns the last part of a path.
fn name(path: &Path) -> Cow<'_, str> {
    path.file_name()
        .unwrap_or(path.as_os_str())
        .to_string_lossy()
}

/// Returns the web UI's HTML. Its script and style carry `nonce`, without which the browser blocks
/// them.
pub(crate) fn html(nonce: &str) -> String {
    let mut page =
        String::from("<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n");
    page.push_str("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n");
    page.push_str("<meta name=\"color-scheme\" content=\"light dark\">\n<title>Chatroom</title>\n");
    let _ = write!(
        page,
        "<style nonce=\"{nonce}\">\n{STYLE}</style>\n</head>\n<body>\n{BODY}"
    );
    let _ = write!(
        page,
        "<script nonce=\"{nonce}\">\n\"use strict\";\n(() => {{\n"
    );
    page.extend(SCRIPTS);
    page.push_str("})();\n</script>\n</body>\n</html>\n");
    page
}

impl Grid {
    /// Returns whether the web UI shows agents. It does not for a recording.
    fn has_agents(&self) -> bool {
        let is_recorded = matches!(self.settings.source, Source::Recorded(_));
        self.settings.protocol == Protocol::Agents && !is_recorded
    }

    /// Returns the information that a browser needs before the first frame.
    pub(crate) fn about(&self) -> String {
        // The time of the newest frame so far. The page animates only later frames.
        let past = self.last_frame.borrow().at;
        let protocol = self.settings.protocol;
        let (kind, origin) = match &self.settings.source {
            Source::Started(started) => ("started", started.runtime.into()),
            Source::Foreign(foreign) => ("started", name(&foreign.directory)),
            Source::Watched(watched) => ("watched", (&*watched.name).into()),
            Source::Recorded(_) => ("recorded", "recorded".into()),
            Source::Script(script) => match self.replayed_at.get() {
                None => ("started", (&*script.name).into()),
                Some(_) => ("recorded", (&*script.name).into()),
            },
        };
        let shows_texts = protocol.is_chat() || protocol == Protocol::Paxos;
        // Decisions appear only in the logs of our servers.
        let shows_decisions =
            protocol == Protocol::Commit && !self.is_watched() && self.foreign().is_none();
        let is_script = matches!(self.settings.source, Source::Script(_));
        let has_logs = shows_texts || (!is_script && (shows_decisions || kind == "recorded"));
        let servers = self.servers.borrow();
        let unrecorded = servers.iter().enumerate();
        let unrecorded = unrecorded.filter(|(_, server)| server.is_unrecorded);
        let unrecorded: Vec<usize> = unrecorded.map(|(id, _)| id).collect();
        json!({
            "unrecorded": unrecorded, "agents": self.has_agents(),
            "planted": self.shop_servers.as_ref().and_then(|shop| shop.injected_bug).map(|bug| [bug.name(), bug.about()]),
            "servers": self.n(), "protocol": protocol.name(), "kind": kind, "origin": origin,
            // Only our servers tell clients about each message as it arrives.
            "rooms": protocol.is_chat() && self.foreign().is_none(),
            "may": self.may(), "addresses": self.addresses, "logs": has_logs, "step": self.step.get().as_millis() as u64, "past": past,
        })
        .to_string()
    }

    /// Adds a frame to the history.
    ///
    /// A frame is a JSON object with these fields, to which `put_agents` adds more:
    ///
    /// - `t`: the milliseconds since the start
    /// - `k`: present only in a key frame, which has the complete state
    /// - `s`: `[STATUS, INCARNATION, LEADS]` for each server, where `LEADS` is a label for a leader
    ///   and otherwise null; if it is not ready, also the reason and whether it lacks a quorum
    /// - `w`: a digit for each link direction: the sum of 1 if the receiver hears the sender, 2 if
    ///   the direction is blocked, and 4 if it is delayed
    /// - `g`: the link delays, as `[FROM, TO, MILLISECONDS]`
    /// - `m`: the peer messages, as `LinkDirection::take_traffic` returns them
    /// - `x`: the last rows of the logs, as `[ID, MARKS, SENDER, TEXT]`, with a `mark` for each server
    /// - `l`: the length of each log
    /// - `z`: `[SERVER, COUNT, TEXTS]` for each stopped server that has unread texts, with the last few
    /// - `e`: the events
    /// - `r`: the numbers of new log entries, deliveries, peer messages and bytes
    /// - `q`: the median, 99th percentile and maximum delivery latency, in microseconds
    pub(crate) fn frame(&self) {
        let now = self.now();
        let mut last = self.last_frame.borrow_mut();
        let is_key = last
            .key
            .is_none_or(|key| now.duration_since(key) >= KEY * self.step.get());
        let mut frame = Map::new();
        last.at = self.elapsed().as_millis() as u64;
        frame.insert("t".into(), json!(last.at));
        if is_key {
            last.key = Some(now);
            frame.insert("k".into(), json!(1));
        }
        self.put_state(&mut frame, &mut last, is_key);
        self.put_messages(&mut frame, &mut last, now);
        self.put_logs(&mut frame, &mut last, is_key);
        if self.has_agents() {
            self.put_agents(&mut frame, is_key);
        }
        let recent = self.recent.take();
        put_recent(&mut frame, &mut last, recent, now);
        let json = Value::Object(frame).to_string();
        self.history.borrow_mut().push(is_key, json);
    }

    fn put_state(&self, frame: &mut Map<String, Value>, last: &mut LastFrame, is_key: bool) {
        let all = self.servers.borrow();
        let servers = all.iter().map(|server| {
            match server
                .unready
                .as_ref()
                .filter(|_| server.status == Status::Up)
            {
                None => json!([server.status as u8, server.incarnation, server.leads]),
                reason => json!([
                    server.status as u8,
                    server.incarnation,
                    server.leads,
                    reason,
                    server.lacks_quorum
                ]),
            }
        });
        let servers = Value::Array(servers.collect());
        let mut directions = String::new();
        let mut lags = Vec::new();
        for from in 0..self.n() {
            for to in 0..self.n() {
                let direction = self.direction(from, to);
                let lag = direction.lag.get().as_millis() as u64;
                let bits = u8::from(direction.is_heard())
                    | u8::from(direction.cut.get()) << 1
                    | u8::from(lag > 0) << 2;
                directions.push(char::from(b'0' + bits));
                if lag > 0 {
                    lags.push(json!([from, to, lag]));
                }
            }
        }
        let links = json!([directions, lags]);
        if is_key || servers != last.servers {
            frame.insert("s".into(), servers.clone());
            last.servers = servers;
        }
        if is_key || links != last.links {
            frame.insert("w".into(), links[0].clone());
            frame.insert("g".into(), links[1].clone());
            last.links = links;
        }
    }

    fn put_messages(&self, frame: &mut Map<String, Value>, last: &mut LastFrame, now: Instant) {
        let n = self.n();
        let mut all = Vec::new();
        for step in 0..n * n {
            let index = (step + last.next_direction) % (n * n);
            let from = index / n;
            let to = index % n;
            let before = all.len();
            self.direction(from, to)
                .take_traffic(from, to, now, &mut all);
            if before < MAX_MESSAGES && all.len() >= MAX_MESSAGES {
                last.next_direction = index;
            }
            all.truncate(MAX_MESSAGES);
        }
        if !all.is_empty() {
            frame.insert("m".into(), Value::Array(all));
        }
    }

    fn put_logs(&self, frame: &mut Map<String, Value>, last: &mut LastFrame, is_key: bool) {
        let texts = self.texts.borrow();
        let rows = texts.last((5 * MAX_ROWS / self.n()).clamp(10, MAX_ROWS));
        let rows = rows.into_iter().map(|row| {
            let marks: String = (0..self.n()).map(|id| self.mark(id, row)).collect();
            let sender = row.sender.map_or(-1, |sender| sender as i64);
            json!([row.id, marks, sender, excerpt(&row.text, MAX_TEXT)])
        });
        let servers = self.servers.borrow();
        let unread = servers.iter().map(|server| &server.waiting).enumerate();
        let unread = unread
            .filter(|(_, texts)| !texts.is_empty())
            .map(|(id, texts)| json!([id, texts.len(), texts[texts.len().saturating_sub(3)..]]));
        let logs = json!([
            rows.collect::<Value>(),
            texts.lengths,
            unread.collect::<Value>()
        ]);
        if is_key || logs != last.logs {
            for (index, name) in ["x", "l", "z"].into_iter().enumerate() {
                frame.insert(name.into(), logs[index].clone());
            }
            last.logs = logs;
        }
    }

    /// Returns `+` if a server has a message, `~` if it got it after a later row, `-` if it lacks
    /// it, and `?` if that is unknown or, for an aborted transaction, means nothing.
    fn mark(&self, id: usize, row: &LoggedMessage) -> char {
        let server = &self.servers.borrow()[id];
        let is_unknown =
            server.status == Status::Down || server.is_unrecorded || server.is_replaying;
        let is_abort = self.settings.protocol == Protocol::Commit && effect(&row.text).is_none();
        match row.is_at(id) {
            true if row.late >> id & 1 == 1 => '~',
            true => '+',
            false if is_unknown || is_abort => '?',
            false => '-',
        }
    }
}

fn put_recent(frame: &mut Map<String, Value>, last: &mut LastFrame, recent: Recent, now: Instant) {
    let Recent {
        mut events,
        suppressed,
        texts,
        deliveries,
        messages,
        bytes,
        delays,
    } = recent;
    if suppressed > 0 {
        events.push(json!([
            frame["t"],
            -1,
            "warn",
            format!("suppressed {suppressed} more events")
        ]));
    }
    if !events.is_empty() {
        frame.insert("e".into(), Value::Array(events));
    }
    if bytes > 0 || deliveries > 0 {
        frame.insert("r".into(), json!([texts, deliveries, messages, bytes]));
    }
    last.delays.extend(delays);
    if last
        .measured
        .is_none_or(|at| now.duration_since(at) >= MEASURE)
    {
        last.measured = Some(now);
        let mut delays = std::mem::take(&mut last.delays);
        delays.sort_unstable();
        if let Some(most) = delays.last() {
            let part = |share: usize| delays[(delays.len() - 1) * share / 100];
            frame.insert("q".into(), json!([part(50), part(99), most]));
        }
    }
}

/// A reader of the history, which begins at the first kept frame.
pub(crate) struct FrameReader {
    next: u64,
}

impl FrameReader {
    /// The number of frames that a reader may fall behind before it skips to the latest key frame.
    const BEHIND: u64 = 100;

    pub(crate) fn new(grid: &Grid) -> (Self, String) {
        let (first, _) = grid.history.borrow().range();
        (Self { next: first }, grid.about())
    }

    /// Returns the next frame, or `None` if there is none yet. `live` is whether the reader has
    /// caught up.
    pub(crate) fn next(&mut self, grid: &Grid, live: bool) -> Option<Rc<str>> {
        let history = grid.history.borrow();
        let (first, end) = history.range();
        if self.next < first || (live && end - self.next > Self::BEHIND) {
            self.next = history.latest_key();
        }
        let frame = history.get(self.next)?;
        self.next += 1;
        Some(frame)
    }
}
