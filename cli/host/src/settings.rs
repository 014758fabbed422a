//! The limits and timeouts of a server, as options and in the header of a recording.

use crate::input::{duration, size};
use crate::stored_names::stored_name;
use chatroom_core::{Config, Limits, Times};
use chatroom_machine::Duration;
use clap::{Args, ValueEnum};
use std::fmt::Write;
use std::str::FromStr;

/// The program's version, as written to the header of a recording.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The name of the memory budget for clients, as an option and in the header of a recording.
pub(crate) const CLIENT_MEMORY: &str = "max-client-memory";

/// The maximum of every timeout and interval, in milliseconds. The core has the same bound.
const HOUR: u64 = 3_600_000;

/// A set of defaults for the timeouts and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Preset {
    /// For a local network: a failed server is detected within a second.
    Lan,
    /// For links between distant networks, with a one-way latency of up to 300 ms.
    Wan,
}

impl Preset {
    fn times(self) -> Times {
        match self {
            Self::Lan => Times::default(),
            Self::Wan => Times::wan(),
        }
    }
}

/// Returns the help text of a timeout or interval, followed by its defaults in milliseconds.
fn time_help(help: &str, time: impl Fn(&Times) -> Duration) -> String {
    let [lan, wan] =
        [Preset::Lan, Preset::Wan].map(|preset| time(&preset.times()).as_micros() / 1000);
    format!("{help} [default: {lan}, or {wan} with --times wan]")
}

/// Parses a timeout or interval. A number without a unit counts milliseconds.
fn milliseconds(text: &str) -> Result<u64, &'static str> {
    let with_unit = || duration(text).ok()?.as_millis().try_into().ok();
    let millis = text.parse().ok().or_else(with_unit);
    millis
        .filter(|millis| *millis <= HOUR)
        .ok_or("expected milliseconds, or a time with a unit such as 2s, of at most 1h")
}

macro_rules! settings {
    (
        limits { $($limit:ident: $kind:ty $(= $parser:expr)?, $long:literal, $env:literal, $help:literal;)* }
        times { $($time:ident, $time_long:literal, $time_env:literal, $time_help:literal;)* }
    ) => {
        /// The configurable limits and timeouts of a server.
        #[derive(Debug, Args)]
        pub(crate) struct Settings {
            $(
                #[doc = $help]
                #[arg(
                    id = $long, long = $long, env = $env,
                    value_name = "MAX", help_heading = "Limits",
                    default_value_t = Limits::default().$limit $(, value_parser = $parser)?
                )]
                $limit: $kind,
            )*
            /// Maximum number of bytes of requests and unsent replies that this server buffers for
            /// all clients together. Above a quarter of the limit, the server pauses reading from
            /// clients with large requests or unread replies. At the limit, it disconnects the
            /// clients that use the most memory. The default is four times the largest of
            /// --max-replies, --max-watch and the maximum request size, but at least 256 MiB.
            #[arg(
                id = CLIENT_MEMORY, long = CLIENT_MEMORY, env = "CHATROOM_MAX_CLIENT_MEMORY",
                value_name = "MAX", help_heading = "Limits", value_parser = size::<usize>
            )]
            pub(crate) client_memory: Option<usize>,
            /// The defaults for all timeouts and intervals. Use the same value on all servers of a
            /// grid.
            #[arg(
                id = "times", long = "times", env = "CHATROOM_TIMES", value_name = "NETWORK",
                help_heading = "Times", value_enum, default_value = "lan"
            )]
            preset: Preset,
            $(
                #[arg(
                    id = $time_long, long = $time_long, env = $time_env, value_name = "MS", help_heading = "Times",
                    value_parser = milliseconds,
                    help = time_help($time_help, |times| times.$time)
                )]
                $time: Option<u64>,
            )*
        }

        impl Settings {
            /// Applies the settings that all protocols share to `config`.
            pub(crate) fn apply<O>(&self, config: &mut Config<O>) {
                config.limits = Limits { $($limit: self.$limit,)* };
                let times = self.preset.times();
                config.times = Times {
                    $($time: self.$time.map_or(times.$time, Duration::from_millis),)*
                };
            }
        }

        /// Returns the shared settings that differ from their defaults, as on the command line.
        pub(crate) fn non_default<O>(config: &Config<O>) -> Vec<String> {
            let limits = Limits::default();
            let times = Times::default();
            let mut options = Vec::new();
            $(if config.limits.$limit != limits.$limit {
                options.push(format!("--{} {}", $long, config.limits.$limit));
            })*
            $(if config.times.$time != times.$time {
                options.push(format!("--{} {}", $time_long, config.times.$time.as_micros() / 1000));
            })*
            if config.ephemeral {
                options.push("--durability memory".to_owned());
            }
            options
        }

        /// Returns the header of a recording, from which a replay rebuilds the server: the
        /// program's name and version, then one `NAME VALUE` per line, with times in microseconds.
        /// `protocol` has the lines of the protocol's own settings.
        #[must_use]
        pub fn header<O>(config: &Config<O>, protocol: &str) -> String {
            // Nothing that is recorded depends on `ephemeral`.
            let Config { id, servers, grid, clients, seed, incarnation, observe, ephemeral: _, limits, times, protocol: _ } = config;
            let mut text = format!("chatroom {VERSION}\n");
            let _ = write!(text, "id {id}\nservers {servers}\ngrid {grid}\nclients {clients}\nseed {seed}\n");
            let _ = write!(text, "incarnation {incarnation}\nobserve {observe}\n");
            $(let _ = writeln!(text, "{} {}", stored_name($long), limits.$limit);)*
            text.push_str(protocol);
            $(let _ = writeln!(text, "{} {}", $time_long, times.$time.as_micros());)*
            text
        }

        /// Parses the header of a recording into the version that wrote it and the configuration,
        /// in which the protocol has its default options.
        ///
        /// Lines are found by their names. A setting without a line has its default, and lines that
        /// this version does not know are skipped: see [`unknown`].
        ///
        /// # Errors
        /// Describes the first invalid value, or the line that is missing.
        pub fn parse<O: Default>(header: &[u8]) -> Result<(Config<O>, String), String> {
            let text = std::str::from_utf8(header).map_err(|error| error.to_string())?;
            let required = |name| format!("{name} is missing");
            let version = value(text, "chatroom")?.ok_or_else(|| required("chatroom"))?;
            let id = value(text, "id")?.ok_or_else(|| required("id"))?;
            let servers = value(text, "servers")?.ok_or_else(|| required("servers"))?;
            let mut config = Config::new(id, servers);
            config.grid = value(text, "grid")?.unwrap_or_else(String::new).into();
            config.clients = value(text, "clients")?.unwrap_or_else(String::new).into();
            set(text, "seed", &mut config.seed)?;
            set(text, "incarnation", &mut config.incarnation)?;
            set(text, "observe", &mut config.observe)?;
            // Recordings of format version 2 use this name for `max-unidentified`.
            set(text, "max-nameless", &mut config.limits.unidentified)?;
            $(set(text, stored_name($long), &mut config.limits.$limit)?;)*
            $(if let Some(time) = value(text, $time_long)? {
                config.times.$time = Duration::from_micros(time);
            })*
            Ok((config, version))
        }

        /// Returns the names in the header of a recording that this version does not know.
        #[must_use]
        pub fn unknown(header: &[u8]) -> Vec<String> {
            let known = [
                "chatroom", "id", "servers", "grid", "clients", "seed", "incarnation", "observe",
                "protocol", "max-log", "max-nameless", CLIENT_MEMORY,
                $(stored_name($long),)* $($time_long,)*
            ];
            let text = String::from_utf8_lossy(header);
            let names = text.lines().map(|line| line.split(' ').next().unwrap_or(line));
            names.filter(|name| !known.contains(name)).map(str::to_owned).collect()
        }
    };
}

