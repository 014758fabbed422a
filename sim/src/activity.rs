//! Counts of the faults and requests in a run. A sweep that passes proves little if it injected few
//! faults, or if its requests never reached a server.

use std::collections::BTreeMap;
use std::fmt;

/// The width at which lists are wrapped.
const COLUMNS: usize = 100;

/// The kinds of faults, named as in plans. A `partition` is a `cut` that removes the last path
/// between two servers, in both directions.
const FAULTS: [&str; 29] = [
    "buffer",
    "clog",
    "connects",
    "cut",
    "cut-file",
    "damage",
    "delay-message",
    "drift",
    "duplicate-message",
    "fail-sync",
    "flip-bit",
    "full-disk",
    "half-open",
    "hang-disk",
    "jump",
    "kill",
    "lag",
    "lose-disk",
    "lose-file",
    "lose-message",
    "partition",
    "pause",
    "power-cut",
    "reset",
    "resize",
    "restore-disk",
    "slow-disk",
    "starve",
    "stop",
];

/// The faults and requests of one or more runs.
///
/// A request is a line or frame from a client. Each line or frame from the server answers one
/// outstanding request of that connection, if there is any. The simulator does not interpret their
/// contents, so an error or a notification counts as an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Activity {
    faults: BTreeMap<&'static str, u64>,
    /// The number of requests that clients sent.
    pub sent: u64,
    /// The number of sent requests that were answered.
    pub answered: u64,
    /// The number of requests that never left their clients, for lack of a working connection.
    pub unsent: u64,
}

impl Activity {
    pub(crate) const fn new() -> Self {
        Self {
            faults: BTreeMap::new(),
            sent: 0,
            answered: 0,
            unsent: 0,
        }
    }

    /// Returns the activity at the start of a run, which lists every kind of fault.
    pub(crate) fn of_new_run() -> Self {
        Self {
            faults: FAULTS.map(|kind| (kind, 0)).into(),
            ..Self::new()
        }
    }

    /// Returns every kind of fault, and how often it took effect. Killing a server that is down
    /// does not count, for example, and neither does a fault of a disk that nobody uses. Empty if no
    /// run was counted.
    pub fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.faults.iter().map(|(kind, count)| (*kind, *count))
    }

    pub(crate) fn add_faults(&mut self, kind: &'static str, count: u64) {
        debug_assert!(FAULTS.contains(&kind), "{kind} is not listed");
        *self.faults.entry(kind).or_insert(0) += count;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (kind, count) in &other.faults {
            self.add_faults(kind, *count);
        }
        self.sent += other.sent;
        self.answered += other.answered;
        self.unsent += other.unsent;
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_summary(f, self.faults(), [self.sent, self.answered, self.unsent])
    }
}

/// Writes the summary of an [`Activity`] with these counts.
#[doc(hidden)]
pub fn write_summary<'a>(
    f: &mut fmt::Formatter<'_>,
    faults: impl Iterator<Item = (&'a str, u64)>,
    [sent, answered, unsent]: [u64; 3],
) -> fmt::Result {
    let mut injected = Vec::new();
    let mut never = Vec::new();
    for (kind, count) in faults {
        match count {
            0 => never.push(kind.to_owned()),
            _ => injected.push(format!("{count} {kind}")),
        }
    }
    write_list(f, "faults injected", &injected)?;
    write_list(f, "never injected", &never)?;
    writeln!(
        f,
        "requests: {sent} sent, {answered} of them answered; {unsent} not sent for lack of a connection"
    )
}

fn write_list(f: &mut fmt::Formatter<'_>, label: &str, items: &[String]) -> fmt::Result {
    let mut line = format!("{label}: {}", items.first().map_or("none", String::as_str));
    for item in items.iter().skip(1) {
        if line.len() + ", ".len() + item.len() < COLUMNS {
            line = format!("{line}, {item}");
        } else {
            writeln!(f, "{line},")?;
            line = format!("  {item}");
        }
    }
    writeln!(f, "{line}")
}
