//! Merges several recordings into one run, in which every event follows its cause.

use super::clocks::{Clock, align};
use super::matching::{End, links};
use super::reading::{Connection, EventKind, Recording, Side, TimedEvent};
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::Instant;
use chatroom_machine::{Disconnect, Event as MachineEvent, Halt, Level, ListenerId, RemoteId};
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Cause, Ending, Event};
use chatroom_sim::trace::{RecordKind, Recorder};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug)]
pub(crate) struct Merged {
    /// The events, in order.
    pub(crate) recorder: Recorder,
    /// The alignment of each recording's clock.
    pub(crate) aligned: Vec<Aligned>,
    /// The number of links found at both ends.
    pub(crate) links: usize,
    /// The number of links between recorded servers that were found at one end only, and received
    /// data there.
    pub(crate) single: usize,
    /// The maximum delay that was added to an event so that it follows its cause, in microseconds.
    pub(crate) moved: u64,
}

/// The alignment of a recording's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aligned {
    /// The time in the merged run at which the recording's clock was zero, in microseconds.
    pub(crate) zero: i128,
    /// The maximum error of `zero` relative to the group's first recording, in microseconds; `None`
    /// if messages bound it on one side only.
    pub(crate) error: Option<i128>,
    /// The index of the first recording in this one's group: those that links connect, directly or
    /// not. The clocks of different groups cannot be compared, so each group starts at zero.
    pub(crate) group: usize,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemoteEnd {
    /// A server whose recording contains the other end.
    Matched(Incarnation),
    /// A recorded server whose recording lacks the other end.
    Single(Incarnation),
    /// A server without a recording, and whether its end was already added.
    Unrecorded(Incarnation, bool),
    /// A client or an unidentified peer.
    Client(Client),
    /// Unknown yet.
    Unknown,
}

/// An event with its recorded text.
#[derive(Debug)]
struct RecordedText<'a>(&'a str);

impl fmt::Display for RecordedText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl MachineEvent for RecordedText<'_> {
    fn level(&self) -> Level {
        Level::Debug
    }
}

/// Merges recordings of different servers of one grid.
pub(crate) fn merge(recordings: &[Recording]) -> Merged {
    let links = links(recordings);
    let clocks = align(recordings.len(), &links.bounds);
    let aligned = aligned(recordings, &clocks);
    let mut merge = Merge::new(recordings, &aligned);
    for (one, other) in &links.pairs {
        merge.pair(*one, *other);
    }
    while let Some(from) = merge.next_recording() {
        merge.merge_next(from);
    }
    Merged {
        recorder: merge.recorder,
        aligned: aligned.clone(),
        links: links.pairs.len(),
        single: merge.single,
        moved: merge.moved,
    }
}

/// Aligns the clocks so that each group of recordings starts at zero.
fn aligned(recordings: &[Recording], clocks: &[Clock]) -> Vec<Aligned> {
    let mut begin: BTreeMap<usize, i128> = BTreeMap::new();
    for (recording, clock) in recordings.iter().zip(clocks) {
        if let Some(event) = recording.events.first() {
            let at = i128::from(event.at.as_micros()) - clock.ahead;
            let least = begin.entry(clock.group).or_insert(at);
            *least = (*least).min(at);
        }
    }
    let zero = |clock: &Clock| -clock.ahead - begin.get(&clock.group).copied().unwrap_or(0);
    let all = clocks.iter().map(|clock| Aligned {
        zero: zero(clock),
        error: clock.error,
        group: clock.group,
    });
    all.collect()
}

struct Merge<'a> {
    recordings: &'a [Recording],
    aligned: &'a [Aligned],
    recorder: Recorder,
    /// The number of merged events of each recording.
    merged_events: Vec<usize>,
    /// For each connection, its matched other end, the number of merged bytes that it has sent, and
    /// its peer.
    partners: Vec<Vec<Option<End>>>,
    sent: Vec<Vec<usize>>,
    others: Vec<Vec<RemoteEnd>>,
    /// The numbers of the links. Both ends of a link have the same number.
    numbers: BTreeMap<End, u64>,
    next: u64,
    /// For each server, which client numbers are in use.
    clients: BTreeMap<u32, Vec<bool>>,
    now: u64,
    moved: u64,
    single: usize,
}

