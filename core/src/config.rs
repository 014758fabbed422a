//! The configuration of a server: its identity, times and limits. This is the only place that
//! defines their defaults and bounds.

use alloc::boxed::Box;
use chatroom_machine::Duration;
use core::fmt;

/// The interval between heartbeats on each link.
pub const HEARTBEAT: Duration = Duration::from_millis(450);
/// The suspicion timeout: how long a link may be silent before its peer is suspected. Two
/// heartbeats, and a tenth of a second less than the contract allows, so that the driver has time
/// to wake up.
pub const SUSPICION: Duration = Duration::from_millis(900);
/// How long a new link may take to send its first valid line.
pub const GREETING: Duration = Duration::from_millis(650);
/// How long a dial may take.
pub const DIAL: Duration = Duration::from_millis(400);
/// The first pause between two dials of the same peer. It doubles with every failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The longest pause between two dials of the same peer.
pub const BACKOFF_MAX: Duration = Duration::from_millis(80);
/// How long a session must last for the next dial to start again from [`BACKOFF_MIN`].
pub const SETTLED: Duration = Duration::from_millis(250);
/// The longest pause before redialling a peer whose last session was shorter than [`SETTLED`].
pub const BACKOFF_FLAPPING: Duration = Duration::from_millis(400);
/// What each missing peer adds to the longest pause between two dials of the same peer, up to
/// [`BACKOFF_MANY_MISSING`], so that the total rate of dials does not grow with the number of missing
/// peers. A dial that is refused at once costs some 40 us of processor time, nearly all of it in the
/// kernel, so some 430 dials a second cost less than 2 % of a core.
pub const BACKOFF_PER_MISSING_PEER: Duration = Duration::from_micros(2500);
/// The longest pause between two dials of a peer, however many are missing. A starting server must
/// be known to all within three seconds; this leaves half a second.
pub const BACKOFF_MANY_MISSING: Duration = Duration::from_millis(2500);
/// The same for a peer that was up and is expected back, which must be linked within a second of its
/// return. Each failed dial then adds a sixteenth: such a peer is dialled as rarely as the others
/// after half a minute.
pub const BACKOFF_RETURNING_PEER: Duration = Duration::from_millis(900);
/// If the gap between two calls exceeds a heartbeat by more than this, the server concludes that
/// its own process was suspended.
pub const WAKEUP_SLACK: Duration = Duration::from_millis(50);
/// How long a peer that takes no bytes may block the clients that broadcast, while it is far from
/// its lag limit.
pub const STALL: Duration = Duration::from_millis(50);
/// A peer that has used three quarters of its lag limit may block the clients that broadcast only
/// if it takes another [`PROGRESS_STEP`] within this time: at least 64 KiB in 2.5 s. Enough for a
/// reader at 0.1 MB/s whose kernel opens the receive window in jumps.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_millis(2500);
/// The number of bytes that counts as progress in [`PROGRESS_TIMEOUT`]. Linux may take another 32 KiB
/// for a peer that reads nothing.
pub const PROGRESS_STEP: u32 = 64 << 10;
/// After this much silence a peer's heartbeat is overdue, even if it sends one only every 500 ms.
/// Such a peer gets no extra time near its lag limit, and is replaced by a new link that names it.
/// With a longer heartbeat the time is longer too: see [`Times::overdue`].
pub const OVERDUE: Duration = Duration::from_millis(600);
/// How late a heartbeat may be before it is overdue.
pub const HEARTBEAT_SLACK: Duration = Duration::from_millis(150);
/// How long an unidentified connection must have been silent before it may be closed to make room
/// for new ones: its first bytes arrive in a later packet than the connection itself.
pub const GRACE: Duration = Duration::from_millis(10);
/// How long a client must have sent nothing and had no queued output before its place may be given
/// to another.
pub const IDLE: Duration = Duration::from_millis(10_000);
/// How long a new client waits for a place among the clients before it is refused.
pub const PLACE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long broadcasts are held back on a link whose peer has sent its first `ping` but no `hello`
/// yet. A `hello` follows its `ping` at once; a server that speaks only the lab's original protocol
/// sends none, and its next line may be a heartbeat away. Longer in proportion to the suspicion timeout:
/// see [`Times::patience`].
pub const HELLO_TIMEOUT: Duration = Duration::from_millis(50);
/// Like [`HELLO_TIMEOUT`], if the peer may lack broadcasts that are still retained: only its `hello`
/// tells which.
pub const LATE_HELLO_TIMEOUT: Duration = Duration::from_millis(200);
/// After this many bytes, a peer's broadcasts are acknowledged without waiting for the next
/// heartbeat; after an eighth of the lag limit if that is less. An acknowledgement wakes the peer,
/// and what the peer retains until then is bounded by the same limit.
pub const ACK_EVERY: u64 = 4 << 20;
/// The interval between links to a peer that runs another protocol or belongs to another grid. Once
/// it fits, it must be linked within a second, even if the latest link got no valid line until
/// [`GREETING`].
pub const BACKOFF_INCOMPATIBLE: Duration = Duration::from_millis(700);
/// How long a shutdown may take to flush queued output.
pub const SHUTDOWN: Duration = Duration::from_millis(1000);
/// How long a protocol may [hand over](crate::Protocol::hand_over) its work before that.
pub const HAND_OVER: Duration = Duration::from_millis(400);
/// How long a listener stays paused after a connection could not be accepted for lack of a
/// resource.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// If accepting fails again within this time, that counts as the same episode and is not reported
/// again.
pub const EPISODE: Duration = Duration::from_millis(10_000);