/// Returns the memory budget for clients that the header of a recording sets, if any.
pub(crate) fn client_memory(header: &[u8]) -> Result<Option<usize>, String> {
    value(&String::from_utf8_lossy(header), CLIENT_MEMORY)
}

/// Parses the value on the line of a header that begins with `name`, if there is one.
///
/// # Errors
/// The value is invalid.
pub fn value<T: FromStr>(text: &str, name: &str) -> Result<Option<T>, String> {
    let mut lines = text.lines();
    let Some(value) = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')) else {
        return Ok(None);
    };
    let parsed = value.parse().map(Some);
    parsed.map_err(|_| format!("expected a value for {name}, found {value:?}"))
}

/// Sets a field to the value on the line that begins with `name`, if there is one.
fn set<T: FromStr>(text: &str, name: &str, field: &mut T) -> Result<(), String> {
    if let Some(value) = value(text, name)? {
        *field = value;
    }
    Ok(())
}

settings! {
    limits {
        text: usize = size::<usize>, "max-message", "CHATROOM_MAX_MESSAGE",
            "Maximum message size in bytes. Larger requests from clients are rejected with an error.";
        unidentified: usize, "max-unidentified", "CHATROOM_MAX_UNIDENTIFIED",
            "Maximum number of connections at each port that have not yet identified themselves or sent a valid command. At the limit, new connections wait until an unidentified connection can be closed.";
        masters: usize, "max-clients", "CHATROOM_MAX_CLIENTS",
            "Maximum number of connected clients, counted from their first valid command. At the limit, a new client replaces one that has been idle for 10 s, or is refused.";
        accepts: u32, "max-accepts", "CHATROOM_MAX_ACCEPTS",
            "Maximum number of connections accepted per second at each port, not counting those that identify themselves or disconnect. Further connections wait.";
        high_water: usize = size::<usize>, "max-high-water", "CHATROOM_MAX_HIGH_WATER",
            "Backpressure threshold in bytes. While more than this is queued for a peer, clients that broadcast have to wait.";
        lag: usize = size::<usize>, "max-lag", "CHATROOM_MAX_LAG",
            "Maximum number of bytes queued for a peer. A peer that falls further behind is disconnected, and may reconnect.";
        replies: usize = size::<usize>, "max-replies", "CHATROOM_MAX_REPLIES",
            "Number of bytes of unsent replies to a client at which the server stops reading that client's requests.";
        watch: usize = size::<usize>, "max-watch", "CHATROOM_MAX_WATCH",
            "Maximum number of bytes of unsent events for a watching client. A client that falls further behind is disconnected.";
    }
    times {
        heartbeat, "heartbeat", "CHATROOM_HEARTBEAT",
            "Milliseconds between heartbeats on a link";
        suspicion, "suspicion", "CHATROOM_SUSPICION",
            "Milliseconds of silence on a link after which its peer counts as down";
        greeting, "greeting", "CHATROOM_GREETING",
            "Milliseconds within which a new link must send a valid line";
        dial, "dial", "CHATROOM_DIAL",
            "Milliseconds after which an attempt to connect to a peer times out";
        backoff_min, "backoff-min", "CHATROOM_BACKOFF_MIN",
            "Milliseconds before the first attempt to reconnect; doubled after every failure";
        backoff_max, "backoff-max", "CHATROOM_BACKOFF_MAX",
            "Maximum milliseconds between attempts to reconnect to a peer";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(config: &Config) -> String {
        super::header(config, "")
    }

    fn parse(header: &[u8]) -> Result<(Config, String), String> {
        super::parse(header)
    }

    #[test]
    fn sizes_and_times_take_units() {
        use clap::{Command, FromArgMatches};
        let read = |size: &str, time: &str| {
            let sizes = [
                "message",
                "high-water",
                "lag",
                "replies",
                "watch",
                "client-memory",
            ];
            let times = [
                "heartbeat",
                "suspicion",
                "greeting",
                "dial",
                "backoff-min",
                "backoff-max",
            ];
            let line = sizes
                .map(|name| format!("--max-{name}={size}"))
                .into_iter()
                .chain(times.map(|name| format!("--{name}={time}")));
            let command = Settings::augment_args(Command::new("serve").no_binary_name(true));
            let matches = command.try_get_matches_from(line).ok()?;
            Some(format!(
                "{:?}",
                Settings::from_arg_matches(&matches).unwrap()
            ))
        };
        assert_eq!(
            read("3MiB", "2s").unwrap(),
            read("3145728", "2000").unwrap()
        );
        assert_eq!(read("3MB", "2s"), None);
        assert_eq!(read("3MiB", "61m"), None);
    }

    #[test]
    fn header_round_trips_the_configuration() {
        // Each line has a different value, so that a mix-up of two fields is detected.
        let mut text = String::new();
        for (i, line) in header(&Config::new(0, 1)).lines().enumerate() {
            let (name, _) = line.split_once(' ').unwrap();
            let value = match name {
                "chatroom" => VERSION.to_owned(),
                "observe" => "true".to_owned(),
                _ => (100 + i).to_string(),
            };
            text.push_str(&format!("{name} {value}\n"));
        }
        let (config, version) = parse(text.as_bytes()).unwrap();
        assert_eq!(version, VERSION);
        assert_eq!(header(&config), text);
        assert_eq!(
            (config.id, config.servers, config.observe),
            (101, 102, true)
        );
    }

    #[test]
    fn header_has_the_stored_names_of_options() {
        let text = header(&Config::new(0, 1));
        assert!(text.contains("\nmax-text 65536\n"), "{text}");
        assert!(text.contains("\nmax-masters 16384\n"), "{text}");
    }

    #[test]
    fn invalid_headers_are_rejected() {
        let good = header(&Config::new(3, 7));
        assert!(parse(good.as_bytes()).is_ok());
        for bad in [
            "",
            "chatroom 1\n",
            "something else",
            &good.replace("id 3", "id three"),
            &good.replace("id 3", "id 99999999999"),
            &good.replace("servers", "clients"),
            &good.replace("max-lag ", "max-lag much"),
        ] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(parse(b"chatroom \xff").is_err());
    }

    #[test]
    fn headers_of_other_versions_are_read() {
        let newer = header(&Config::new(3, 7)).replace("grid \n", "max-new 5\n") + "more\n";
        let (config, _) = parse(newer.as_bytes()).unwrap();
        assert_eq!((config.id, config.servers), (3, 7));
        assert_eq!(unknown(newer.as_bytes()), ["max-new", "more"]);
        let older = b"chatroom 0.1.0\nid 1\nservers 3\nmax-nameless 64\nmax-masters 7\n";
        let (config, _) = parse(older).unwrap();
        let limits = Limits {
            unidentified: 64,
            masters: 7,
            ..Limits::default()
        };
        assert_eq!(config.limits, limits);
        assert_eq!(config.times, Times::default());
        assert!(unknown(older).is_empty());
    }
}
