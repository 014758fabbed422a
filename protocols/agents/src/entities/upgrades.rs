//! Calls of `$upgrade`, with which a supervisor has an old state stored in its code's version.
//!
//! `find` [waits](super::versions) for these, so each must soon succeed or be known to fail. It
//! therefore overtakes a stuck call, which would see the upgraded state anyway. And if it fails, it
//! stays in its mailbox: operators see a stuck key, which recovers once the code is mended.

use super::Entities;
use crate::agent::Turn;
use chatroom_entity_protocol::{Code, Effect, Outcome, UPGRADE};

impl Entities {
    fn is_upgrading(&self, key: &str) -> bool {
        self.oldest_call(key)
            .is_some_and(|call| call.invocation.handler == UPGRADE)
    }

    pub(super) fn has_failed_upgrade(&self, key: &str) -> bool {
        self.head(key).is_some_and(|head| head.keeps_failing()) && self.is_upgrading(key)
    }

    /// Returns whether a client's new call goes to the front of its mailbox, however full that is.
    pub(super) fn may_overtake(&self, turn: &Turn<'_>, key: &str, handler: &str) -> bool {
        handler == UPGRADE
            && turn.rules.has_upgrade_recovery()
            && self.head(key).is_some_and(|head| head.is_stuck())
            && !self.is_upgrading(key)
    }

    /// Returns the reason, if the oldest call of `key` is an upgrade that these effects would fail.
    pub(super) fn upgrade_error<'a>(
        &self,
        turn: &Turn<'_>,
        key: &str,
        effects: &[Effect<'a>],
    ) -> Option<&'a str> {
        let [Effect::Return(Outcome::Error(code, reason))] = *effects else {
            return None;
        };
        // Stored logs have this result from workers that lacked the handler, but served the key.
        (code != Code::NotFound && turn.rules.has_upgrade_recovery() && self.is_upgrading(key))
            .then_some(reason)
    }
}