/// The maximum number of servers in a grid.
pub const MAX_SERVERS: u32 = 1024;

/// The length up to which every server takes the messages of identified peers, in bytes, even if its
/// own [`Limits::text`] is less. So that limit can be changed on one server after the other.
pub const PEER_TEXT: usize = 16 << 20;

/// The longest message for a peer whose limit is unknown: the default of [`Limits::text`].
pub const SAFE_TEXT: usize = 64 << 10;

/// The maximum length of a grid's name in bytes.
pub const MAX_NAME: usize = 63;

/// The identity and behaviour of a server. Created by [`Config::new`] with the defaults, then
/// changed field by field; [`Node::new`](crate::Node::new) checks it. `O` holds the protocol's
/// options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config<O = ()> {
    /// The server's id, below `servers`.
    pub id: u32,
    /// The number of servers in the grid: 1 to [`MAX_SERVERS`].
    pub servers: u32,
    /// The grid's name: at most [`MAX_NAME`] bytes without white space. Servers that name different
    /// grids refuse each other. An empty name, the default, matches every grid.
    pub grid: Box<str>,
    /// Where clients reach each server, by id, as in `192.0.2.1:10000,-`: the reply to `status`
    /// contains it. Empty, the default, if that is unknown.
    pub clients: Box<str>,
    /// The seed for the jitter of dials. Two servers may share it.
    pub seed: u64,
    /// Distinguishes this incarnation from all others with the same id; the start time of the
    /// process is sufficient. With 0, the default, the server sends no `hello` and its sessions do
    /// not resume, like those of a server that speaks only the lab's original protocol.
    pub incarnation: u64,
    /// Whether the protocol emits events for single messages: for checkers, too many for
    /// production.
    pub observe: bool,
    /// Whether the protocol's records are not stored anywhere: they count as durable at once, the
    /// machine has no volumes, and the next incarnation recovers nothing.
    pub ephemeral: bool,
    /// Intervals and timeouts.
    pub times: Times,
    /// Sizes and counts.
    pub limits: Limits,
    /// The protocol's options.
    pub protocol: O,
}

