//! Replays recordings on new servers.

use crate::failure::Failure;
use crate::output::print_line;
use crate::settings;
use chatroom_chat::Options;
use chatroom_core::{Node, Protocol};
use chatroom_record::{Failure as Broken, ReplayReport};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Replays recordings of servers that run the protocol `P`, and prints for each the first output that
/// differs, if there is one. `options` returns those of `P`, given those of the chat in a recording.
///
/// # Errors
/// Nothing can be printed.
pub fn replay<P: Protocol>(
    files: &[PathBuf],
    options: impl Fn(Options) -> P::Options,
) -> Result<ExitCode, Failure> {
    let mut status = ExitCode::SUCCESS;
    for path in files {
        let shown = path.display();
        match replay_one::<P>(path, &options) {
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

/// Returns the report of a replay or a difference, or why the file can't be replayed.
fn replay_one<P: Protocol>(
    path: &Path,
    options: impl Fn(Options) -> P::Options,
) -> Result<Result<ReplayReport, String>, String> {
    let file = File::open(path).map_err(|error| error.to_string())?;
    let mut recorded_by = String::new();
    let mut unknown = Vec::new();
    let replayed = chatroom_record::replay(file, |header| {
        if settings::has_agents(header) && P::WORD != "agents" {
            return Err("its server had agents, whose file --grid must name".into());
        }
        let (config, version) = settings::parse_with(header, &options)?;
        recorded_by = version;
        unknown = settings::unknown(header);
        let server = Node::<P>::new(config).map_err(|error| error.to_string())?;
        Ok(match recorded_by == settings::WITHOUT_LIMITS {
            true => server.without_limits(),
            false => server,
        })
    });
    let mut what = match replayed {
        Ok(report) => return Ok(Ok(report)),
        Err(Broken::Differs(difference)) => difference.to_string(),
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
