//! The former names of renamed options, which remain valid wherever an option can be set.
//!
//! The former name is also the option's id in [`clap::ArgMatches`] and its name in the header of a
//! recording, because released programs look for it there.

use clap::Arg;
use std::env;

/// An option's long name and environment variable, now and in earlier releases.
pub(crate) struct Alias {
    name: &'static str,
    former_name: &'static str,
    pub(crate) variable: &'static str,
    pub(crate) former_variable: &'static str,
}

pub(crate) const ALIASES: [Alias; 3] = [
    Alias {
        name: "clients",
        former_name: "masters",
        variable: "CHATROOM_CLIENTS",
        former_variable: "CHATROOM_MASTERS",
    },
    Alias {
        name: "max-clients",
        former_name: "max-masters",
        variable: "CHATROOM_MAX_CLIENTS",
        former_variable: "CHATROOM_MAX_MASTERS",
    },
    Alias {
        name: "max-message",
        former_name: "max-text",
        variable: "CHATROOM_MAX_MESSAGE",
        former_variable: "CHATROOM_MAX_TEXT",
    },
];

/// Returns the current long name of an option, given its current or its former name.
pub(crate) fn current_name(option: &str) -> &str {
    let alias = ALIASES.iter().find(|alias| alias.former_name == option);
    alias.map_or(option, |alias| alias.name)
}

/// Returns the former long name of an option, or `option` itself if it was never renamed.
pub(crate) fn former_name(option: &str) -> &str {
    let alias = ALIASES.iter().find(|alias| alias.name == option);
    alias.map_or(option, |alias| alias.former_name)
}

/// Adds a method to [`Arg`], so that `#[arg(...)]` can call it.
pub(crate) trait ArgExt {
    /// Makes an option accept its former name and variable too, if it was renamed. Call this after
    /// setting the long name and the variable.
    fn with_former_names(self) -> Self;
}

impl ArgExt for Arg {
    fn with_former_names(self) -> Self {
        let Some(alias) = ALIASES
            .iter()
            .find(|alias| self.get_long() == Some(alias.name))
        else {
            return self;
        };
        let arg = self.alias(alias.former_name);
        // clap reads only one variable per option, so give it the one that is set.
        let is_set = |variable| env::var_os(variable).is_some_and(|value| !value.is_empty());
        if is_set(alias.former_variable) && !is_set(alias.variable) {
            arg.env(alias.former_variable)
        } else {
            arg
        }
    }
}
