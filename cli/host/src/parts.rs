//! The parts from which Chatroom's own programs assemble a `serve` command with further options.
//! This is not a stable interface: its users depend on an exact version of this crate.

#[cfg(feature = "tls")]
pub use crate::tls::{SupervisorCertificate, overdue_list, watch_credentials};
pub use crate::{
    client_addresses::client_address,
    command_line::{
        ServeCommand, parse_options, read_options, without_empty_variables, without_environment,
    },
    environment::{check_environment, closest, has_variables, is_given},
    grid::format_ids,
    grid_file::{GridFile, parse_grid_name},
    liveness::Call,
    options::{ServeOptions, expecting},
    process::guard,
    replay::replay,
    reserved::has_agents,
    runtimes::NamedRuntime,
    serve::Serve,
    service::Service,
    source::{Source, scalar},
    state::default_state_directory,
    stored_names::STORED_NAMES,
    subcommand::{hide_options, recordings, refuse_options, replay_command, serve_command},
};

/// The header of a recording.
pub mod settings {
    pub use crate::settings::{header, parse, unknown, value};
}
