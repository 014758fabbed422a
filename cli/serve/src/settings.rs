//! The settings of a chat server, in the header of a recording.

use chatroom_chat::{Config, Options};
use chatroom_core::Limits;
use chatroom_host::failure::Failure;
use chatroom_host::input::size;
use chatroom_host::parts::settings;
use clap::Args;

const MAX_LOG: &str = "max-log";

/// The limit that the chat adds to those of the host.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ChatLimits {
    /// Maximum size of the chat's log in bytes. When it is full, broadcasts are rejected with an
    /// error; a peer's message that does not fit is dropped, and the gap is announced.
    #[arg(
        id = MAX_LOG, long = MAX_LOG, env = "CHATROOM_MAX_LOG", value_name = "MAX",
        help_heading = "Limits", default_value_t = Options::default().log, value_parser = size::<u64>
    )]
    log: u64,
}

impl ChatLimits {
    pub(crate) const fn options(&self) -> Options {
        Options { log: self.log }
    }

    /// Returns the settings that differ from their defaults, as on the command line.
    pub(crate) fn non_default(&self) -> Vec<String> {
        let differs = self.log != Options::default().log;
        let option = differs.then(|| format!("--{MAX_LOG} {}", self.log));
        option.into_iter().collect()
    }

    /// Checks that the largest message fits into the chat's log. The core cannot check this,
    /// because the log's size is an option of the chat.
    pub(crate) fn check(&self, limits: &Limits) -> Result<(), Failure> {
        if self.log >= limits.text as u64 {
            return Ok(());
        }
        Err(Failure::usage(
            format!(
                "--max-log {} is less than --max-message {}",
                self.log, limits.text
            ),
            "a message of the maximum length must fit into an empty log",
        ))
    }
}

/// Returns the chat's lines in the header of a recording.
pub(crate) fn chat_lines(options: &Options) -> String {
    format!("{MAX_LOG} {}\n", options.log)
}

/// Reads the chat's options from the header of a recording.
pub(crate) fn chat_options(header: &[u8]) -> Result<Options, String> {
    let log = settings::value(&String::from_utf8_lossy(header), MAX_LOG)?;
    Ok(log.map_or_else(Options::default, |log| Options { log }))
}

/// Returns the header of a recording, from which a replay rebuilds the server: the program's name
/// and version, then one `NAME VALUE` per line, with times in microseconds.
#[must_use]
pub fn header(config: &Config) -> String {
    settings::header(config, &chat_lines(&config.protocol))
}

/// Parses the header of a recording into the configuration and the version that wrote it.
///
/// Lines are found by their names. A setting without a line has its default, and lines that this
/// version does not know are skipped: see [`settings::unknown`].
///
/// # Errors
/// Describes the first invalid value, or the line that is missing.
pub fn parse(header: &[u8]) -> Result<(Config, String), String> {
    let (mut config, version) = settings::parse(header)?;
    config.protocol = chat_options(header)?;
    Ok((config, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_the_log_stands_between_limits_and_times() {
        let mut config = Config::new(3, 7);
        config.protocol.log = 123_456;
        let text = header(&config);
        assert!(text.contains("\nmax-log 123456\nheartbeat "), "{text}");
        assert_eq!(parse(text.as_bytes()).unwrap().0.protocol.log, 123_456);
        assert!(settings::unknown(text.as_bytes()).is_empty());
        assert!(parse(text.replace("123456", "much").as_bytes()).is_err());
    }
}
