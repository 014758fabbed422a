//! Human-readable traces. An observer records the events of a run, which can then be written as
//! text, as JSON lines or for ShiViz. Each record has a vector clock, which shows what could have
//! caused what.

mod excerpt;
mod kind;
mod messages;
mod states;
mod unsynced;
mod write;

pub(crate) use excerpt::stretches;
pub use kind::RecordKind;
pub(crate) use messages::{Fate, Loss};
pub use write::Format;
pub(crate) use write::write_json_string;

use crate::names::{Client, Host, Incarnation, Peer};
use crate::observer::{Cause, Context, DiskEvent, Event, Observer, Violation};
use crate::plan::{Change, DiskFault};
use chatroom_machine::Instant;
use chatroom_machine::{Event as MachineEvent, Level, LinkNews, Machine, Volume, VolumeId};
use excerpt::Excerpt;
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write};
use unsynced::DescribeRecord;

/// How many bytes of a message are shown.
const SHOWN: usize = 160;
/// How many words a [`gist`] has.
pub(crate) const GIST: usize = 3;

/// The lane of a space-time diagram to which a record belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The changes that the plan makes.
    Plan,
    /// A host, across all of its incarnations.
    Host(Host),
    /// An external client.
    Client(Client),
}

/// Formatted as one word: `plan`, `server2`, `client2/0`.
impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plan => f.write_str("plan"),
            Self::Host(host) => write!(f, "server{host}"),
            Self::Client(client) => write!(f, "client{client}"),
        }
    }
}

impl Lane {
    /// Returns the host of the lane: the host itself, or the one that the client connects to.
    #[must_use]
    pub(crate) const fn host(self) -> Option<Host> {
        match self {
            Self::Plan => None,
            Self::Host(host) => Some(host),
            Self::Client(client) => Some(client.host),
        }
    }
}

impl From<Peer> for Lane {
    fn from(peer: Peer) -> Self {
        match peer {
            Peer::Host(who) => Self::Host(who.host),
            Peer::Client(client) => Self::Client(client),
        }
    }
}

/// An event, ready to be displayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The number of the event in the run, which is its index in [`Recorder::records`] if the
    /// recorder observed the run from its start.
    pub step: u64,
    /// When it happened.
    pub at: Instant,
    /// The lane it happened in.
    pub lane: Lane,
    /// The incarnation of the host.
    pub incarnation: Option<u32>,
    /// The kind of event.
    pub kind: RecordKind,
    /// The link that the event concerns.
    pub link: Option<u64>,
    /// The other side of `link`, if known.
    pub peer: Option<Lane>,
    /// The range of bytes in this direction of the link (`sent`, `received`).
    pub range: Option<(u64, u64)>,
    /// A description of the event, in one line.
    pub text: String,
    /// The change that the plan made (`change`).
    pub change: Option<Change>,
    /// The steps in other lanes that caused this event. Received bytes point to the steps that sent
    /// them, the end of a connection points to the step that ended it, and an accepted connection
    /// points to the dial.
    pub from: Vec<u64>,
    /// The vector clock after the event: pairs of an index into [`Recorder::lanes`] and a count,
    /// ascending.
    pub clock: Vec<(u32, u64)>,
}

/// What a report must know about a record, beyond its text.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tag {
    /// An event of a machine.
    Event {
        level: Level,
        kind: &'static str,
        news: Option<LinkNews>,
    },
    /// The end of the recovery of a volume that had records.
    Recovery,
}

/// A write of which some bytes are still unread.
#[derive(Clone, Copy, Debug)]
struct PendingWrite {
    start: u64,
    end: u64,
    record: usize,
}

/// The two sides of a link, dialler first.
#[derive(Clone, Debug)]
struct Ends {
    peers: [Option<Peer>; 2],
    /// The record of the dial, and those of each side's close.
    dialled: Option<usize>,
    closed: [Option<usize>; 2],
    writes: [VecDeque<PendingWrite>; 2],
    /// How far each side's stream has been read.
    read: [u64; 2],
}

