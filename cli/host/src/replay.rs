//! Replays a recording: feeds the recorded inputs to a fresh node, and compares its outputs.

use crate::failure::Failure;
use crate::output::print_line;
use crate::{reserved, settings};
use chatroom_core::{Node, Protocol};
use chatroom_record::{Failure as ReplayFailure, ReplayReport};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

type ReadOptions<'a, P> = dyn Fn(&[u8]) -> Result<<P as Protocol>::Options, String> + 'a;

/// Replays recordings of servers that ran the protocol `P`. For each, prints a summary or the first
/// output that differs. `options` returns the protocol's options for a recording's header.
///
/// # Errors
/// Writing to standard output fails.
pub fn replay<P: Protocol>(
    files: &[PathBuf],
    options: &ReadOptions<'_, P>,
) -> Result<ExitCode, Failure> {
    let mut status = ExitCode::SUCCESS;
    for path in files {
        let shown = path.display();
        match replay_one::<P>(path, options) {
            Ok(Ok(report)) => print_line(format_args!("{shown}: {report}"))?,
            Ok(Err(difference)) => {
                status = ExitCode::FAILURE;
                print_line(format_args!("{shown}: {difference}"))?;
            }
            Err(reason) => {
                let hint = "`chatroom serve --record FILE` makes a recording";
                status = Failure::denied(format!("{shown}: {reason}"), hint).report();
            }
        }
    }
    Ok(status)
}

/// Replays one recording. The inner error describes the first output that differs, and the outer
/// error says why the file cannot be replayed.
fn replay_one<P: Protocol>(
    path: &Path,
    options: &ReadOptions<'_, P>,
) -> Result<Result<ReplayReport, String>, String> {
    let file = File::open(path).map_err(|error| error.to_string())?;
    let mut recorded_by = String::new();
    let mut unknown = Vec::new();
    let replayed = chatroom_record::replay(file, |header| {
        if reserved::has_agents(header) && P::WORD != reserved::AGENTS {
            return Err(
                "the recorded server ran agents: give their grid's file with --grid".into(),
            );
        }
        let (mut config, version) = settings::parse(header)?;
        config.protocol = options(header)?;
        recorded_by = version;
        unknown = settings::unknown(header);
        let mut server = Node::<P>::new(config).map_err(|error| error.to_string())?;
        if let Some(bytes) = settings::client_memory(header)? {
            server = server
                .with_client_memory(bytes)
                .map_err(|error| error.to_string())?;
        }
        Ok(server)
    });
    let mut what = match replayed {
        Ok(report) => return Ok(Ok(report)),
        Err(ReplayFailure::Differs(difference)) => difference.to_string(),
        Err(error) => return Err(error.to_string()),
    };
    if recorded_by != settings::VERSION {
        what.push_str(&format!(
            "\n(recorded by version {recorded_by}, replayed by version {})",
            settings::VERSION
        ));
    }
    if !unknown.is_empty() {
        let names = unknown.join(", ");
        what.push_str(&format!(
            "\n(its header sets {names}, which this version does not know)"
        ));
    }
    Ok(Err(what))
}
