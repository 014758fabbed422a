//! Parses boolean flags from environment variables.

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command, Error};
use std::ffi::OsStr;

const ON: [&str; 6] = ["1", "true", "yes", "on", "t", "y"];
const OFF: [&str; 6] = ["0", "false", "no", "off", "f", "n"];

/// Parses the environment variable of a switch. Anything but the known words is an error: a word
/// that only looks like a no, such as `"false"` with its quotes, must never mean yes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Switch;

impl TypedValueParser for Switch {
    type Value = bool;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<bool, Error> {
        let is_one_of = |words: &[&str]| words.iter().any(|word| value.eq_ignore_ascii_case(word));
        if is_one_of(&ON) || is_one_of(&OFF) {
            return Ok(is_one_of(&ON));
        }
        let name = match arg.and_then(Arg::get_env) {
            Some(variable) => variable.display().to_string(),
            None => arg.map(ToString::to_string).unwrap_or_default(),
        };
        let message = format!(
            "invalid value '{}' for {name}: expected {} to switch it on, or {} to switch it off\n",
            value.display(),
            ON.join(", "),
            OFF.join(", "),
        );
        Err(Error::raw(ErrorKind::InvalidValue, message).with_cmd(command))
    }
}

#[cfg(test)]
mod tests {
    use super::Switch;
    use clap::{Arg, ArgAction, Command};

    #[test]
    fn only_a_known_word_is_a_yes_or_a_no() {
        let read = |word: &'static str| {
            let open = Arg::new("open").long("open").action(ArgAction::SetTrue);
            let open = open.value_parser(Switch).default_value(word);
            let matches = Command::new("door")
                .arg(open)
                .try_get_matches_from(["door"]);
            matches.map(|matches| matches.get_flag("open"))
        };
        assert!(read("Yes").unwrap());
        assert!(!read("false").unwrap());
        assert!(read("\"false\"").is_err());
    }
}