/// An observer that keeps a [`Record`] of every event. Its memory grows with the run: use it for
/// single runs that somebody wants to read, not for sweeps.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    /// The records.
    pub records: Vec<Record>,
    /// The lanes, in the order of their first events.
    pub lanes: Vec<Lane>,
    /// How many records were added.
    added: usize,
    clocks: Vec<BTreeMap<u32, u64>>,
    links: BTreeMap<u64, Ends>,
    ended: BTreeMap<Incarnation, usize>,
    /// The bytes of each read and write, and the tags, by record index.
    pub(crate) payloads: BTreeMap<usize, Box<[u8]>>,
    pub(crate) tags: BTreeMap<usize, Tag>,
    /// The protocol's messages that each read or write between servers completes, once they are
    /// [named](Self::name_messages).
    pub(crate) messages: Option<BTreeMap<usize, Vec<String>>>,
    /// The messages that never arrived, once they are named.
    pub(crate) losses: Vec<Loss>,
    /// The latest descriptions of each server's state, each with the index from which it holds.
    pub(crate) states: BTreeMap<Host, VecDeque<(usize, String)>>,
    /// See [`World::describe_settings`](crate::engine::World::describe_settings).
    pub(crate) settings: Option<String>,
    /// The records that a host had not synced when the change at this index killed it.
    pub(crate) unsynced: BTreeMap<usize, Vec<String>>,
    /// The number of the first record that is not durable, in each volume of each host.
    first_unsynced: BTreeMap<(Host, VolumeId), u64>,
    /// The volumes of each host's machine.
    pub(crate) volumes: BTreeMap<Host, &'static [Volume]>,
    /// See [`narrate`](Self::narrate).
    pub(crate) narration: Vec<(Instant, String, String)>,
    /// What is kept of a long run. `None` keeps everything.
    excerpt: Option<Excerpt>,
    /// How many events were left out.
    pub(crate) skipped: u64,
}

struct Draft {
    lane: Lane,
    incarnation: Option<u32>,
    kind: RecordKind,
    link: Option<u64>,
    range: Option<(u64, u64)>,
    text: String,
    change: Option<Change>,
    from: Vec<usize>,
}

impl Draft {
    fn of_plan(kind: RecordKind, text: String) -> Self {
        Self {
            lane: Lane::Plan,
            incarnation: None,
            kind,
            link: None,
            range: None,
            text,
            change: None,
            from: Vec::new(),
        }
    }

    fn of(who: Incarnation, kind: RecordKind, text: String) -> Self {
        Self {
            lane: Lane::Host(who.host),
            incarnation: Some(who.number),
            ..Self::of_plan(kind, text)
        }
    }

    fn of_client(client: Client, kind: RecordKind, text: String) -> Self {
        Self {
            lane: Lane::Client(client),
            ..Self::of_plan(kind, text)
        }
    }

    fn on(self, link: u64) -> Self {
        Self {
            link: Some(link),
            ..self
        }
    }

    fn bytes(self, link: u64, offset: u64, bytes: &[u8]) -> Self {
        Self {
            link: Some(link),
            range: Some((offset, offset + bytes.len() as u64)),
            text: shown(bytes),
            ..self
        }
    }
}

impl<M: Machine> Observer<M> for Recorder {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.add(context, event, &|_, _| None);
        Ok(())
    }
}

