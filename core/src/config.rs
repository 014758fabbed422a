//! A server's configuration: its identity, timeouts and limits, with their defaults and valid
//! ranges.

use alloc::boxed::Box;
use chatroom_machine::Duration;
use core::fmt;

/// The default interval between heartbeats on a link. See [`Times::heartbeat`].
pub const HEARTBEAT: Duration = Duration::from_millis(450);
/// The default suspicion timeout: a peer that is silent for this long is considered down.
///
/// It spans two heartbeats. A failure must be detected within one second, and the remaining 100 ms
/// give the driver time to wake up.
pub const SUSPICION: Duration = Duration::from_millis(900);
/// The default handshake timeout: a new link is closed if no valid line arrives within this time.
pub const GREETING: Duration = Duration::from_millis(650);
/// The default timeout for connecting to a peer.
pub const DIAL: Duration = Duration::from_millis(400);
/// The default initial delay before reconnecting to a peer. It doubles after each failed attempt.
pub const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The default cap on the delay between attempts to connect to a peer.
pub const BACKOFF_MAX: Duration = Duration::from_millis(80);
/// How long a peer must stay connected for its reconnect delay to be reset to `Times::backoff_min`.
pub const SETTLED: Duration = Duration::from_millis(250);
/// The cap on the reconnect delay for a flapping peer, whose last session was shorter than
/// [`SETTLED`].
pub const BACKOFF_FLAPPING: Duration = Duration::from_millis(400);
/// How much each unreachable peer adds to the cap on the reconnect delay, up to
/// [`BACKOFF_MANY_MISSING`].
///
/// This keeps the total rate near 430 connection attempts per second, however many peers are down.
/// A refused attempt costs about 40 µs of CPU time, mostly in the kernel, so reconnecting uses less
/// than 2 % of a core.
pub(crate) const BACKOFF_PER_MISSING_PEER: Duration = Duration::from_micros(2500);
/// The cap on the reconnect delay when very many peers are unreachable. All servers must discover a
/// newly started one within three seconds, and this leaves a margin of 500 ms.
pub(crate) const BACKOFF_MANY_MISSING: Duration = Duration::from_millis(2500);
/// The reconnect delay at which doubling stops for a peer that has been up before, so that a
/// restarted peer is reconnected within a second.
///
/// Each further failure increases the delay by only a sixteenth. After about 30 s, the peer is
/// dialled as rarely as one that was never up.
pub(crate) const BACKOFF_RETURNING_PEER: Duration = Duration::from_millis(900);
/// Tolerance for late wake-ups. If the driver does not call the server for a heartbeat interval
/// plus this time, the server concludes that its process was suspended (stopped, or not scheduled).
pub const WAKEUP_SLACK: Duration = Duration::from_millis(50);
/// How long broadcasting clients wait for a lagging peer that reads nothing. For a peer that lags
/// by three quarters of [`Limits::lag`], they may wait longer: up to [`PROGRESS_TIMEOUT`].
pub const STALL: Duration = Duration::from_millis(50);
/// How long broadcasting clients wait for a peer to read another [`PROGRESS_STEP`] bytes, once the
/// peer lags by three quarters of [`Limits::lag`].
///
/// This tolerates a peer that reads 0.1 MB/s, even though its kernel opens the TCP receive window
/// in large, infrequent steps.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_millis(2500);
/// How many bytes a lagging peer must accept within [`PROGRESS_TIMEOUT`] to count as making
/// progress. The value exceeds the 32 KiB that Linux may still accept for a peer that reads
/// nothing.
pub const PROGRESS_STEP: u32 = 64 << 10;
/// The minimum silence after which a peer's heartbeat is overdue. It allows for peers that send a
/// heartbeat only every 500 ms.
///
/// An overdue peer is not suspected yet, but broadcasting clients no longer wait
/// [`PROGRESS_TIMEOUT`] for it, and a new link with its id replaces its current link.
/// [`Times::overdue`] adjusts this value for longer heartbeat intervals.
pub const OVERDUE: Duration = Duration::from_millis(600);
/// How late a heartbeat may be before it is overdue.
pub const HEARTBEAT_SLACK: Duration = Duration::from_millis(150);
/// How long an unidentified connection must have been silent before it may be closed to make room
/// for new ones. The grace period is needed because the first bytes arrive in a later packet than
/// the one that opens the connection. After the handshake timeout, the connection may be closed
/// even if it is not silent.
pub const GRACE: Duration = Duration::from_millis(10);
/// How long a client must be inactive before it can be evicted to free its connection slot for a
/// new client.
pub const IDLE: Duration = Duration::from_millis(10_000);
/// How long a new client waits for a free connection slot before it is rejected.
///
/// The same value sets how long a rejected or evicted client has to read its error before it is
/// closed, and how long the holder of a slot reserved for operator commands must be inactive before
/// it can be evicted.
pub const PLACE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a new link holds back broadcasts after the peer's first `ping`, waiting for the `hello`
/// line that says where to resume.
///
/// Chatroom sends both lines together. A server that implements only the lab's protocol never sends
/// `hello`, and its next line may be a whole heartbeat later, hence this timeout.
/// [`Times::patience`] scales it with the suspicion timeout.
pub const HELLO_TIMEOUT: Duration = Duration::from_millis(50);
/// Replaces [`HELLO_TIMEOUT`] when this server holds unacknowledged broadcasts for the peer.
/// Waiting longer pays off then, because only the peer's `hello` says which ones to resend.
pub(crate) const LATE_HELLO_TIMEOUT: Duration = Duration::from_millis(200);
/// How many bytes of a peer's broadcasts trigger an acknowledgement ahead of the next heartbeat. An
/// eighth of [`Limits::lag`] is used if that is less.
///
/// Each acknowledgement wakes the sender, so acknowledgements should be rare, yet arrive before the
/// unacknowledged broadcasts reach the sender's lag limit.
pub const ACK_EVERY: u64 = 4 << 20;
/// The reconnect interval for a peer that runs another protocol or belongs to another grid.
///
/// It is short enough to connect within a second after the peer's configuration is corrected, even
/// if the previous attempt ran into the [`GREETING`] timeout.
pub const BACKOFF_INCOMPATIBLE: Duration = Duration::from_millis(700);
/// How long a shutdown may take to flush queued output.
pub const SHUTDOWN: Duration = Duration::from_millis(1000);
/// How long a protocol may [hand over](crate::Protocol::hand_over) its work to its peers before a
/// graceful shutdown begins.
pub const HAND_OVER: Duration = Duration::from_millis(400);
/// How long a listener stays paused after a connection could not be accepted because a resource was
/// exhausted.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Failures to accept a connection that are less than this far apart are reported only once.
pub const EPISODE: Duration = Duration::from_millis(10_000);

