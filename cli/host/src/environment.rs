//! Detects misspelt environment variables, which would otherwise be ignored silently.

use crate::failure::Failure;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use std::env;

const PREFIX: &str = "CHATROOM_";
/// Variables of the project's tools and tests, which a server may inherit from them.
const TOOLS: [&str; 20] = [
    "CHATROOM_ATTACKS",
    "CHATROOM_BROWSER",
    "CHATROOM_COMMIT_SEEDS",
    "CHATROOM_GOLDEN",
    "CHATROOM_LONG",
    "CHATROOM_SERVERS",
    "CHATROOM_SIM_PRINT_HASHES",
    "CHATROOM_STORAGE_SEEDS",
    "CHATROOM_STRICT",
    "CHATROOM_TEST_ALONE",
    "CHATROOM_TEST_BINARY",
    "CHATROOM_TEST_PROCESS",
    "CHATROOM_TEST_COUNTER",
    "CHATROOM_TEST_INSIDE",
    "CHATROOM_TEST_LAST_RELEASE",
    "CHATROOM_TIMEOUT",
    "CHATROOM_TIME_ZONES",
    "CHATROOM_TLS_GRID",
    "CHATROOM_WORKER",
    "CHATROOM_WORKER_PROTOCOL",
];

/// Returns whether any environment variable begins with `CHATROOM_`.
#[must_use]
pub fn has_variables() -> bool {
    env::vars_os().any(|(name, _)| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// Rejects a `CHATROOM_` variable that is unknown, or whose value is in quotation marks. An empty
/// variable counts as unset.
///
/// # Errors
/// Names the variable, and the closest name among the options of `command` and its subcommands.
pub fn check_environment(command: &Command) -> Result<(), Failure> {
    let subcommands = command.get_subcommands().chain([command]);
    let options = subcommands.flat_map(Command::get_arguments);
    let names = options.filter_map(|option| option.get_env()?.to_str());
    let known: Vec<_> = names.collect();
    let given = env::vars_os().filter(|(name, value)| {
        !value.is_empty() && !is_set_by_kubernetes(&name.to_string_lossy())
    });
    let mut names: Vec<_> = given
        .map(|(name, _)| name.to_string_lossy().into_owned())
        .collect();
    // Always report the same variable first.
    names.sort();
    let quoted = names.iter().find(|name| {
        let value = env::var_os(name).unwrap_or_default();
        known.contains(&name.as_str()) && is_quoted(value.as_encoded_bytes())
    });
    if let Some(name) = quoted {
        return Err(Failure::usage(
            format!(
                "the value of {name} is in quotation marks, which would become part of the value"
            ),
            "remove the quotation marks: some tools, such as `docker run --env-file`, pass them on",
        ));
    }
    match names.iter().find(|name| is_unknown(name, &known)) {
        None => Ok(()),
        Some(name) => Err(Failure::usage(
            format!("unknown environment variable {name}"),
            match nearest(name, &known) {
                Some(near) => {
                    format!("did you mean {near}? `chatroom serve --help` lists all variables")
                }
                None => "`chatroom serve --help` lists all variables".to_owned(),
            },
        )),
    }
}

/// Returns whether Kubernetes sets this variable in all pods if there is a Service called
/// `chatroom` or `chatroom-…`.
fn is_set_by_kubernetes(name: &str) -> bool {
    let of_port = |(_, rest): (&str, &str)| {
        let number = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        rest.len() > number.len() && number.starts_with('_')
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name == "CHATROOM_PORT"
        || name.split_once("_PORT_").is_some_and(of_port)
}

/// Returns whether a value, such as the name of a folder, is in quotation marks.
fn is_quoted(value: &[u8]) -> bool {
    matches!(value, [b'"', .., b'"'] | [b'\'', .., b'\''])
}

fn is_unknown(name: &str, known: &[&str]) -> bool {
    name.starts_with(PREFIX) && !known.contains(&name) && !TOOLS.contains(&name)
}

/// Returns the known variable that is [`closest`] to `name`.
fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let rest = name.strip_prefix(PREFIX)?;
    let strip = |known: &&'a str| known.strip_prefix(PREFIX);
    let near = closest(rest, &known.iter().filter_map(strip).collect::<Vec<_>>())?;
    known
        .iter()
        .find(|known| strip(known) == Some(near))
        .copied()
}

/// Returns the known name with the smallest edit distance, if that is at most half its length.
#[must_use]
pub fn closest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let changes = known.iter().map(|known| (distance(name, known), *known));
    let (changes, near) = changes.min()?;
    (changes * 2 <= near.len()).then_some(near)
}

/// Returns the Levenshtein distance between `a` and `b`, in bytes.
fn distance(a: &str, b: &str) -> usize {
    strsim::generic_levenshtein(&Vec::from(a), &Vec::from(b))
}

/// Returns whether an option comes from the command line or the environment.
#[must_use]
pub fn is_given(matches: &ArgMatches, option: &str) -> bool {
    let source = matches.value_source(option);
    matches!(
        source,
        Some(ValueSource::CommandLine | ValueSource::EnvVariable)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_kubernetes_are_accepted() {
        for (rest, is_set) in [
            ("SERVICE_HOST", true),
            ("CLIENTS_SERVICE_PORT", true),
            ("SERVICE_PORT_LINKS", true),
            ("PORT", true),
            ("PORT_3000_TCP", true),
            ("CLIENTS_PORT_10000_TCP_ADDR", true),
            ("BASE_PORT", false),
            ("PORTS", false),
            ("PORT_BASE", false),
        ] {
            assert_eq!(
                is_set_by_kubernetes(&format!("{PREFIX}{rest}")),
                is_set,
                "{rest}"
            );
        }
    }

    #[test]
    fn only_similar_names_are_suggested() {
        let known = ["CHATROOM_HOST", "CHATROOM_LOG", "CHATROOM_MAX_LOG"];
        for (name, near) in [
            ("CHATROOM_HOSTS", Some("CHATROOM_HOST")),
            ("CHATROOM_HOTS", Some("CHATROOM_HOST")),
            ("CHATROOM_MAXLOG", Some("CHATROOM_MAX_LOG")),
            ("CHATROOM_LOGS", Some("CHATROOM_LOG")),
            ("CHATROOM_SOMETHING_ELSE", None),
            ("CHATROOM_", None),
        ] {
            assert!(is_unknown(name, &known), "{name}");
            assert_eq!(nearest(name, &known), near, "{name}");
        }
        for name in [
            "CHATROOM_HOST",
            "CHATROOM_STORAGE_SEEDS",
            "CHATROOM_STRICT",
            "CHATROOM",
            "CHAT_HOST",
        ] {
            assert!(!is_unknown(name, &known), "{name}");
        }
    }
}
