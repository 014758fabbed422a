//! The queries and searches that the exerciser's clients make beyond the plan. A query follows each
//! reply, and must see that call. Once the entities are at rest, searches must agree with their
//! states exactly, and a query must get past a call that blocks its key.

use super::exerciser::{self, BLOCK, KINDS, PEEK};
use super::features::Features;
use super::fields;
use crate::MS;
use crate::directive::Directive;
use crate::history::History;
use crate::message::{Address, Call};
use chatroom_sim::random::Choice;
use std::collections::BTreeSet;

/// How often a blocked key is queried. Some servers log a query, which then waits like any call.
const PEEK_INTERVAL: u64 = 500 * MS;

pub(super) struct Audit {
    features: Features,
    choice: Choice,
    /// The requests whose replies a query has followed.
    followed: BTreeSet<usize>,
    /// How many requests there were when the entities first came to rest.
    rested: Option<usize>,
    peek_at: u64,
}

impl Audit {
    pub(super) fn new(features: Features, seed: u64) -> Self {
        Self {
            features,
            choice: Choice::seed(seed).on("audit"),
            followed: BTreeSet::new(),
            rested: None,
            peek_at: 0,
        }
    }

    /// Returns whether a query has been answered since the blocking call was made.
    pub(super) fn may_unblock(&self, history: &History) -> bool {
        self.rested.is_none_or(|first| {
            let mut requests = history.requests[first..].iter();
            requests.any(|request| request.reply.is_some())
        })
    }

    pub(super) fn next(&mut self, history: &History, is_at_rest: bool) -> Vec<Directive> {
        let mut directives = Vec::new();
        if self.features.queries {
            directives = self.peeks(history);
        }
        if !is_at_rest || !directives.is_empty() || self.rested.is_some() {
            return directives;
        }
        self.rested = Some(history.requests.len());
        if self.features.queries {
            let call = exerciser::call(BLOCK, 0, self.choice);
            directives.push(Directive::Call(call.into()));
        }
        if self.features.indexes {
            let finds = (0..6).zip(KINDS.iter().cycle());
            let finds = finds.map(|(index, kind)| fields::any_find(kind, self.choice.at(index)));
            directives.extend(finds.map(Directive::Find));
        }
        directives
    }

    fn peeks(&mut self, history: &History) -> Vec<Directive> {
        let peek = |Address { kind, key }: &Address, choice| {
            let call = Call::new(kind, key, PEEK, &exerciser::arguments(choice, 0));
            Directive::Call(call.into())
        };
        let mut peeks = Vec::new();
        for (index, request) in history.requests.iter().enumerate() {
            let target = &request.made.call.target;
            if request.reply.is_some() && target.handler == "step" && self.followed.insert(index) {
                peeks.push(peek(
                    &target.entity,
                    self.choice.on("follows").at(index as u64),
                ));
            }
        }
        let mut running = history
            .unsettled()
            .map(|index| &history.deliveries[index].task);
        if let Some(block) = running.find(|task| task.call.target.handler == BLOCK)
            && history.now >= self.peek_at
            && !self.may_unblock(history)
        {
            self.peek_at = history.now + PEEK_INTERVAL;
            peeks.push(peek(
                block.entity(),
                self.choice.on("blocked").at(history.now),
            ));
        }
        peeks
    }
}
