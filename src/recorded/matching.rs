//! Matches the connections in different recordings: finds the two ends of each link.
//!
//! Recordings contain no addresses with ports, so the ends are matched by the servers that they
//! name and by their data. The dialling end knows which server it dialled, the accepting end knows
//! which server the first line names, and the bytes received at one end are a prefix of those sent
//! at the other. Links between the same servers that carried only heartbeats may match in several
//! ways. The pairs of ends are therefore tried in order of likelihood: first those whose times do
//! not contradict each other, then those with the most bytes in common and the fewest missing, then
//! those with the shortest round trip. A pair is accepted if it is consistent with the previous
//! ones: links are accepted in the order in which they are dialled, and the clocks of two servers
//! have one difference.

use super::clocks::Bounds;
use super::reading::{Connection, Recording, Side, Stream};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum distance between the positions of a link's two ends among the links between the two
/// servers. This bounds the work.
const WINDOW: usize = 256;
/// The maximum contradiction between the times of two links between the same servers, in
/// microseconds: the time that a busy machine may need between reading its clock and reading a
/// socket.
const CONTRADICTION: i128 = 100_000;
/// Contradictions are compared in steps of this many microseconds.
const STEP: i128 = 10_000;
/// The additional tolerance per microsecond of the recordings, as a divisor: the clocks of
/// different machines differ by some 100 ppm.
const DRIFT: i128 = 5_000;

/// One end of a link: the index of the recording, and that of the connection in it.
pub(super) type End = (usize, usize);

/// The matched links between the given recordings.
#[derive(Clone, Debug, Default)]
pub(super) struct Links {
    /// The dialling end and the accepting end of each link.
    pub(super) pairs: Vec<(End, End)>,
    /// The bounds that the links give for each pair of recordings, with the lower index first: for
    /// the reading of the second clock minus that of the first.
    pub(super) bounds: BTreeMap<(usize, usize), Bounds>,
}

/// A pair of ends whose data matches.
struct Candidate {
    /// The number of bytes in both recordings, and in only one of them.
    crossed: usize,
    missing: usize,
    bounds: Bounds,
    /// The positions of the two ends among the links between the two servers.
    ranks: (usize, usize),
}

/// Matches the ends of all links.
pub(super) fn links(recordings: &[Recording]) -> Links {
    let mut links = Links::default();
    // The dialled and the accepted links of each recording, by peer.
    let mut ends: BTreeMap<(usize, bool, u32), Vec<usize>> = BTreeMap::new();
    for (at, recording) in recordings.iter().enumerate() {
        for (index, each) in recording.connections.iter().enumerate() {
            if let Some(peer) = each.peer(recording.id, recording.servers) {
                let dialled = matches!(each.side, Side::Dialled(_));
                ends.entry((at, dialled, peer)).or_default().push(index);
            }
        }
    }
    let none = Vec::new();
    for (a, dialler) in recordings.iter().enumerate() {
        for (b, acceptor) in recordings.iter().enumerate() {
            let dialled = ends.get(&(a, true, acceptor.id)).unwrap_or(&none);
            let accepted = ends.get(&(b, false, dialler.id)).unwrap_or(&none);
            if a == b || dialled.is_empty() || accepted.is_empty() {
                continue;
            }
            // The contradiction that a difference in clock rates can cause.
            let drift = -(length(dialler).max(length(acceptor)) / DRIFT);
            let (pairs, bounds) =
                between(&pick(dialler, dialled), &pick(acceptor, accepted), drift);
            for (i, j) in pairs {
                links.pairs.push(((a, dialled[i]), (b, accepted[j])));
            }
            let (key, bounds) = if a < b {
                ((a, b), bounds)
            } else {
                ((b, a), bounds.reversed())
            };
            let all = links.bounds.entry(key).or_default();
            *all = all.and(bounds);
        }
    }
    links
}

fn pick<'a>(recording: &'a Recording, indices: &[usize]) -> Vec<&'a Connection> {
    let all = indices.iter().map(|index| &recording.connections[*index]);
    all.collect()
}