impl<'a> Merge<'a> {
    fn new(recordings: &'a [Recording], aligned: &'a [Aligned]) -> Self {
        fn table<T: Clone>(recordings: &[Recording], value: T) -> Vec<Vec<T>> {
            let all = recordings.iter();
            all.map(|each| vec![value.clone(); each.connections.len()])
                .collect()
        }
        let mut merge = Self {
            recordings,
            aligned,
            recorder: Recorder::default(),
            merged_events: vec![0; recordings.len()],
            partners: table(recordings, None),
            sent: table(recordings, 0),
            others: table(recordings, RemoteEnd::Unknown),
            numbers: BTreeMap::new(),
            next: 0,
            clients: BTreeMap::new(),
            now: 0,
            moved: 0,
            single: 0,
        };
        for (at, recording) in recordings.iter().enumerate() {
            for (index, each) in recording.connections.iter().enumerate() {
                let Some(peer) = each.peer(recording.id, recording.servers) else {
                    continue;
                };
                let recorded = recordings.iter().any(|other| other.id == peer);
                merge.others[at][index] = if recorded {
                    RemoteEnd::Single(incarnation(peer))
                } else {
                    RemoteEnd::Unrecorded(incarnation(peer), false)
                };
                let carried = !each.received.bytes.is_empty();
                merge.single += usize::from(recorded && carried);
            }
        }
        merge
    }

    fn pair(&mut self, one: End, other: End) {
        for ((at, index), partner) in [(one, other), (other, one)] {
            self.partners[at][index] = Some(partner);
            self.others[at][index] = RemoteEnd::Matched(incarnation(self.recordings[partner.0].id));
            let received = &self.recordings[at].connections[index].received;
            self.single -= usize::from(!received.bytes.is_empty());
        }
    }

    /// Returns the recording with the next event: the earliest one whose cause was merged, or else
    /// the earliest of all.
    fn next_recording(&self) -> Option<usize> {
        let heads = self.recordings.iter().enumerate().filter_map(|(at, each)| {
            let event = each.events.get(self.merged_events[at])?;
            // If a cause is missing, its event comes last and does not block the others.
            Some((!self.is_ready(at, event), self.moment(at, event), at))
        });
        heads.min().map(|(_, _, at)| at)
    }

    /// Returns the time of an event in the merged run, before any delay that makes it follow its
    /// cause.
    fn moment(&self, at: usize, event: &TimedEvent) -> u64 {
        let moment = i128::from(event.at.as_micros()) + self.aligned[at].zero;
        u64::try_from(moment.max(0)).unwrap_or(u64::MAX)
    }

    /// Returns whether the cause of an event was merged.
    fn is_ready(&self, at: usize, event: &TimedEvent) -> bool {
        match &event.kind {
            EventKind::Received(index, range) => {
                self.partners[at][*index].is_none_or(|(other, end)| {
                    // The sender's recording may end earlier.
                    let all = self.recordings[other].connections[end].sent.bytes.len();
                    self.sent[other][end] >= range.end.min(all)
                })
            }
            EventKind::Accepted(index) => {
                let partner = self.partners[at][*index];
                partner.is_none_or(|partner| self.numbers.contains_key(&partner))
            }
            EventKind::Started
            | EventKind::Dialling(_)
            | EventKind::Connected(_)
            | EventKind::DialFailed(_)
            | EventKind::Refused(_)
            | EventKind::Sent(..)
            | EventKind::Lost(..)
            | EventKind::Closed(_)
            | EventKind::MachineEvent(_)
            | EventKind::Remark(..)
            | EventKind::Halted(_)
            | EventKind::End => true,
        }
    }

    fn number(&mut self, end: End) -> u64 {
        let partner = self.partners[end.0][end.1];
        let known = partner.and_then(|partner| self.numbers.get(&partner));
        let number = match (self.numbers.get(&end), known) {
            (Some(number), _) | (None, Some(number)) => *number,
            (None, None) => self.fresh(),
        };
        self.numbers.insert(end, number);
        number
    }

    const fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    fn record(&mut self, event: &Event<'_, RecordedText<'_>>) {
        self.recorder.record(Instant::from_micros(self.now), event);
        self.amend(None);
    }

    /// Removes the incarnation (which run of its server it is) from the last record, because a
    /// recording does not tell it, and replaces the record's text if one is given.
    fn amend(&mut self, text: Option<String>) {
        if let Some(record) = self.recorder.records.last_mut() {
            record.incarnation = None;
            if let Some(text) = text {
                record.text = text;
            }
        }
    }