/// The default memory budget for all clients in bytes: see
/// [`Node::with_client_memory`](crate::Node::with_client_memory).
pub(crate) const CLIENT_MEMORY: usize = 256 << 20;
/// The number of connection slots beyond [`Limits::masters`] that serve only `status` and the
/// [operator commands](crate::Protocol::is_for_operators).
pub const RESERVED_SLOTS: usize = 64;

/// The maximum number of servers in a grid.
pub const MAX_SERVERS: u32 = 1024;

/// The message size in bytes that every server accepts from identified peers, even if its own
/// [`Limits::text`] is lower. This lets operators change that limit in a rolling restart.
pub const PEER_TEXT: usize = 16 << 20;

/// The default of [`Limits::text`], and a good size for the parts of a large transfer between
/// servers, in bytes.
pub const SAFE_TEXT: usize = 64 << 10;

/// The maximum length of a grid's name in bytes.
pub const MAX_NAME: usize = 63;

/// A server's configuration. Start with [`Config::new`] and override fields as needed;
/// [`Node::new`](crate::Node::new) validates the result. `O` is the protocol's own options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config<O = ()> {
    /// The server's id, below `servers`.
    pub id: u32,
    /// The number of servers in the grid: 1 to [`MAX_SERVERS`].
    pub servers: u32,
    /// The grid's name: at most [`MAX_NAME`] bytes without white space. Servers with different grid
    /// names refuse each other. An empty name, the default, matches every grid.
    pub grid: Box<str>,
    /// The client addresses of all servers in order of id, separated by commas, with `-` for an
    /// unknown one: `192.0.2.1:10000,-`. The `status` reply passes the list on to clients. By
    /// default the list is empty and omitted.
    pub clients: Box<str>,
    /// The seed for the jitter of reconnect delays, and for the protocol's [random
    /// numbers](crate::Context::random). Defaults to 0. Servers may share a seed, because each
    /// mixes in its id.
    pub seed: u64,
    /// A number that identifies this run of the server and differs after every restart, such as the
    /// process's start time.
    ///
    /// The default, 0, disables the `hello` handshake between peers. The server then cannot resume
    /// a peer's session after a reconnect, or detect that its own disk was replaced by an older
    /// copy. It behaves like a server that implements only the lab's protocol.
    pub incarnation: u64,
    /// Whether the protocol emits an event for each message. Off by default: checkers need these
    /// events, but they are too many for production.
    pub observe: bool,
    /// Whether to run without persistent storage. Off by default.
    ///
    /// If set, records count as durable immediately and the server needs no directory. Nothing
    /// waits for a disk, but a restart loses all state.
    pub ephemeral: bool,
    /// Intervals and timeouts.
    pub times: Times,
    /// Sizes and counts.
    pub limits: Limits,
    /// The protocol's options.
    pub protocol: O,
}