/// Intervals and timeouts. Each field defaults to the constant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Times {
    /// [`HEARTBEAT`].
    pub heartbeat: Duration,
    /// [`SUSPICION`].
    pub suspicion: Duration,
    /// [`GREETING`].
    pub greeting: Duration,
    /// [`DIAL`].
    pub dial: Duration,
    /// [`BACKOFF_MIN`].
    pub backoff_min: Duration,
    /// [`BACKOFF_MAX`].
    pub backoff_max: Duration,
}

impl Times {
    /// Returns after how much silence a peer's heartbeat is overdue: [`OVERDUE`], or
    /// [`HEARTBEAT_SLACK`] more than a heartbeat if that is longer.
    #[must_use]
    pub fn overdue(&self) -> Duration {
        OVERDUE.max(self.heartbeat + HEARTBEAT_SLACK)
    }

    /// Returns how long to wait for others where a server with the default times waits for `limit`:
    /// longer in proportion to the suspicion timeout, but never shorter.
    #[must_use]
    pub fn patience(&self, limit: Duration) -> Duration {
        let stretched = limit.as_micros().saturating_mul(self.suspicion.as_micros());
        limit.max(Duration::from_micros(stretched / SUSPICION.as_micros()))
    }

    /// Returns the times for links between distant networks, of up to 300 ms one way. The suspicion
    /// timeout is long enough for TCP to repair a segment that is lost up to three times in a row.
    /// A dial times out before TCP's first retry, because the pauses between retries double: a peer
    /// that becomes reachable is dialled within a second.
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
    /// The maximum length of a text from a client in bytes. The protocol enforces it: see
    /// [`longest_command`](crate::Protocol::longest_command). It is less while a peer takes less.
    /// Peers may send longer messages: see [`message`](Self::message).
    pub text: usize,
    /// Connections at each listener that have neither identified themselves nor sent a valid
    /// command. At the limit, accepting pauses until one of them identifies itself, leaves, or has
    /// been silent for [`GRACE`] and is closed.
    pub unidentified: usize,
    /// Clients that have sent a valid command. At the limit, one that has been idle for at least
    /// [`IDLE`] is closed for the next; if there is none, the new client waits for
    /// [`PLACE_TIMEOUT`] and is then refused with an `error` line.
    pub masters: usize,
    /// Connections accepted per second at each listener, not counting those that identify
    /// themselves or leave. At the limit, the listener pauses for the rest of that second; new
    /// connections wait in the operating system's backlog.
    pub accepts: u32,
    /// How many bytes a peer that makes progress may lag before the clients that broadcast are no
    /// longer read from, until it has caught up.
    pub high_water: usize,
    /// How many bytes any peer may lag, in addition to a single longer message. A peer that lags
    /// further is disconnected, and may come back.
    pub lag: usize,
    /// How many bytes of replies may be queued for a client before it is no longer read from, until
    /// it reads.
    pub replies: usize,
    /// How many bytes may be queued for a client that watches, in addition to a single longer line.
    /// One that lags further is closed.
    pub watch: usize,
}

