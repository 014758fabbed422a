//! The locations of other machines: addresses or host names.

use chatroom_machine::RemoteId;
use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The minimum time between two lookups of one name.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of concurrent lookups, each on its own thread. Other names wait for their
/// next dial.
const MAX_LOOKUPS: usize = 16;
/// The stack size of a lookup thread, in bytes.
const STACK: usize = 256 * 1024;
/// The maximum length of a host name, in bytes (RFC 1035).
const MAX_HOST_LEN: usize = 253;

/// The location of a [`RemoteId`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Remote {
    /// A fixed address.
    Address(SocketAddr),
    /// A host name. It is looked up again when it is dialled, at most twice a second, and its
    /// addresses are tried in turn.
    Name {
        /// The host name.
        host: String,
        /// The port.
        port: u16,
    },
}

impl From<SocketAddr> for Remote {
    fn from(address: SocketAddr) -> Self {
        Self::Address(address)
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

/// The error for a text that is not of the form `HOST:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseRemoteError;

impl fmt::Display for ParseRemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "expected a host and a port, such as node-1.example.org:3000, 192.0.2.1:3000 or [2001:db8::1]:3000",
        )
    }
}

impl std::error::Error for ParseRemoteError {}

impl FromStr for Remote {
    type Err = ParseRemoteError;

    fn from_str(text: &str) -> Result<Self, ParseRemoteError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            let dialled = address.port() != 0 && !address.ip().is_unspecified();
            return dialled.then_some(address.into()).ok_or(ParseRemoteError);
        }
        let (host, port) = text.rsplit_once(':').ok_or(ParseRemoteError)?;
        let port = port.parse().ok().filter(|&port| port != 0);
        let port = port.ok_or(ParseRemoteError)?;
        if !is_host_name(host) {
            return Err(ParseRemoteError);
        }
        Ok(Self::Name {
            host: host.to_owned(),
            port,
        })
    }
}

/// Returns whether `host` is a valid DNS name. A name that ends in a number is a malformed address.
fn is_host_name(host: &str) -> bool {
    let labels = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        let known = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        (1..=63).contains(&label.len()) && label.bytes().all(known)
    };
    let last = labels.rsplit('.').next().unwrap_or_default();
    labels.len() <= MAX_HOST_LEN
        && labels.split('.').all(is_label)
        && !last.bytes().all(|b| b.is_ascii_digit())
}

/// The locations of all remotes of a machine, indexed by [`RemoteId`].
///
/// Clones share one list, so that it can be changed while the machine runs.
#[derive(Clone, Debug, Default)]
pub struct Remotes {
    table: Arc<Mutex<Vec<Entry>>>,
    /// Every lookup thread holds another reference, so the reference count limits their number.
    lookups: Arc<()>,
}

/// A remote, and the latest addresses of its name.
#[derive(Clone, Debug)]
struct Entry {
    remote: Remote,
    lookup: Arc<Mutex<Lookup>>,
}

impl FromIterator<Remote> for Remotes {
    fn from_iter<I: IntoIterator<Item = Remote>>(remotes: I) -> Self {
        let all = Self::default();
        all.replace(remotes);
        all
    }
}

/// The lookup state of a name.
#[derive(Debug, Default)]
struct Lookup {
    addresses: Vec<SocketAddr>,
    /// The index of the next address to try.
    next: usize,
    started: Option<Instant>,
    in_progress: bool,
}

impl Remotes {
    /// Replaces the locations of all remotes. Established connections are not affected.
    ///
    /// If the number of remotes changes, the machine is
    /// [told](chatroom_machine::Machine::handle_remotes) by the next call of
    /// [`Driver::expire`](crate::Driver::expire).
    pub fn replace(&self, remotes: impl IntoIterator<Item = Remote>) {
        let mut table = lock(&self.table);
        let known = std::mem::take(&mut *table);
        let entry = |remote| {
            let same = known.iter().find(|entry| entry.remote == remote);
            same.cloned().unwrap_or_else(|| Entry {
                remote,
                lookup: Arc::default(),
            })
        };
        *table = remotes.into_iter().map(entry).collect();
    }

    /// Returns the number of remotes.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(lock(&self.table).len()).unwrap_or(u32::MAX)
    }

    /// Returns the address to dial for `id`; `None` if it is not known yet. Never blocks: a name is
    /// looked up on its own thread, and the next dial uses the result. If a lookup fails, the
    /// previous addresses remain.
    pub(crate) fn address(&self, id: RemoteId) -> Option<SocketAddr> {
        let entry = lock(&self.table).get(usize::try_from(id.0).ok()?)?.clone();
        let (host, port) = match entry.remote {
            Remote::Address(address) => return Some(address),
            Remote::Name { host, port } => (host, port),
        };
        let mut known = lock(&entry.lookup);
        let is_due = known
            .started
            .is_none_or(|started| started.elapsed() >= LOOKUP_INTERVAL);
        if is_due && !known.in_progress && Arc::strong_count(&self.lookups) <= MAX_LOOKUPS {
            let lookup = Arc::clone(&entry.lookup);
            let guard = Arc::clone(&self.lookups);
            let thread = thread::Builder::new().stack_size(STACK).spawn(move || {
                let found = (host.as_str(), port).to_socket_addrs();
                let found: Vec<_> = found.into_iter().flatten().collect();
                let mut known = lock(&lookup);
                known.in_progress = false;
                if !found.is_empty() && found != known.addresses {
                    known.addresses = found;
                    known.next = 0;
                }
                drop(guard);
            });
            known.in_progress = thread.is_ok();
            known.started = Some(Instant::now());
        }
        let count = known.addresses.len();
        let address = known.addresses.get(known.next % count.max(1)).copied();
        known.next = known.next.wrapping_add(1);
        address
    }
}

/// Ignores poisoning: no code panics while it holds the lock, and the data always stays usable.
fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses_and_host_names() {
        for text in [
            "127.0.0.1:3000",
            "[::1]:3000",
            "localhost:1",
            "chatroom-0.chatroom.default.svc.cluster.local:3000",
            "a_b.example.:65535",
        ] {
            let remote: Remote = text.parse().unwrap();
            assert_eq!(remote.to_string(), text);
        }
        for text in [
            "",
            "localhost",
            "localhost:",
            "localhost:0",
            "localhost:65536",
            ":3000",
            "0.0.0.0:3000",
            "[::]:3000",
            "127.0.0.1:0",
            "127.0.0.256:3000",
            "::1:3000",
            "a..b:3000",
            "a b:3000",
        ] {
            assert_eq!(text.parse::<Remote>(), Err(ParseRemoteError), "{text}");
        }
    }

    #[test]
    fn lookup_does_not_block_dials() {
        let remotes: Remotes = ["localhost:3000".parse().unwrap()].into_iter().collect();
        let begin = Instant::now();
        let address = loop {
            match remotes.address(RemoteId(0)) {
                Some(address) => break address,
                None => thread::yield_now(),
            }
            assert!(begin.elapsed() < Duration::from_secs(30));
        };
        assert!(address.ip().is_loopback() && address.port() == 3000);
        assert_eq!(remotes.address(RemoteId(1)), None);
    }
}