/// Intervals and timeouts of the links between servers.
///
/// The defaults suit a local network; use [`Times::wan`] between regions. Each value must be
/// between 1 µs and one hour.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Times {
    /// The interval between heartbeats on each link. Defaults to 450 ms ([`HEARTBEAT`]).
    ///
    /// A shorter interval permits a shorter suspicion timeout, but costs idle servers more packets
    /// and wake-ups.
    pub heartbeat: Duration,
    /// How long a peer may be silent before it is considered down and its link is closed. Defaults
    /// to 900 ms ([`SUSPICION`]), and must exceed `heartbeat`.
    ///
    /// A shorter timeout detects failures sooner, but mistakes more delays for failures. If two
    /// peers have different values, their link uses the longer one. This is also the minimum time
    /// without progress after which the disk counts as stalled.
    pub suspicion: Duration,
    /// The handshake timeout: how long a new link may take to deliver its first valid line.
    /// Defaults to 650 ms ([`GREETING`]).
    ///
    /// It must exceed the round-trip time. A longer timeout keeps silent connections open longer,
    /// and delays the next attempt.
    pub greeting: Duration,
    /// The timeout for connecting to a peer. Defaults to 400 ms ([`DIAL`]).
    ///
    /// It must exceed the round-trip time. A longer timeout delays the retry when packets are
    /// dropped, so a partition takes longer to heal.
    pub dial: Duration,
    /// The initial delay before reconnecting to a peer, which doubles after each failure. Defaults
    /// to 10 ms ([`BACKOFF_MIN`]). Jitter shortens each delay by up to half.
    ///
    /// A lower value restores a broken link sooner, at the cost of more failed attempts.
    pub backoff_min: Duration,
    /// The cap on the reconnect delay. Defaults to 80 ms ([`BACKOFF_MAX`]), and must be at least
    /// `backoff_min`.
    ///
    /// A lower cap finds a restarted peer sooner, but uses more CPU time while the peer is down.
    /// Delays can exceed the cap for flapping or incompatible peers, and while many peers are down.
    pub backoff_max: Duration,
}

impl Times {
    /// Returns how long a peer must be silent for its heartbeat to be overdue: [`OVERDUE`], or the
    /// heartbeat interval plus [`HEARTBEAT_SLACK`] if that is longer.
    #[must_use]
    pub fn overdue(&self) -> Duration {
        OVERDUE.max(self.heartbeat + HEARTBEAT_SLACK)
    }

    /// Scales a timeout that was chosen for the default settings to this configuration: returns
    /// `limit` multiplied by `suspicion` / [`SUSPICION`], but at least `limit`.
    #[must_use]
    pub fn patience(&self, limit: Duration) -> Duration {
        let stretched = limit.as_micros().saturating_mul(self.suspicion.as_micros());
        limit.max(Duration::from_micros(stretched / SUSPICION.as_micros()))
    }

    /// Returns settings for wide-area links with a latency of up to 300 ms one way.
    ///
    /// The suspicion timeout is long enough for TCP to retransmit a segment that is lost up to
    /// three times in a row. A connection attempt times out before TCP's first retry, to avoid
    /// TCP's exponential backoff. As a result, a peer that becomes reachable is dialled within a
    /// second.
    #[must_use]
    pub const fn wan() -> Self {
        Self {
            heartbeat: Duration::from_millis(1000),
            suspicion: Duration::from_millis(8000),
            greeting: Duration::from_millis(5000),
            dial: Duration::from_millis(900),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(100),
        }
    }
}