impl Limits {
    /// Returns the maximum length of a message's body in bytes: [`PEER_TEXT`], or
    /// [`text`](Self::text) if that is more. A longer one from a peer closes the link.
    #[must_use]
    pub fn message(&self) -> usize {
        self.text.max(PEER_TEXT)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            text: SAFE_TEXT,
            unidentified: 512,
            masters: 32,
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
    /// Checks that a node can be created from this configuration, with a protocol whose word is
    /// `word` and whose published lines have at most `published` bytes.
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
        let l = &self.limits;
        for (name, value, min, max) in [
            ("text", l.text as u64, 1, 1 << 30),
            ("unidentified", l.unidentified as u64, 1, 1 << 16),
            ("masters", l.masters as u64, 1, 1 << 16),
            ("accepts", u64::from(l.accepts), 1, 1 << 20),
            ("high-water", l.high_water as u64, 1, 1 << 40),
            ("lag", l.lag as u64, l.high_water as u64, 1 << 40),
            ("replies", l.replies as u64, 1, 1 << 40),
            ("watch", l.watch as u64, 1, 1 << 40),
        ] {
            ConfigError::limit(name, value, min, max)?;
        }
        let line = crate::wire::longest(word, l.text) as u64;
        for (name, value, other, least) in [
            ("watch", l.watch as u64, "text", published as u64),
            ("lag", l.lag as u64, "text", line),
        ] {
            if value < least {
                return Err(ConfigError::Conflict {
                    name,
                    value,
                    other,
                    of: l.text as u64,
                    least,
                });
            }
        }
        let t = &self.times;
        let beat = t.heartbeat.as_micros();
        for (name, value, min) in [
            ("heartbeat", beat, 1),
            ("suspicion", t.suspicion.as_micros(), beat + 1),
            ("greeting", t.greeting.as_micros(), 1),
            ("dial", t.dial.as_micros(), 1),
            ("backoff-min", t.backoff_min.as_micros(), 1),
            (
                "backoff-max",
                t.backoff_max.as_micros(),
                t.backoff_min.as_micros(),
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
    /// The number of servers.
    Servers(u32),
    /// The id, in a grid of `servers`.
    Id {
        /// The given id.
        id: u32,
        /// The number of servers.
        servers: u32,
    },
    /// The grid's name.
    Grid(Box<str>),
    /// The addresses for clients.
    Clients(Box<str>),
    /// The name of a [service](crate::ServiceList); empty if there is none.
    Service(Box<str>),
    /// A limit.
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
    /// A limit that is too small for the value of another.
    Conflict {
        /// The name of the limit.
        name: &'static str,
        /// The given value.
        value: u64,
        /// The name of the other limit.
        other: &'static str,
        /// The value of the other limit.
        of: u64,
        /// The minimum for `name` with that value.
        least: u64,
    },
    /// A time, in microseconds; the maximum is an hour.
    Time {
        /// The name of the time.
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
        let t = Times::default();
        assert!(t.suspicion >= t.heartbeat.times(2));
        assert!(t.suspicion + Duration::from_millis(100) <= Duration::from_millis(1000));
        assert!(t.dial + t.backoff_max + Duration::from_millis(100) < Duration::from_millis(1000));
        assert!(
            t.greeting + t.backoff_max + Duration::from_millis(100) < Duration::from_millis(1000)
        );
        let wan = Times::wan();
        assert!(wan.dial + wan.backoff_max <= Duration::from_millis(1000));
        assert!(BACKOFF_RETURNING_PEER + Duration::from_millis(100) <= Duration::from_millis(1000));
        assert!(
            BACKOFF_MANY_MISSING + t.dial + Duration::from_millis(100)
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
            ("text", 1, 1 << 30, |l, v| {
                (l.text, l.watch, l.lag) = (v as usize, 1 << 40, 1 << 40);
            }),
            ("unidentified", 1, 65_536, |l, v| {
                l.unidentified = v as usize
            }),
            ("masters", 1, 65_536, |l, v| l.masters = v as usize),
            ("accepts", 1, 1_048_576, |l, v| l.accepts = v as u32),
            ("high-water", 1, 1 << 40, |l, v| {
                (l.high_water, l.lag) = (v as usize, 1 << 40);
            }),
            // At least `high-water`.
            ("lag", 1 << 20, 1 << 40, |l, v| l.lag = v as usize),
            ("replies", 1, 1 << 40, |l, v| l.replies = v as usize),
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
            ("watch", "delivered 1023 \n".len(), |l, v| l.watch = v),
            ("lag", "msg 1023 ".len(), |l, v| {
                (l.lag, l.high_water) = (v, 1);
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
            ("heartbeat", 1, |t| &mut t.heartbeat),
            // Longer than a heartbeat.
            ("suspicion", 450_001, |t| &mut t.suspicion),
            ("greeting", 1, |t| &mut t.greeting),
            ("dial", 1, |t| &mut t.dial),
            ("backoff-min", 1, |t| &mut t.backoff_min),
            // At least `backoff-min`.
            ("backoff-max", 10_000, |t| &mut t.backoff_max),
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
