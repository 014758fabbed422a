//! The option that leaves out checks of the chat. The program `chatroom-chat-sim` shares this file.

use crate::chat::judge::OPTIONAL;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Checks {
    /// Leave out a check of the chat that is not one of its guarantees. May be repeated.
    #[arg(long, value_name = "NAME", global = true, value_parser = OPTIONAL)]
    skip_check: Vec<String>,
}

impl Checks {
    pub(crate) fn skipped(&self) -> Vec<&'static str> {
        let is_skipped = |check: &&str| self.skip_check.iter().any(|name| name == check);
        OPTIONAL.into_iter().filter(is_skipped).collect()
    }
}