impl Default for Times {
    fn default() -> Self {
        Self {
            heartbeat: HEARTBEAT,
            suspicion: SUSPICION,
            greeting: GREETING,
            dial: DIAL,
            backoff_min: BACKOFF_MIN,
            backoff_max: BACKOFF_MAX,
        }
    }
}

/// Limits on sizes and counts. Each field documents what happens when the limit is reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The maximum size of a client's message in bytes. Defaults to 64 KiB, and can be up to 1 GiB.
    ///
    /// The protocol rejects larger requests: see
    /// [`longest_command`](crate::Protocol::longest_command). A higher limit lets each connection
    /// buffer more input, and `lag` and `watch` must have room for one such message. If a peer
    /// accepts only smaller messages, the peer's limit applies instead. For the limit on messages
    /// from peers, see [`message`](Self::message).
    pub text: usize,
    /// The maximum number of connections per listener that have neither identified a peer nor sent
    /// a valid command. Defaults to 512, and can be up to 65,536.
    ///
    /// At the limit, accepting pauses until one of them identifies itself, closes, or is evicted
    /// after [`GRACE`] of silence. A higher limit absorbs larger bursts of connections, but lets a
    /// flood hold more descriptors and memory. Unless the limit is below its default, the listener
    /// for clients admits one more unidentified connection for each free connection slot.
    pub unidentified: usize,
    /// The maximum number of clients served concurrently, that is, the number of connection slots.
    /// (The labs call a client a *master*.) Defaults to 16,384, and can be up to 65,536.
    ///
    /// A client takes a slot with its first valid command. If none is free, a client that has been
    /// idle for [`IDLE`] is evicted. Subscribers and clients that are waiting for a reply are
    /// evicted only if they leave their output unread. If no client can be evicted, the new client
    /// waits for up to [`PLACE_TIMEOUT`] and is then rejected with an `error` line. Each client
    /// costs a descriptor, and its buffers count towards one [memory
    /// budget](crate::Node::with_client_memory).
    pub masters: usize,
    /// The maximum number of connections that each listener accepts per second, not counting those
    /// that identify themselves or that the other side closes. Defaults to 50,000, and can be up to
    /// 1,048,576.
    ///
    /// At the limit, the listener pauses for the rest of the second, and new connections wait in
    /// the kernel's backlog. A lower rate spends less CPU time on a flood, but also delays
    /// legitimate connections during one.
    pub accepts: u32,
    /// The backpressure threshold in bytes. Defaults to 1 MiB.
    ///
    /// The server stops reading from clients that cause broadcasts or disk writes while this size
    /// is exceeded by the disk's queue, or by the queue of any peer that is still reading. A higher
    /// value absorbs larger bursts, but adds memory use and queueing delay.
    pub high_water: usize,
    /// The maximum number of bytes queued for one peer, not counting a single message that alone
    /// exceeds the limit. Defaults to 32 MiB, and must be at least `high_water`.
    ///
    /// A peer whose queue exceeds the limit is disconnected, and may reconnect. The limit also
    /// bounds what is retained for resending, once for the broadcasts and once for each peer's own
    /// messages, each of which counts 128 bytes more than its length. A higher value bridges longer
    /// outages without loss, at the cost of memory.
    pub lag: usize,
    /// How many bytes of replies may be queued for a client before the server stops reading its
    /// requests. Defaults to 256 KiB.
    ///
    /// Reading resumes when the queue has drained to half the limit. A higher limit allows deeper
    /// pipelining, but lets each slow client hold more memory. The limit is at most 4 KiB for a
    /// client without a connection slot, and while the buffers of all clients take more than a
    /// quarter of their memory budget.
    pub replies: usize,
    /// The maximum number of bytes queued for a subscribed client, not counting a single line that
    /// alone exceeds the limit. Defaults to 8 MiB.
    ///
    /// A subscriber whose queue exceeds the limit is disconnected, so that it never slows the
    /// server down. A higher limit tolerates longer pauses, but costs up to this much memory per
    /// subscriber. The memory budget for all clients may disconnect a subscriber earlier.
    pub watch: usize,
}

