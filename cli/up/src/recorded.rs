//! Replays a past run of a grid for the web UI, from recordings or from the trace of a simulation.

use crate::decisions::{Decisions, LogEntry};
use crate::grid::Grid;
use crate::history::FRAME;
use crate::lines::Lines;
use crate::message_index::LoggedMessage;
use crate::playlist::effect;
use crate::recorded_event::RecordedEvent;
use crate::server::{Server, Status};
use crate::settings::Protocol;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The target number of frames (updates of the web UI) in a run. A short run has fewer and a long
/// one more, because a frame lasts from `MIN_FRAME` to [`FRAME`].
const FRAMES: u32 = 2_000;
/// The minimum duration of a frame.
const MIN_FRAME: Duration = Duration::from_millis(1);

/// The state of the links during a replay.
struct Links {
    /// The incomplete line that each server has sent over each link.
    lines: BTreeMap<(u64, usize), Lines>,
    /// Who hears whom: the receiver, the sender and the link.
    heard: BTreeSet<(usize, usize, u64)>,
    /// The incomplete line that each server has read from each link. `None` if the events include
    /// deliveries, which recordings of servers do not.
    read: Option<BTreeMap<(u64, usize), Lines>>,
    decisions: Decisions,
}

impl Grid {
    /// Creates all frames of the run.
    pub(crate) fn replay(self: &Rc<Self>, events: &[RecordedEvent]) {
        let last = events.last().map_or(Duration::ZERO, |event| event.at);
        let step = (last / FRAMES).clamp(MIN_FRAME, FRAME);
        self.step.set(step);
        self.history.borrow_mut().keep_all();
        let has = |id: usize, started: bool| {
            let own = events.iter().filter(|event| event.server() == Some(id));
            own.into_iter()
                .any(|event| !started || event.kind == "started")
        };
        for (id, server) in self.servers.borrow_mut().iter_mut().enumerate() {
            server.status = Status::Down;
            server.is_unrecorded = has(id, false) && !has(id, true);
        }
        let mut delivered = events.iter().filter(|event| event.kind == "event");
        let reports_deliveries = delivered.any(|event| event.text.starts_with("delivered "));
        let mut links = Links {
            lines: BTreeMap::new(),
            heard: BTreeSet::new(),
            read: (!reports_deliveries && self.settings.protocol == Protocol::Chat)
                .then(BTreeMap::new),
            decisions: Decisions::new(self.n()),
        };
        let mut next = step;
        for event in events {
            while event.at >= next {
                self.replayed_at.set(Some(next));
                self.frame();
                next += step;
            }
            self.replayed_at.set(Some(event.at));
            self.apply_event(event, &mut links);
        }
        self.replayed_at.set(Some(next));
        self.frame();
    }

    fn apply_event(&self, event: &RecordedEvent, links: &mut Links) {
        let Some(id) = event.server().filter(|id| *id < self.n()) else {
            return self.apply_other_event(event);
        };
        match (&*event.kind, event.peer(), event.link) {
            ("started", ..) => {
                let incarnation = self.servers.borrow()[id].incarnation + 1;
                self.servers.borrow_mut()[id] = Server {
                    status: Status::Up,
                    incarnation,
                    ..Server::default()
                };
                self.begin_log(id);
                self.deliver_all(id, links.decisions.log(id));
                if incarnation > 1 {
                    self.report(Some(id), "done", "restarted");
                }
            }
            ("killed" | "crashed" | "done" | "failed" | "record-end", ..) => {
                self.set_status(id, Status::Down, &event.text);
                self.end_reception(links, |to, _, _| to == id);
            }
            ("paused", ..) => self.set_status(id, Status::Stopped, &event.text),
            ("resumed", ..) => self.set_status(id, Status::Up, &event.text),
            ("event", ..) => self.handle_event(id, &event.text, links),
            ("sent", Some(peer), Some(link)) if peer < self.n() => {
                let lines = links.lines.entry((link, id)).or_default();
                // A trace writes a newline as the two characters `\n`.
                let bytes = event.text.replace("\\n", "\n");
                self.inspect(self.direction(id, peer), lines, bytes.as_bytes());
                if self.is_unrecorded(id) {
                    self.servers.borrow_mut()[id].status = Status::Up;
                }
                if self.is_unrecorded(peer) {
                    links.heard.insert((peer, id, link));
                    self.direction(id, peer).set_heard(true);
                }
            }
            ("received", peer, Some(link)) => {
                let peer = peer.filter(|peer| *peer < self.n());
                if let Some(peer) = peer {
                    links.heard.insert((id, peer, link));
                    self.direction(peer, id).set_heard(true);
                }
                if let Some(read) = &mut links.read {
                    let lines = read.entry((link, id)).or_default();
                    self.read(id, peer.is_some(), lines, &event.text);
                }
            }
            ("closed" | "finished" | "broken", _, Some(link)) => {
                self.end_reception(links, |to, from, on| {
                    on == link && (to == id || (from == id && self.is_unrecorded(to)))
                });
            }
            _ => {}
        }
    }