impl Recorder {
    pub(crate) fn add<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
        describe: DescribeRecord<'_>,
    ) {
        if let Event::Change {
            change: Change::Kill(host, _) | Change::Disk(host, DiskFault::PowerCut),
        } = event
            && let Some(machine) = context.machine(*host)
        {
            let texts = self.describe_unsynced(*host, machine, describe);
            self.unsynced.insert(self.records.len(), texts);
        } else if let Event::Disk { who, event } = *event {
            self.note_durable(who.host, event);
            if let Some(machine) = context.machine(who.host) {
                self.volumes.insert(who.host, machine.volumes());
            }
        }
        if self.admits(context.step, event) {
            let draft = self.draft(event);
            self.push(context.now, context.step, draft);
        }
    }

    /// Records an event that no engine reported, such as one from a recording. Events must come in
    /// chronological order, and each cause before its effects.
    pub fn record<N: MachineEvent>(&mut self, at: Instant, event: &Event<'_, N>) {
        let draft = self.draft(event);
        self.push(at, self.records.len() as u64, draft);
    }

    /// Records something for which there is no [`Event`], described by `text`. Control characters,
    /// such as line breaks, are escaped.
    pub fn record_text(&mut self, at: Instant, who: Incarnation, kind: RecordKind, text: &str) {
        let draft = Draft::of(who, kind, one_line(text));
        self.push(at, self.records.len() as u64, draft);
    }

    /// Adds a line to the timeline of a [`Failure`](crate::failure::Failure), for a subject that
    /// simulates and checks its clients outside the engine. The timeline then shows these lines
    /// instead of the clients' raw bytes and the marks on violating events. Lines may be added in
    /// any order, and do not appear in traces. For a fault, use `plan` as the actor.
    pub fn narrate(&mut self, at: Instant, actor: &str, text: &str) {
        self.narration.push((at, one_line(actor), one_line(text)));
        self.trim_narration();
    }

    /// Returns whether the indices of the records still hold. A user may have removed some.
    pub(crate) const fn is_whole(&self) -> bool {
        self.records.len() == self.added
    }

    fn draft<N: MachineEvent>(&mut self, event: &Event<'_, N>) -> Draft {
        let tag = match event {
            Event::Emitted { event, .. } => Some(Tag::Event {
                level: event.level(),
                kind: event.kind().0,
                news: event.link_news(),
            }),
            Event::Disk {
                event: DiskEvent::RecoveryDone { next: 1.., .. },
                ..
            } => Some(Tag::Recovery),
            _ => None,
        };
        self.tags.extend(tag.map(|tag| (self.records.len(), tag)));
        // Only the text of a machine's event matters, so the rest is compiled once.
        let text = OnceCell::new();
        let event = event.map(|emitted| Some(text.get_or_init(|| emitted.to_string())));
        self.draft_of_text(&event.expect("every event has a text"))
    }

    fn draft_of_text(&mut self, event: &Event<'_, String>) -> Draft {
        let index = self.records.len();
        if let Event::Sent { bytes, .. }
        | Event::Received { bytes, .. }
        | Event::ClientSent { bytes, .. }
        | Event::ClientReceived { bytes, .. } = event
        {
            self.payloads.insert(index, (*bytes).into());
        }
        match event {
            Event::Change { change } => Draft {
                change: Some((*change).clone()),
                ..Draft::of_plan(RecordKind::Change, change.to_string())
            },
            Event::Over => Draft::of_plan(RecordKind::Over, "the end of the plan".to_owned()),
            Event::Disk { who, event } => {
                let volumes = self.volumes.get(&who.host).copied().unwrap_or_default();
                Draft::of(*who, event.kind(), event.named(volumes))
            }
            Event::Started { who } => Draft::of(
                *who,
                RecordKind::Started,
                format!("incarnation {}", who.number),
            ),
            Event::Ended { who, how } => {
                self.ended.insert(*who, index);
                let (kind, text) = match how {
                    crate::observer::Ending::Killed(mode) => {
                        (RecordKind::Killed, format!("killed ({mode:?})"))
                    }
                    crate::observer::Ending::Crashed => (RecordKind::Crashed, "crashed".to_owned()),
                    crate::observer::Ending::Done => {
                        (RecordKind::Done, "shut down in order".to_owned())
                    }
                    crate::observer::Ending::Failed => (
                        RecordKind::Failed,
                        "ended because its disk failed".to_owned(),
                    ),
                };
                Draft::of(*who, kind, text)
            }
            Event::Paused { who } => {
                Draft::of(*who, RecordKind::Paused, "stopped (SIGSTOP)".to_owned())
            }
            Event::Resumed { who } => {
                Draft::of(*who, RecordKind::Resumed, "continued (SIGCONT)".to_owned())
            }
            Event::Emitted { who, event, .. } => {
                Draft::of(*who, RecordKind::Event, one_line(event))
            }
            Event::Dialling {
                who,
                conn,
                to,
                host,
                link,
            } => {
                let ends = self.ends(*link);
                ends.peers[0] = Some(Peer::Host(*who));
                ends.dialled = Some(index);
                let to = host.map_or_else(
                    || format!("remote {}, which does not exist", to.0),
                    |host| Lane::Host(host).to_string(),
                );
                Draft::of(*who, RecordKind::Dialling, format!("{conn} to {to}")).on(*link)
            }
            Event::DialFailed { who, conn, link } => {
                Draft::of(*who, RecordKind::DialFailed, conn.to_string()).on(*link)
            }
            Event::Opened {
                who,
                conn,
                link,
                peer,
                listener,
                ..
            } => {
                self.connect(*link, *who, *peer, listener.is_some());
                let dial = self.ends(*link).dialled.filter(|_| listener.is_some());
                let text = match listener {
                    Some(listener) => format!("{conn} from {peer} at listener {}", listener.0),
                    None => format!("{conn} to {peer}"),
                };
                let mut draft = Draft::of(*who, RecordKind::Opened, text).on(*link);
                draft.from.extend(dial);
                draft
            }
            Event::Refused {
                who,
                listener,
                link,
            } => Draft::of(
                *who,
                RecordKind::Refused,
                format!("at listener {}", listener.0),
            )
            .on(*link),
            Event::Sent {
                who,
                link,
                offset,
                bytes,
                ..
            } => {
                self.add_write(*link, Peer::Host(*who), *offset, bytes.len());
                Draft::of(*who, RecordKind::Sent, String::new()).bytes(*link, *offset, bytes)
            }
            Event::Received {
                who,
                link,
                offset,
                bytes,
                ..
            } => {
                let from = self.consume_writes(*link, Peer::Host(*who), *offset, bytes.len());
                Draft {
                    from,
                    ..Draft::of(*who, RecordKind::Received, String::new())
                        .bytes(*link, *offset, bytes)
                }
            }
            Event::Lost {
                who,
                conn,
                link,
                loss,
                cause,
            } => {
                let mut draft = Draft::of(
                    *who,
                    kind_of(*loss),
                    format!("{conn}: {}", describe_cause(*cause)),
                )
                .on(*link);
                draft.from = self.cause_of_end(*link, Peer::Host(*who), Some(*cause));
                draft
            }
            Event::Closed { who, conn, link } => {
                self.add_close(*link, Peer::Host(*who));
                Draft::of(*who, RecordKind::Closed, conn.to_string()).on(*link)
            }
            Event::ClientOpened { client, link } => {
                self.ends(*link).peers[0] = Some(Peer::Client(*client));
                self.ends(*link).dialled = Some(index);
                Draft::of_client(*client, RecordKind::Opened, "connected".to_owned()).on(*link)
            }
            Event::ClientSent {
                client,
                link,
                offset,
                bytes,
            } => {
                self.add_write(*link, Peer::Client(*client), *offset, bytes.len());
                Draft::of_client(*client, RecordKind::Sent, String::new())
                    .bytes(*link, *offset, bytes)
            }
            Event::ClientReceived {
                client,
                link,
                offset,
                bytes,
            } => {
                let from = self.consume_writes(*link, Peer::Client(*client), *offset, bytes.len());
                Draft {
                    from,
                    ..Draft::of_client(*client, RecordKind::Received, String::new())
                        .bytes(*link, *offset, bytes)
                }
            }
            Event::ClientLost { client, link, loss } => {
                let mut draft =
                    Draft::of_client(*client, kind_of(*loss), "by the host".to_owned()).on(*link);
                draft.from = self.cause_of_end(*link, Peer::Client(*client), None);
                draft
            }
            Event::ClientClosed { client, link } => {
                self.add_close(*link, Peer::Client(*client));
                Draft::of_client(
                    *client,
                    RecordKind::Left,
                    "closed its connection".to_owned(),
                )
                .on(*link)
            }
        }
    }

    fn push(&mut self, at: Instant, step: u64, draft: Draft) {
        let lane = self.lane(draft.lane);
        let mut clock = std::mem::take(&mut self.clocks[lane]);
        for cause in &draft.from {
            for (other, count) in &self.records[*cause].clock {
                let known = clock.entry(*other).or_insert(0);
                *known = (*known).max(*count);
            }
        }
        *clock
            .entry(u32::try_from(lane).unwrap_or(u32::MAX))
            .or_insert(0) += 1;
        let record = Record {
            step,
            at,
            lane: draft.lane,
            incarnation: draft.incarnation,
            kind: draft.kind,
            link: draft.link,
            peer: draft
                .link
                .and_then(|link| self.other_lane(link, draft.lane)),
            range: draft.range,
            text: draft.text,
            change: draft.change,
            from: draft
                .from
                .iter()
                .map(|cause| self.records[*cause].step)
                .collect(),
            clock: clock.iter().map(|(lane, count)| (*lane, *count)).collect(),
        };
        self.clocks[lane] = clock;
        self.records.push(record);
        self.added += 1;
    }

    fn lane(&mut self, lane: Lane) -> usize {
        if let Some(index) = self.lanes.iter().position(|each| *each == lane) {
            return index;
        }
        self.lanes.push(lane);
        self.clocks.push(BTreeMap::new());
        self.lanes.len() - 1
    }

    fn ends(&mut self, link: u64) -> &mut Ends {
        self.links.entry(link).or_insert_with(|| Ends {
            peers: [None; 2],
            dialled: None,
            closed: [None; 2],
            writes: [VecDeque::new(), VecDeque::new()],
            read: [0; 2],
        })
    }

    fn connect(&mut self, link: u64, who: Incarnation, peer: Peer, has_accepted: bool) {
        let own = Peer::Host(who);
        self.ends(link).peers = if has_accepted {
            [peer, own]
        } else {
            [own, peer]
        }
        .map(Some);
    }

    fn other_lane(&self, link: u64, lane: Lane) -> Option<Lane> {
        let [one, two] = self
            .links
            .get(&link)?
            .peers
            .map(|peer| peer.map(Lane::from));
        if one == Some(lane) { two } else { one }
    }

    /// Returns which side of a link `peer` is.
    fn side(&mut self, link: u64, peer: Peer) -> usize {
        usize::from(self.ends(link).peers[0] != Some(peer))
    }

    fn add_write(&mut self, link: u64, by: Peer, start: u64, length: usize) {
        let end = start + length as u64;
        let record = self.records.len();
        let side = self.side(link, by);
        self.ends(link).writes[side].push_back(PendingWrite { start, end, record });
    }

    /// Returns the writes that contain the newly read bytes.
    fn consume_writes(&mut self, link: u64, by: Peer, offset: u64, length: usize) -> Vec<usize> {
        let end = offset + length as u64;
        let sender = 1 - self.side(link, by);
        let read = &mut self.ends(link).read[sender];
        if offset < *read {
            return self.find_write(link, by, offset).into_iter().collect();
        }
        *read = end;
        let ends = self.links.get_mut(&link).expect("`ends` has added it");
        let writes = &mut ends.writes[sender];
        let skipped = writes.partition_point(|write| write.end <= offset);
        writes.drain(..skipped);
        let mut from = Vec::new();
        while let Some(write) = writes.front().filter(|write| write.start < end) {
            from.push(write.record);
            if write.end > end {
                break;
            }
            writes.pop_front();
        }
        from
    }

    /// Returns the write of a message that `reader` gets late or again.
    fn find_write(&self, link: u64, reader: Peer, offset: u64) -> Option<usize> {
        self.records.iter().rposition(|record| {
            (record.kind, record.link) == (RecordKind::Sent, Some(link))
                && record.lane != Lane::from(reader)
                && record
                    .range
                    .is_some_and(|(start, end)| (start..end).contains(&offset))
        })
    }

    fn add_close(&mut self, link: u64, by: Peer) {
        let record = self.records.len();
        let side = self.side(link, by);
        self.ends(link).closed[side] = Some(record);
    }

    /// Returns the record that caused an end reported to `by`, if there is one.
    fn cause_of_end(&mut self, link: u64, by: Peer, cause: Option<Cause>) -> Vec<usize> {
        let side = self.side(link, by);
        let ends = self.ends(link);
        let other = ends.peers[1 - side];
        let closed = ends.closed[1 - side];
        let ended = match other {
            Some(Peer::Host(who)) => self.ended.get(&who).copied(),
            Some(Peer::Client(_)) | None => None,
        };
        match cause {
            Some(Cause::Plan) => None,
            Some(Cause::Ended(_) | Cause::Unknown | Cause::Closed) | None => closed.or(ended),
        }
        .into_iter()
        .collect()
    }
}