impl Limits {
    /// Returns the maximum length of a message's body in bytes: [`PEER_TEXT`], or
    /// [`text`](Self::text) if that is more. If a peer sends a longer message, its link is closed.
    #[must_use]
    #[inline]
    pub fn message(&self) -> usize {
        self.text.max(PEER_TEXT)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            text: SAFE_TEXT,
            unidentified: 512,
            masters: 16_384,
            accepts: 50_000,
            high_water: 1 << 20,
            lag: 32 << 20,
            replies: 256 << 10,
            watch: 8 << 20,
        }
    }
}

impl<O: Default> Config<O> {
    /// Returns the configuration of server `id` of `servers`, with all defaults.
    #[must_use]
    pub fn new(id: u32, servers: u32) -> Self {
        Self {
            id,
            servers,
            grid: Box::default(),
            clients: Box::default(),
            seed: 0,
            incarnation: 0,
            observe: false,
            ephemeral: false,
            times: Times::default(),
            limits: Limits::default(),
            protocol: O::default(),
        }
    }
}

impl<O> Config<O> {
    /// Validates the configuration for a protocol whose messages begin with `word`, and whose lines
    /// to subscribers have at most `published` bytes.
    ///
    /// # Errors
    /// [`ConfigError`] names the first value that is out of bounds.
    pub(crate) fn check(&self, word: &str, published: usize) -> Result<(), ConfigError> {
        if self.servers == 0 || self.servers > MAX_SERVERS {
            return Err(ConfigError::Servers(self.servers));
        }
        if self.id >= self.servers {
            return Err(ConfigError::Id {
                id: self.id,
                servers: self.servers,
            });
        }
        if self.grid.len() > MAX_NAME || self.grid.contains(char::is_whitespace) {
            return Err(ConfigError::Grid(self.grid.clone()));
        }
        if self.clients.contains(char::is_whitespace) {
            return Err(ConfigError::Clients(self.clients.clone()));
        }
        let limits = &self.limits;
        for (name, value, min, max) in [
            ("text", limits.text as u64, 1, 1 << 30),
            ("unidentified", limits.unidentified as u64, 1, 1 << 16),
            ("masters", limits.masters as u64, 1, 1 << 16),
            ("accepts", u64::from(limits.accepts), 1, 1 << 20),
            ("high-water", limits.high_water as u64, 1, 1 << 40),
            ("lag", limits.lag as u64, limits.high_water as u64, 1 << 40),
            ("replies", limits.replies as u64, 1, 1 << 40),
            ("watch", limits.watch as u64, 1, 1 << 40),
        ] {
            ConfigError::limit(name, value, min, max)?;
        }
        let line = crate::wire::longest(word, limits.text) as u64;
        for (name, value, other, least) in [
            ("watch", limits.watch as u64, "text", published as u64),
            ("lag", limits.lag as u64, "text", line),
        ] {
            if value < least {
                return Err(ConfigError::Conflict {
                    name,
                    value,
                    other,
                    of: limits.text as u64,
                    least,
                });
            }
        }
        let times = &self.times;
        let beat = times.heartbeat.as_micros();
        for (name, value, min) in [
            ("heartbeat", beat, 1),
            ("suspicion", times.suspicion.as_micros(), beat + 1),
            ("greeting", times.greeting.as_micros(), 1),
            ("dial", times.dial.as_micros(), 1),
            ("backoff-min", times.backoff_min.as_micros(), 1),
            (
                "backoff-max",
                times.backoff_max.as_micros(),
                times.backoff_min.as_micros(),
            ),
        ] {
            if value < min || value > 3_600_000_000 {
                return Err(ConfigError::Time { name, value, min });
            }
        }
        Ok(())
    }
}

/// A value of a [`Config`] that is out of bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// The number of servers is 0 or exceeds [`MAX_SERVERS`].
    Servers(u32),
    /// The server's id is not below the number of servers.
    Id {
        /// The given id.
        id: u32,
        /// The number of servers.
        servers: u32,
    },
    /// The grid's name is too long or contains white space.
    Grid(Box<str>),
    /// The list of client addresses contains white space.
    Clients(Box<str>),
    /// The name of a [service](crate::ServiceList) is invalid or used twice. The name is empty if
    /// the list has no services.
    Service(Box<str>),
    /// A limit is outside its valid range.
    Limit {
        /// The name of the limit.
        name: &'static str,
        /// The given value.
        value: u64,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A limit is too small, given the value of another limit.
    Conflict {
        /// The name of the limit.
        name: &'static str,
        /// The given value.
        value: u64,
        /// The name of the other limit.
        other: &'static str,
        /// The value of the other limit.
        of: u64,
        /// The minimum for `name`, given the other limit.
        least: u64,
    },
    /// An interval or timeout is below its minimum or above one hour. Values are in microseconds.
    Time {
        /// The name of the setting.
        name: &'static str,
        /// The given value.
        value: u64,
        /// The minimum.
        min: u64,
    },
}