    /// Adds the messages that a server of the chat read from a peer or a client to its log.
    fn read(&self, id: usize, from_peer: bool, lines: &mut Lines, text: &str) {
        lines.read(text.replace("\\n", "\n").as_bytes(), |line| {
            let line = String::from_utf8_lossy(line);
            let word = if from_peer { "msg " } else { "broadcast " };
            let Some(rest) = line.trim_start().strip_prefix(word) else {
                return;
            };
            match rest.split_once(' ') {
                Some((sender, text)) if from_peer => self.deliver(id, sender.parse().ok(), text),
                _ => self.deliver(id, Some(id), rest.trim_end()),
            }
        });
    }

    /// Handles a change of the network by a simulation's plan, or the traffic of a client of a
    /// protocol other than the chat.
    fn apply_other_event(&self, event: &RecordedEvent) {
        let mut words = event.text.split(' ');
        match (&*event.kind, words.next()) {
            ("change", Some(word @ ("cut" | "mend" | "lag"))) => {
                let direction = words.next().unwrap_or_default();
                let is_both = direction.contains('=');
                let mut ends = direction.split(['=', '>']).map(str::parse::<usize>);
                let (Some(Ok(from)), Some(Ok(to))) = (ends.next(), ends.next()) else {
                    return;
                };
                if from.max(to) >= self.n() {
                    return;
                }
                let lag = words.next().and_then(|micros| micros.parse().ok());
                let back = is_both.then_some((to, from));
                for (from, to) in [Some((from, to)), back].into_iter().flatten() {
                    let direction = self.direction(from, to);
                    match word {
                        "lag" => direction.lag.set(Duration::from_micros(lag.unwrap_or(0))),
                        _ => direction.cut.set(word == "cut"),
                    }
                }
                self.report(None, "done", &event.text);
            }
            ("sent", _) if !self.settings.protocol.is_chat() => {
                self.report(event.peer(), "done", &format!("sent: {}", event.text));
            }
            ("received", _) if !self.settings.protocol.is_chat() => {
                self.report(event.peer(), "reply", &event.text);
            }
            _ => {}
        }
    }

    /// Returns whether only the recordings of other servers show this one.
    fn is_unrecorded(&self, id: usize) -> bool {
        self.servers.borrow()[id].is_unrecorded
    }

    fn set_status(&self, id: usize, status: Status, text: &str) {
        let server = &mut self.servers.borrow_mut()[id];
        server.status = status;
        if status == Status::Down {
            server.leads = None;
        }
        self.report(Some(id), "done", text);
    }

    fn deliver_all(&self, id: usize, entries: &[LogEntry]) {
        for (sender, text) in entries {
            self.deliver(id, Some(*sender), text);
        }
    }

    fn handle_event(&self, id: usize, text: &str, links: &mut Links) {
        let delivered = text.strip_prefix("delivered ");
        if let Some((from, text)) = delivered.and_then(|rest| rest.split_once(": ")) {
            let sender = from
                .split(' ')
                .next()
                .and_then(|sender| sender.parse().ok());
            return self.deliver(id, sender, text);
        }
        let gained = links.decisions.handle(id, text, self.settings.protocol);
        self.deliver_all(id, gained);
        if text.starts_with("decided ") {
            return;
        }
        // A recording has no playlists to ask for, so a copy counts as all commits so far.
        if text.starts_with("copied a playlist") {
            let has = |row: &LoggedMessage| row.is_at(id) || effect(&row.text).is_some();
            self.texts.borrow_mut().revise(id, has);
        }
        let is_decision = text.starts_with("commit ") || text.starts_with("abort ");
        self.handle_log_line(id, if is_decision { "DEBUG" } else { "INFO" }, text);
    }