    fn remark(&mut self, own: Incarnation, kind: RecordKind, text: &str) {
        self.recorder
            .record_text(Instant::from_micros(self.now), own, kind, text);
        self.amend(None);
    }

    fn merge_next(&mut self, at: usize) {
        let recording = &self.recordings[at];
        let event = &recording.events[self.merged_events[at]];
        self.merged_events[at] += 1;
        let moment = self.moment(at, event);
        self.now = self.now.max(moment);
        self.moved = self.moved.max(self.now - moment);
        let own = incarnation(recording.id);
        match &event.kind {
            EventKind::Started => {
                self.record(&Event::Started { who: own });
                self.amend(Some("recorded".to_owned()));
            }
            EventKind::Dialling(index) => {
                let link = self.number((at, *index));
                let connection = &recording.connections[*index];
                if let Side::Dialled(peer) = connection.side {
                    self.record(&Event::Dialling {
                        who: own,
                        conn: connection.conn,
                        to: RemoteId(peer),
                        host: Some(incarnation(peer).host),
                        link,
                    });
                }
            }
            EventKind::Connected(index) => self.opened(own, (at, *index)),
            EventKind::DialFailed(index) => {
                let link = self.number((at, *index));
                let conn = recording.connections[*index].conn;
                self.record(&Event::DialFailed {
                    who: own,
                    conn,
                    link,
                });
            }
            EventKind::Accepted(index) => self.accepted(own, (at, *index)),
            EventKind::Refused(listener) => {
                let link = self.fresh();
                self.record(&Event::Refused {
                    who: own,
                    listener: *listener,
                    link,
                });
            }
            EventKind::Received(index, range) => {
                let connection = &recording.connections[*index];
                let bytes = &connection.received.bytes[range.clone()];
                self.received(own, (at, *index), range.start as u64, bytes);
            }
            EventKind::Sent(index, range) => {
                let link = self.number((at, *index));
                self.sent[at][*index] = range.end;
                let connection = &recording.connections[*index];
                self.record(&Event::Sent {
                    who: own,
                    conn: connection.conn,
                    link,
                    offset: range.start as u64,
                    bytes: &connection.sent.bytes[range.clone()],
                });
            }
            EventKind::Lost(index, loss) => {
                let link = self.number((at, *index));
                let conn = recording.connections[*index].conn;
                self.record(&Event::Lost {
                    who: own,
                    conn,
                    link,
                    loss: *loss,
                    cause: Cause::Closed,
                });
                let reason = match loss {
                    Disconnect::Finished => "end of stream",
                    Disconnect::Broken => "the connection broke",
                };
                self.amend(Some(format!("{conn}: {reason}")));
                if *loss == Disconnect::Broken {
                    self.release_client((at, *index));
                }
            }
            EventKind::Closed(index) => {
                let link = self.number((at, *index));
                let conn = recording.connections[*index].conn;
                self.record(&Event::Closed {
                    who: own,
                    conn,
                    link,
                });
                self.release_client((at, *index));
            }
            EventKind::MachineEvent(text) => self.record(&Event::Emitted {
                who: own,
                local: event.at,
                event: &RecordedText(text),
            }),
            EventKind::Remark(kind, text) => self.remark(own, *kind, text),
            EventKind::Halted(halt) => {
                let (how, text) = match halt {
                    Halt::Crash => (Ending::Crashed, None),
                    Halt::Done => (Ending::Done, None),
                    Halt::Unfinished => {
                        (Ending::Done, Some("stopped before all messages were sent"))
                    }
                };
                self.record(&Event::Ended { who: own, how });
                self.amend(text.map(str::to_owned));
            }
            EventKind::End => self.remark(own, RecordKind::RecordEnd, "the recording ends here"),
        }
    }