impl ConfigError {
    /// Checks that a limit is within its bounds.
    ///
    /// # Errors
    /// [`ConfigError::Limit`] if it is not.
    pub const fn limit(name: &'static str, value: u64, min: u64, max: u64) -> Result<(), Self> {
        if value < min || value > max {
            return Err(Self::Limit {
                name,
                value,
                min,
                max,
            });
        }
        Ok(())
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Servers(n) => write!(f, "{n} servers: expected 1 to {MAX_SERVERS}"),
            Self::Id { id, servers } => write!(
                f,
                "id {id} in a grid of {servers}: expected 0 to {}",
                servers - 1
            ),
            Self::Grid(ref name) => write!(
                f,
                "a grid named {name:?}: expected at most {MAX_NAME} bytes without white space"
            ),
            Self::Clients(ref clients) => {
                write!(f, "clients at {clients:?}: expected no white space")
            }
            Self::Service(ref name) if name.is_empty() => {
                f.write_str("no services: expected at least one")
            }
            Self::Service(ref name) => write!(
                f,
                "a service named {name:?}: expected 1 to 63 ASCII letters, digits, '-', '_' or '.', and \
                 no other service of that name"
            ),
            Self::Limit {
                name,
                value,
                min,
                max,
            } => {
                write!(f, "limit {name} of {value}: expected {min} to {max}")
            }
            Self::Conflict {
                name,
                value,
                other,
                of,
                least,
            } => write!(
                f,
                "limit {name} of {value}: expected at least {least} for a limit {other} of {of}"
            ),
            Self::Time { name, value, min } => {
                write!(
                    f,
                    "time {name} of {value} us: expected {min} to 3600000000 us"
                )
            }
        }
    }
}