    /// Records that the receivers selected by `ends` no longer hear the senders.
    fn end_reception(&self, links: &mut Links, ends: impl Fn(usize, usize, u64) -> bool) {
        let ended = |(to, from, link): &(usize, usize, u64)| ends(*to, *from, *link);
        let gone: Vec<_> = links.heard.iter().copied().filter(ended).collect();
        for each @ (to, from, _) in gone {
            links.heard.remove(&each);
            let mut rest = links.heard.range((to, from, 0)..=(to, from, u64::MAX));
            self.direction(from, to).set_heard(rest.next().is_some());
            // Nothing shows the end of a server without a recording, except that nobody hears it.
            let is_heard = (0..self.n()).any(|to| self.direction(from, to).is_heard());
            if self.is_unrecorded(from) && !is_heard {
                self.servers.borrow_mut()[from].status = Status::Down;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Settings, Source};
    use serde_json::Value;
    use serde_json::json;
    use smol::LocalExecutor;

    fn event(at: u64, lane: &str, kind: &str, peer: Option<&str>, text: &str) -> RecordedEvent {
        let line = json!({
            "step": 0, "at": at, "lane": lane, "kind": kind, "link": peer.map(|_| 0), "peer": peer, "text": text,
        });
        RecordedEvent::parse(&line.to_string()).unwrap()
    }

    /// Returns a grid with all frames of a run.
    fn replay(servers: u16, events: Vec<RecordedEvent>) -> Rc<Grid> {
        let settings = Settings {
            servers,
            protocol: Protocol::Chat,
            port: 0,
            source: Source::Recorded(events),
        };
        let grid = Grid::new(settings, None, Rc::new(LocalExecutor::new())).unwrap();
        grid.begin().unwrap();
        grid
    }

    #[test]
    fn frames_show_the_events_of_a_trace() {
        let events = vec![
            event(0, "server0", "started", None, "incarnation 0"),
            event(0, "server1", "started", None, "incarnation 0"),
            event(
                1_000,
                "server0",
                "sent",
                Some("server1"),
                "ping 0\\nhello msg 1 2 7\\nms",
            ),
            event(2_000, "server0", "sent", Some("server1"), "g 0 hi\\n"),
            event(3_000, "server1", "received", Some("server0"), "ping 0\\n"),
            event(3_500, "server1", "event", None, "delivered 0 on 0.1: hi"),
            event(4_500, "plan", "change", None, "cut 0=1"),
            event(5_500, "server1", "killed", None, "killed (Rst)"),
        ];
        assert_eq!(RecordedEvent::grid(&events), (2, Protocol::Chat));
        let grid = replay(2, events);
        let frames = || {
            let history = grid.history.borrow();
            let all = (0..).map_while(move |number| history.get(number));
            all.map(|frame| serde_json::from_str::<Value>(&frame).unwrap())
                .collect::<Vec<_>>()
        };
        let frames = frames();
        assert_eq!(frames.len(), 6, "one a millisecond");
        assert_eq!(frames[0]["s"], json!([[2, 1, null], [2, 1, null]]));
        assert_eq!(frames[2]["m"], json!([[0, 1, "msg", 1, "hi", 1]]));
        assert_eq!(frames[3]["w"], "0100", "1 considers 0 up");
        assert_eq!(frames[3]["x"], json!([[0, "-+", 0, "hi"]]));
        assert_eq!(frames[4]["w"], "0320", "both directions are cut");
        assert_eq!(frames[5]["s"][1][0], 0);
        assert_eq!(frames[5]["w"], "0220", "a killed server receives nothing");
    }

    #[test]
    fn logs_are_rebuilt_from_recorded_input() {
        let events = vec![
            event(0, "server0", "started", None, "recorded"),
            event(0, "server1", "started", None, "recorded"),
            event(
                1_000,
                "server0",
                "received",
                Some("client0/0"),
                "broadcast hi all\\nget\\n",
            ),
            event(
                2_000,
                "server1",
                "received",
                Some("server0"),
                "ping 0\\nmsg 0 hi all\\nms",
            ),
        ];
        let grid = replay(2, events);
        let frame = grid.history.borrow().get(2).unwrap();
        let frame: Value = serde_json::from_str(&frame).unwrap();
        assert_eq!(frame["x"], json!([[0, "++", 0, "hi all"]]));
        assert_eq!(frame["l"], json!([1, 1]));
    }

    #[test]
    fn a_server_without_a_recording_is_shown_as_others_saw_it() {
        let events = vec![
            event(0, "server0", "started", None, "recorded"),
            event(1_000, "server1", "sent", Some("server0"), "ping 1\\n"),
            event(1_000, "server0", "received", Some("server1"), "ping 1\\n"),
            event(2_000, "server0", "sent", Some("server1"), "ping 0\\n"),
            event(4_000, "server0", "closed", Some("server1"), "0.0"),
        ];
        let grid = replay(3, events);
        let frame = |number| {
            let frame = grid.history.borrow().get(number).unwrap();
            serde_json::from_str::<Value>(&frame).unwrap()
        };
        assert_eq!(frame(1)["s"][1][0], Status::Up as u8);
        assert_eq!(frame(2)["w"], "010100000", "both hear each other");
        assert_eq!(frame(4)["s"][1][0], Status::Down as u8);
        assert_eq!(frame(4)["w"], "000000000");
        // Server 2 took no part.
        assert!(grid.about().contains("\"unrecorded\":[1]"));
    }

    #[test]
    fn invalid_trace_lines_are_rejected() {
        for line in [
            "",
            "{}",
            "[1]",
            "seed 7",
            r#"{"at":-1,"lane":"plan","kind":"change","text":""}"#,
        ] {
            assert_eq!(RecordedEvent::parse(line), None, "{line}");
        }
    }
}