fn kind_of(loss: chatroom_machine::Disconnect) -> RecordKind {
    match loss {
        chatroom_machine::Disconnect::Finished => RecordKind::Finished,
        chatroom_machine::Disconnect::Broken => RecordKind::Broken,
    }
}

fn describe_cause(cause: Cause) -> &'static str {
    match cause {
        Cause::Closed => "the other side closed the connection",
        Cause::Ended(_) => "the other side's incarnation ended",
        Cause::Unknown => "the other side does not know the connection",
        Cause::Plan => "the plan broke the connection",
    }
}

/// Formats bytes as one line of text: control characters and invalid UTF-8 are escaped, and input
/// beyond `SHOWN` bytes is truncated.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let cut = &bytes[..bytes.len().min(SHOWN)];
    let mut text = String::new();
    for chunk in cut.utf8_chunks() {
        text.push_str(&one_line(chunk.valid()));
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    if cut.len() < bytes.len() {
        let _ = write!(text, "… ({} bytes)", bytes.len());
    }
    text
}

/// Returns the first words of an event or a message that have no digit. Texts with the same gist
/// are likely to say the same thing about different numbers.
pub(crate) fn gist(text: &str) -> impl Iterator<Item = &str> {
    text.split(|each: char| !each.is_alphanumeric() && each != '_')
        .filter(|word| !word.is_empty() && !word.contains(char::is_numeric))
        .take(GIST)
}

pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for each in text.chars() {
        if each.is_control() {
            line.extend(each.escape_default());
        } else {
            line.push(each);
        }
    }
    line
}