impl core::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(config: &Config) -> Result<(), ConfigError> {
        config.check("msg", b"delivered 1023 \n".len() + config.limits.text)
    }
    use alloc::format;
    use alloc::string::ToString;

    #[test]
    fn default_times_detect_failures_within_a_second() {
        let times = Times::default();
        assert!(times.suspicion >= times.heartbeat.times(2));
        assert!(times.suspicion + Duration::from_millis(100) <= Duration::from_millis(1000));
        assert!(
            times.dial + times.backoff_max + Duration::from_millis(100)
                < Duration::from_millis(1000)
        );
        assert!(
            times.greeting + times.backoff_max + Duration::from_millis(100)
                < Duration::from_millis(1000)
        );
        let wan = Times::wan();
        assert!(wan.dial + wan.backoff_max <= Duration::from_millis(1000));
        assert!(BACKOFF_RETURNING_PEER + Duration::from_millis(100) <= Duration::from_millis(1000));
        assert!(
            BACKOFF_MANY_MISSING + times.dial + Duration::from_millis(100)
                <= Duration::from_millis(3000)
        );
    }

    #[test]
    fn values_past_their_bounds_are_named() {
        assert_eq!(check(&Config::new(0, 1)), Ok(()));
        assert_eq!(check(&Config::new(MAX_SERVERS - 1, MAX_SERVERS)), Ok(()));
        assert_eq!(
            check(&Config::new(3, 3)).unwrap_err().to_string(),
            "id 3 in a grid of 3: expected 0 to 2"
        );
        assert_eq!(
            check(&Config::new(0, 0)).unwrap_err().to_string(),
            "0 servers: expected 1 to 1024"
        );
        assert!(check(&Config::new(0, MAX_SERVERS + 1)).is_err());
        let mut c = Config::new(0, 3);
        c.limits.text = 0;
        assert_eq!(
            check(&c).unwrap_err().to_string(),
            "limit text of 0: expected 1 to 1073741824"
        );
        let mut c = Config::new(0, 3);
        c.times.suspicion = c.times.heartbeat;
        assert_eq!(
            check(&c).unwrap_err().to_string(),
            "time suspicion of 450000 us: expected 450001 to 3600000000 us"
        );
    }

    #[test]
    fn limits_are_checked_at_both_bounds() {
        type Set = fn(&mut Limits, u64);
        let limits: [(&str, u64, u64, Set); 7] = [
            ("text", 1, 1 << 30, |limits, v| {
                limits.text = v as usize;
                limits.watch = 1 << 40;
                limits.lag = 1 << 40;
            }),
            ("unidentified", 1, 65_536, |limits, v| {
                limits.unidentified = v as usize
            }),
            ("masters", 1, 65_536, |limits, v| {
                limits.masters = v as usize
            }),
            ("accepts", 1, 1_048_576, |limits, v| {
                limits.accepts = v as u32
            }),
            ("high-water", 1, 1 << 40, |limits, v| {
                limits.high_water = v as usize;
                limits.lag = 1 << 40;
            }),
            // At least `high-water`.
            ("lag", 1 << 20, 1 << 40, |limits, v| limits.lag = v as usize),
            ("replies", 1, 1 << 40, |limits, v| {
                limits.replies = v as usize
            }),
        ];
        for (name, min, max, set) in limits {
            let error_for = |value| {
                let mut config = Config::new(0, 3);
                set(&mut config.limits, value);
                check(&config).err().map(|error| error.to_string())
            };
            assert_eq!((error_for(min), error_for(max)), (None, None));
            for value in [min - 1, max + 1] {
                let expected = format!("limit {name} of {value}: expected {min} to {max}");
                assert_eq!(error_for(value), Some(expected));
            }
        }
    }

    #[test]
    fn conflicting_limits_are_named_together() {
        type Set = fn(&mut Limits, usize);
        let limits: [(&str, usize, Set); 2] = [
            ("watch", "delivered 1023 \n".len(), |limits, v| {
                limits.watch = v
            }),
            ("lag", "msg 1023 ".len(), |limits, v| {
                limits.lag = v;
                limits.high_water = 1;
            }),
        ];
        for (name, beside, set) in limits {
            for text in [1, 99, 64 << 10] {
                let error_for = |value| {
                    let mut config = Config::new(0, 3);
                    config.limits.text = text;
                    set(&mut config.limits, value);
                    check(&config).err().map(|error| error.to_string())
                };
                let least = text + beside;
                assert_eq!(error_for(least), None);
                let value = least - 1;
                let expected = format!(
                    "limit {name} of {value}: expected at least {least} for a limit text of {text}"
                );
                assert_eq!(error_for(value), Some(expected));
            }
            let mut config = Config::new(0, 3);
            set(&mut config.limits, (1 << 40) + 1);
            let error = check(&config).expect_err("too large").to_string();
            assert!(error.starts_with(&format!("limit {name} of 1099511627777: expected")));
        }
    }

    #[test]
    fn times_are_checked_at_both_bounds() {
        type Field = fn(&mut Times) -> &mut Duration;
        const HOUR: u64 = 3_600_000_000;
        let us = |duration: &mut Duration, v| *duration = Duration::from_micros(v);
        let times: [(&str, u64, Field); 6] = [
            ("heartbeat", 1, |times| &mut times.heartbeat),
            // Longer than a heartbeat.
            ("suspicion", 450_001, |times| &mut times.suspicion),
            ("greeting", 1, |times| &mut times.greeting),
            ("dial", 1, |times| &mut times.dial),
            ("backoff-min", 1, |times| &mut times.backoff_min),
            // At least `backoff-min`.
            ("backoff-max", 10_000, |times| &mut times.backoff_max),
        ];
        for (name, min, time) in times {
            let error_for = |value| {
                let mut config = Config::new(0, 3);
                us(time(&mut config.times), value);
                if name == "backoff-min" {
                    us(&mut config.times.backoff_max, HOUR);
                }
                check(&config).err().map(|error| error.to_string())
            };
            assert_eq!(error_for(min), None);
            // With a heartbeat of an hour, no suspicion timeout is valid.
            assert_eq!(error_for(HOUR).is_some(), name == "heartbeat");
            for value in [min - 1, HOUR + 1] {
                let expected = format!("time {name} of {value} us: expected {min} to {HOUR} us");
                assert_eq!(error_for(value), Some(expected));
            }
        }
    }
}