/// Returns the time from a recording's first event to its last, in microseconds.
fn length(recording: &Recording) -> i128 {
    let at =
        |event: Option<&super::reading::TimedEvent>| event.map_or(0, |event| event.at.as_micros());
    let first = at(recording.events.first());
    let last = at(recording.events.last());
    i128::from(last.saturating_sub(first))
}

/// Matches the links that one server dialled with those that the other accepted, both in order.
fn between(
    dialled: &[&Connection],
    accepted: &[&Connection],
    drift: i128,
) -> (Vec<(usize, usize)>, Bounds) {
    let mut candidates = Vec::new();
    for (i, one) in dialled.iter().enumerate() {
        let near = i.saturating_sub(WINDOW)..accepted.len().min(i + WINDOW + 1);
        for j in near {
            candidates.extend(candidate(one, accepted[j], (i, j)));
        }
    }
    candidates.sort_by_cached_key(|each| {
        let width = each.bounds.width();
        let against = width.map_or(0, |width| (drift - width).max(0)) / STEP;
        let Candidate {
            crossed,
            missing,
            ranks,
            ..
        } = *each;
        (against, Reverse(crossed), missing, width, ranks)
    });
    let mut taken: BTreeMap<usize, usize> = BTreeMap::new();
    let mut all = Bounds::default();
    for Candidate { bounds, ranks, .. } in candidates {
        let (i, j) = ranks;
        let before = taken.range(..=i).next_back();
        let after = taken.range(i..).next();
        let ordered = before.is_none_or(|(k, l)| *k < i && *l < j)
            && after.is_none_or(|(k, l)| *k > i && *l > j);
        let both = all.and(bounds);
        if ordered
            && both
                .width()
                .is_none_or(|width| width >= drift - CONTRADICTION)
        {
            taken.insert(i, j);
            all = both;
        }
    }
    (taken.into_iter().collect(), all)
}

fn candidate(one: &Connection, other: &Connection, ranks: (usize, usize)) -> Option<Candidate> {
    let there = crossed(&one.sent, &other.received, one.ended)?;
    let back = crossed(&other.sent, &one.received, other.ended)?;
    let crossed = there.0 + back.0;
    (crossed > 0).then(|| Candidate {
        crossed,
        missing: there.1 + back.1,
        bounds: bounds(one, other),
        ranks,
    })
}

/// Returns the number of bytes in both recordings, and in only one of them. Returns `None` if the
/// received bytes are not those that were sent.
fn crossed(sent: &Stream, received: &Stream, ended: bool) -> Option<(usize, usize)> {
    let sent = &sent.bytes;
    let received = &received.bytes;
    let both = sent.len().min(received.len());
    // A recording that ends early lacks what its server sent later.
    if sent[..both] != received[..both] || (ended && received.len() > sent.len()) {
        return None;
    }
    Some((both, sent.len().max(received.len()) - both))
}

/// Returns the bounds that a link gives for the accepting end's clock minus the dialling end's.
fn bounds(dialler: &Connection, acceptor: &Connection) -> Bounds {
    let mut bounds = Bounds::default();
    // The link was accepted after it was dialled.
    bounds.at_most(micros(
        acceptor.began.as_micros(),
        dialler.began.as_micros(),
    ));
    if let Some(least) = least_difference(&dialler.sent, &acceptor.received) {
        bounds.at_most(least);
    }
    if let Some(least) = least_difference(&acceptor.sent, &dialler.received) {
        bounds.at_least(-least);
    }
    bounds
}

fn micros(one: u64, other: u64) -> i128 {
    i128::from(one) - i128::from(other)
}

/// Returns the smallest difference between the time of a receipt and the time at which its last
/// byte was sent, each on its own clock.
fn least_difference(sent: &Stream, received: &Stream) -> Option<i128> {
    let mut sendings = sent.chunks.iter().peekable();
    let mut least = None;
    for (at, end) in &received.chunks {
        while sendings.next_if(|(_, sent)| sent < end).is_some() {}
        let Some((when, _)) = sendings.peek() else {
            break;
        };
        let difference = micros(at.as_micros(), when.as_micros());
        least = Some(least.map_or(difference, |least: i128| least.min(difference)));
    }
    least
}
