//! Replays recordings whose headers have the chat's options.

use crate::settings::chat_options;
use chatroom_chat::Options;
use chatroom_core::Protocol;
use chatroom_host::failure::Failure;
use std::path::PathBuf;
use std::process::ExitCode;

/// Replays recordings of servers that ran the protocol `P`. For each, prints a summary or the first
/// output that differs. A recording's header contains only the chat's options, so `options` maps
/// these to the options of `P`.
///
/// # Errors
/// Writing to standard output fails.
pub fn replay<P: Protocol>(
    files: &[PathBuf],
    options: impl Fn(Options) -> P::Options,
) -> Result<ExitCode, Failure> {
    chatroom_host::parts::replay::<P>(files, &|header| chat_options(header).map(&options))
}
