//! Turns parsed options back into text, for the commands that reports suggest.

use chatroom_host::output::shell_word;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command};

/// Returns the options of `A` that were given in `matches`, each preceded by a space.
pub(crate) fn options<A: Args>(matches: &ArgMatches) -> String {
    let command = A::augment_args(Command::new("options"));
    let is_given = |arg: &&Arg| {
        let source = matches.value_source(arg.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    };
    let given = command.get_arguments().filter(is_given);
    given.map(|arg| text(arg, matches)).collect()
}

fn text(arg: &Arg, matches: &ArgMatches) -> String {
    let id = arg.get_id().as_str();
    let long = arg.get_long().map(|name| format!(" --{name}"));
    let short = arg.get_short().map(|letter| format!(" -{letter}"));
    let name = long.or(short).unwrap_or_default();
    if matches!(arg.get_action(), ArgAction::Count) {
        return name.repeat(matches.get_count(id).into());
    }
    if !arg.get_action().takes_values() {
        return name;
    }
    if is_open_ended_list(arg) {
        // Without `=`, the plan at the end of a replay command would be taken for another value.
        let values = matches.get_raw(id).into_iter().flatten();
        let assign = |value| format!("{name}={}", shell_word(value));
        return values.map(assign).collect();
    }
    let mut text = String::new();
    for values in matches.get_raw_occurrences(id).into_iter().flatten() {
        text += &name;
        for (index, value) in values.enumerate() {
            let is_like_option = value.as_encoded_bytes().starts_with(b"-");
            text.push(match (index, arg.get_value_delimiter()) {
                (0, _) if arg.is_require_equals_set() || is_like_option => '=',
                (1.., Some(delimiter)) => delimiter,
                _ => ' ',
            });
            text += &shell_word(value);
        }
    }
    text
}

/// Returns whether an option takes any number of values, which may also be given one at a time.
fn is_open_ended_list(arg: &Arg) -> bool {
    let count = arg.get_num_args().unwrap_or_default();
    matches!(arg.get_action(), ArgAction::Append)
        && !arg.is_positional()
        && count.min_values() <= 1
        && count.max_values() > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Args)]
    struct Flags {
        #[arg(long)]
        broken: bool,
        #[arg(long, default_value = "none")]
        bug: String,
        #[arg(short, action = ArgAction::Count)]
        verbose: u8,
        #[arg(long, value_delimiter = ',')]
        skews: Vec<i32>,
        #[arg(long, num_args = 1..)]
        keys: Vec<String>,
    }

    fn repeated(line: &str) -> String {
        let command = Flags::augment_args(Command::new("test")).arg(Arg::new("plan"));
        options::<Flags>(&command.get_matches_from(line.split(' ')))
    }

    #[test]
    fn only_the_given_options_are_repeated() {
        assert_eq!(repeated("test a.plan"), "");
        assert_eq!(
            repeated("test -vv --bug=a$b --broken"),
            " --broken --bug 'a$b' -v -v"
        );
        assert_eq!(
            repeated("test --skews=-1,2 --skews 3"),
            " --skews='-1',2 --skews 3"
        );
    }

    #[test]
    fn a_list_does_not_swallow_the_plan_that_follows() {
        let options = repeated("test --keys a b --keys c");
        assert_eq!(options, " --keys=a --keys=b --keys=c");
        assert_eq!(repeated(&format!("test{options} a.plan")), options);
    }
}
