//! Fits the number of clients into the process's limit on file descriptors.

use chatroom_core::{Limits, RESERVED_SLOTS};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The descriptors kept for data files, listeners, pollers and requests for metrics.
const OWN: usize = 160;
/// The number of clients is never lowered below this. Under so low a limit, clients and peers
/// compete for descriptors, and the I/O driver still keeps some for files and outgoing connections.
const MIN_CLIENTS: usize = 32;
/// The soft limits to try. The first is enough for any configuration; macOS may refuse more than
/// the second, whatever its hard limit says.
const WANTED: [u64; 2] = [1 << 18, 10_240];

/// Raises the soft limit to 262,144, or as far towards that as the system allows, and returns it.
/// Never lowers it.
pub(crate) fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut limit = current.unwrap_or(u64::MAX);
    for wanted in WANTED {
        let wanted = wanted.min(maximum.unwrap_or(u64::MAX));
        let current = Some(wanted);
        if wanted > limit && setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok() {
            limit = wanted;
        }
    }
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Returns how many clients a server admits if its cluster has `servers` servers and its process
/// may open `descriptors` file descriptors.
pub(crate) fn max_clients(limits: &Limits, servers: u32, descriptors: usize) -> usize {
    // A peer that reconnects has two links for a moment.
    let kept = OWN + 2 * servers as usize + RESERVED_SLOTS + limits.unidentified;
    limits
        .masters
        .min(descriptors.saturating_sub(kept).max(MIN_CLIENTS))
}

#[test]
fn clients_get_the_descriptors_that_are_left() {
    let clients = [64, 1024, 17_125, 17_126, usize::MAX]
        .map(|descriptors| max_clients(&Limits::default(), 3, descriptors));
    assert_eq!(clients, [32, 282, 16_383, 16_384, 16_384]);
}
