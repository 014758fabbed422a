//! Builds a node's configuration from the options, and reports invalid values by their options.

use crate::client_addresses;
use crate::failure::Failure;
use crate::process;
use crate::serve::Serve;
use crate::stored_names::option_name;
use chatroom_core::{Config, ConfigError, Node, Protocol};

impl Serve {
    /// Returns the configuration of a node with the protocol's `options`, and validates it without
    /// the checks that need the server's own machine. An `ephemeral` node stores nothing.
    ///
    /// # Errors
    /// The options conflict.
    pub fn config<P: Protocol>(
        &self,
        options: P::Options,
        ephemeral: bool,
    ) -> Result<Config<P::Options>, Failure> {
        let site = self.site()?;
        let mut config = Config::new(site.id, site.servers());
        config.seed = self.options.seed;
        config.grid = site.grid.as_deref().unwrap_or_default().into();
        if let Some(file) = &self.file {
            config.clients = client_addresses::list(file)?.into();
        }
        config.incarnation = process::incarnation();
        config.protocol = options;
        config.ephemeral = ephemeral;
        self.options.settings.apply(&mut config);
        Node::<P>::check(&config).map_err(config_failure)?;
        if let Some(bytes) = self.options.settings.client_memory {
            Node::<P>::check_client_memory(&config.limits, bytes).map_err(config_failure)?;
        }
        Ok(config)
    }
}

/// Reports an invalid value under the name of its command-line option.
pub(crate) fn config_failure(error: ConfigError) -> Failure {
    let hint = "`chatroom serve --help` describes each value";
    match error {
        ConfigError::Servers(_) => Failure::usage(error, "N is the number of servers in the grid"),
        ConfigError::Id { .. } => Failure::usage(error, "ids start at 0"),
        ConfigError::Limit {
            name,
            value,
            min,
            max,
        } => Failure::usage(
            format!("{} {value}: expected {min} to {max}", limit_option(name)),
            match name {
                "client-memory" => {
                    "the budget must have room for four requests of the maximum size"
                }
                "lag" => "--max-lag must be at least --max-high-water",
                _ => hint,
            },
        ),
        ConfigError::Conflict {
            name,
            value,
            other,
            of,
            least,
        } => Failure::usage(
            format!(
                "{} {of} requires {} of at least {least}, but it is {value}",
                limit_option(other),
                limit_option(name)
            ),
            hint,
        ),
        ConfigError::Time { name, value, min } => Failure::usage(
            format!(
                "--{name} {}: expected {} to 3600000 ms",
                value / 1000,
                min.div_ceil(1000)
            ),
            match name {
                "suspicion" => "--suspicion must be longer than --heartbeat",
                "backoff-max" => "--backoff-max must be at least --backoff-min",
                _ => hint,
            },
        ),
        ConfigError::Grid(_) | _ => Failure::usage(error, hint),
    }
}

/// Returns the option for the limit that the core calls `name`.
fn limit_option(name: &str) -> String {
    format!("--{}", option_name(&format!("max-{name}")))
}