    fn connection(&self, end: End) -> &'a Connection {
        &self.recordings[end.0].connections[end.1]
    }

    /// Adds a dialled connection that was established.
    fn opened(&mut self, own: Incarnation, end: End) {
        let link = self.number(end);
        let conn = self.connection(end).conn;
        if let RemoteEnd::Matched(peer) | RemoteEnd::Single(peer) | RemoteEnd::Unrecorded(peer, _) =
            self.others[end.0][end.1]
        {
            self.record(&Event::Opened {
                who: own,
                conn,
                link,
                peer: Peer::Host(peer),
                listener: None,
            });
            self.amend(Some(format!("{conn} to server{}", peer.host)));
        }
    }

    fn accepted(&mut self, own: Incarnation, end: End) {
        let link = self.number(end);
        let connection = self.connection(end);
        let conn = connection.conn;
        let Side::Accepted(listener) = connection.side else {
            return;
        };
        let (peer, name) = match self.others[end.0][end.1] {
            RemoteEnd::Unrecorded(peer, _) => {
                self.add_unrecorded_end(own, end);
                (Peer::Host(peer), format!("server{}", peer.host))
            }
            RemoteEnd::Matched(peer) | RemoteEnd::Single(peer) => {
                (Peer::Host(peer), format!("server{}", peer.host))
            }
            RemoteEnd::Client(_) | RemoteEnd::Unknown => {
                let client = self.allocate_client(own);
                self.others[end.0][end.1] = RemoteEnd::Client(client);
                self.record(&Event::ClientOpened { client, link });
                self.amend(Some(seen_by(own)));
                (Peer::Client(client), format!("client{client}"))
            }
        };
        let listener = Some(listener);
        self.record(&Event::Opened {
            who: own,
            conn,
            link,
            peer,
            listener,
        });
        let port = match listener {
            Some(LINKS) => "link port",
            Some(MASTERS) => "master port",
            Some(ListenerId(_)) | None => "port",
        };
        self.amend(Some(format!("{conn} from {name} at the {port}")));
    }

    /// Adds the end of a server without a recording, as seen by the recorded one.
    fn add_unrecorded_end(&mut self, own: Incarnation, end: End) {
        let RemoteEnd::Unrecorded(peer, false) = self.others[end.0][end.1] else {
            return;
        };
        self.others[end.0][end.1] = RemoteEnd::Unrecorded(peer, true);
        let link = self.number(end);
        let connection = self.connection(end);
        let dialled = matches!(connection.side, Side::Dialled(_));
        self.record(&Event::Opened {
            who: peer,
            conn: connection.conn,
            link,
            peer: Peer::Host(own),
            listener: dialled.then_some(LINKS),
        });
        self.amend(Some(seen_by(own)));
    }

    fn received(&mut self, own: Incarnation, end: End, offset: u64, bytes: &[u8]) {
        let link = self.number(end);
        let conn = self.connection(end).conn;
        match self.others[end.0][end.1] {
            RemoteEnd::Client(client) => self.record(&Event::ClientSent {
                client,
                link,
                offset,
                bytes,
            }),
            RemoteEnd::Unrecorded(who, _) => {
                self.add_unrecorded_end(own, end);
                self.record(&Event::Sent {
                    who,
                    conn,
                    link,
                    offset,
                    bytes,
                });
            }
            RemoteEnd::Matched(_) | RemoteEnd::Single(_) | RemoteEnd::Unknown => {}
        }
        self.record(&Event::Received {
            who: own,
            conn,
            link,
            offset,
            bytes,
        });
    }

    /// Assigns the first free number to a new client of a server. If all are taken, further clients
    /// share the last one.
    fn allocate_client(&mut self, own: Incarnation) -> Client {
        let taken = self.clients.entry(own.host.0.into()).or_default();
        let free = taken.iter().position(|taken| !taken);
        let free = free.unwrap_or(taken.len());
        let number = u8::try_from(free).unwrap_or(u8::MAX);
        if taken.len() <= number.into() {
            taken.push(false);
        }
        taken[usize::from(number)] = true;
        Client {
            host: own.host,
            number,
        }
    }

    fn release_client(&mut self, end: End) {
        if let RemoteEnd::Client(client) = self.others[end.0][end.1]
            && let Some(taken) = self.clients.get_mut(&client.host.0.into())
        {
            taken[usize::from(client.number)] = false;
        }
    }
}

/// Returns the server with this id, which must be below `MAX_SERVERS`.
fn incarnation(id: u32) -> Incarnation {
    Incarnation {
        host: Host(u16::try_from(id).unwrap_or(u16::MAX)),
        number: 0,
    }
}

fn seen_by(own: Incarnation) -> String {
    format!("as server{} saw it", own.host)
}
