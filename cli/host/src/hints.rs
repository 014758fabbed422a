//! Log hints that name the likely misconfiguration when connections close for unusual reasons.

use chatroom_core::{CloseReason, Times};
use chatroom_machine::Duration;

/// The server that the hints are for.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    pub(crate) id: u32,
    pub(crate) servers: u32,
    pub(crate) times: Times,
}

/// Returns how often a reason must occur within a window to justify a hint; `None` if it never
/// does. `session` is whether the connection is attributed to a peer: it was that peer's
/// established link (its *session*), or it claimed that peer's id while the peer was up.
pub(crate) const fn threshold(reason: CloseReason, session: bool) -> Option<u64> {
    match (reason, session) {
        (
            CloseReason::OutsideGrid
            | CloseReason::OwnId
            | CloseReason::OtherId
            | CloseReason::ShouldNotDial,
            _,
        ) => Some(1),
        // A single occurrence may be a stall, or a failed machine.
        (CloseReason::Silent, _) => Some(2),
        // A few may be restarts or a port scan.
        (CloseReason::NoGreeting | CloseReason::Contested, _) | (CloseReason::Replaced, true) => {
            Some(3)
        }
        (CloseReason::Finished | CloseReason::Broken, true) => Some(5),
        _ => None,
    }
}

/// Returns the reason under which `reason` is counted. A broken connection and an orderly close by
/// the peer share one counter, because they have the same hint.
pub(crate) const fn counted_as(reason: CloseReason) -> CloseReason {
    if matches!(reason, CloseReason::Broken) {
        return CloseReason::Finished;
    }
    reason
}

/// Returns the hint for a reason that occurred `count` times within `window`. `peer` is the peer
/// whose session ended or whose id a second server claimed, if there is one.
pub(crate) fn hint(
    server: &ServerInfo,
    reason: CloseReason,
    peer: Option<u32>,
    count: u64,
    window: Duration,
) -> Option<String> {
    let ServerInfo { id, servers, times } = server;
    let who = match peer {
        Some(peer) => format!("peer {peer}"),
        None => "the other side of a link".to_owned(),
    };
    let ms = |span: Duration| span.as_micros() / 1000;
    let often = format!("{count} times within {} s", ms(window) / 1000);
    Some(match (reason, peer) {
        (CloseReason::OutsideGrid, _) => format!(
            "{who} sent an id outside this grid of {servers} servers: was a server started with another N?"
        ),
        (CloseReason::OwnId, _) => format!(
            "{who} identified itself as server {id}, which is this server: do two servers run with one id?"
        ),
        (CloseReason::OtherId, None) => {
            "the server at the address of a peer identified itself as another one: \
             was it started with another id, --base-port or --host?"
                .to_owned()
        }
        (CloseReason::OtherId, Some(_)) => format!(
            "{who} sent a line with the id of another server: is another program connected in its place?"
        ),
        (CloseReason::ShouldNotDial, _) => format!(
            "a server with an id below {id} dialled this one, but a server dials only ids below its \
             own: was it started with another id or --base-port?"
        ),
        (CloseReason::Silent, _) => format!(
            "{who} was silent for more than {} ms, {often}: is its --heartbeat longer than the \
             --suspicion of this server, or does its machine stall?",
            ms(times.suspicion)
        ),
        (CloseReason::NoGreeting, _) => format!(
            "links sent no valid line within {} ms, {often}: is a server stopped, do two servers run \
             with one id, or does another program use a link port?",
            ms(times.greeting)
        ),
        (CloseReason::Contested, _) => format!(
            "further servers identified themselves as {}, which is up, {often}: do two servers run \
             with one id, or does another program pretend to be a server?",
            peer.map_or("a peer".to_owned(), |peer| format!("peer {peer}"))
        ),
        (CloseReason::Replaced, Some(_)) => format!(
            "{who} was replaced by a newer link {often}: do two servers run with its id, or does \
             another program pretend to be it?"
        ),
        (CloseReason::Finished | CloseReason::Broken, Some(_)) => format!(
            "{who} ended its session {often}: its log has the reason (--log info); is its \
             --suspicion shorter than the --heartbeat of this server?"
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_with_a_threshold_has_a_hint() {
        let server = ServerInfo {
            id: 2,
            servers: 4,
            times: Times::default(),
        };
        let window = Duration::from_millis(60_000);
        for reason in CloseReason::ALL {
            for peer in [None, Some(3)] {
                let text = hint(&server, reason, peer, 7, window);
                match threshold(reason, peer.is_some()) {
                    Some(_) => {
                        let text = text.unwrap_or_else(|| panic!("{reason:?}"));
                        assert!(text.ends_with('?') && text.contains(": "), "{text}");
                        assert!(!text.contains("  "), "{text}");
                    }
                    None => assert_eq!(text, None, "{reason:?} {peer:?}"),
                }
            }
        }
        let text = |reason, peer| hint(&server, reason, peer, 7, window).unwrap();
        let contested = text(CloseReason::Contested, Some(2));
        assert!(
            contested.starts_with("further servers identified themselves as peer 2, which is up")
        );
        assert!(text(CloseReason::OutsideGrid, None).contains("outside this grid of 4 servers"));
        assert!(text(CloseReason::Silent, Some(3)).starts_with(
            "peer 3 was silent for more than 900 ms, 7 times within 60 s: is its --heartbeat"
        ));
    }
}
