//! Detects parts of a protocol that silently have no effect, such as a method that is overridden
//! without the constant that enables it.

use super::Node;
use crate::config::Config;
use crate::probe::{self, Body, address};
use crate::protocol::{Context, Protocol};
use crate::run::Run;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Conn, VolumeId};

const CONN: Conn = Conn::new(0, 0);
const VOLUME: VolumeId = VolumeId(0);

impl<P: Protocol> Node<P> {
    /// Returns one sentence for each mistake in the protocol that would silently have no effect,
    /// such as overriding [`flush`](Protocol::flush) without setting
    /// [`FLUSHES`](Protocol::FLUSHES). This is for tests and simulations. The result is empty if
    /// `config` is invalid.
    ///
    /// The check calls methods with made-up arguments on a throwaway instance, to see whether they
    /// are overridden. An override may well panic then, so `catch` must call its argument and
    /// discard any panic:
    ///
    /// ```
    /// # use chatroom_core::{Config, Node, Protocol};
    /// use std::panic::{AssertUnwindSafe, catch_unwind};
    ///
    /// fn advice<P: Protocol>() -> Vec<String> {
    ///     Node::<P>::advice(&Config::new(0, 3), &|call| {
    ///         let _ = catch_unwind(AssertUnwindSafe(call));
    ///     })
    /// }
    /// ```
    #[must_use]
    pub fn advice(config: &Config<P::Options>, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String> {
        let mut advice = Vec::new();
        catch(&mut || {
            if let Ok(node) = Self::new(config.clone()) {
                let advice = &mut advice;
                let mut adviser = Adviser {
                    node,
                    catch,
                    advice,
                };
                adviser.check_features();
                adviser.check_frames();
                adviser.check_storage();
                adviser.check_pairs();
                advice.extend(P::advice_for_services(config, catch));
            }
        });
        advice
    }

    /// Returns one sentence for each method of [`Context`] that the protocol has called on this
    /// node without effect. [`advice`](Self::advice) cannot see such calls, so ask after a run.
    /// This does not cover the protocols inside [`Services`](crate::Services).
    #[must_use]
    pub fn advice_from_run(&self) -> Vec<String> {
        let out = &self.inner.out;
        [
            ("throttle", out.has_throttled),
            ("flush_when_sent", out.flush_when_sent),
        ]
        .into_iter()
        .filter(|&(_, was_called)| was_called && !P::FLUSHES)
        .map(|(method, _)| format!("`Context::{method}` has no effect: set `FLUSHES` to true."))
        .collect()
    }
}

/// Probes a throwaway node. Most methods are probed only if the node would never call them, so a
/// correct protocol runs little of its own code here.
struct Adviser<'a, P: Protocol> {
    node: Node<P>,
    catch: &'a dyn Fn(&mut dyn FnMut()),
    advice: &'a mut Vec<String>,
}

impl<P: Protocol> Adviser<'_, P> {
    fn check_features(&mut self) {
        if !P::FLUSHES {
            let body = self.with_context(P::flush);
            self.never_called("flush", body, "set `FLUSHES` to true");
        }
        if !P::GREETS {
            let body = self.with_context(|state, cx| state.connected(cx, CONN));
            self.never_called("connected", body, "set `GREETS` to true");
        }
        if !P::RESUMES {
            let body = self.with_context(|state, cx| state.lost(cx, 0, 1));
            self.never_called("lost", body, "set `RESUMES` to true");
        }
        if !P::FAIL_STOP {
            let remedy = "set `FAIL_STOP` to true";
            let body = self.with_context(P::failed);
            self.never_called("failed", body, remedy);
            let body = self.with_context(P::revived);
            self.never_called("revived", body, remedy);
        }
        let run = |prefix: &str| Run::new(&[], prefix.as_bytes(), 1);
        let mut empty = run("").expect("the prefix is short enough");
        if !P::TAKES_RUNS {
            let body = self.with_context(|state, cx| state.messages(cx, 0, CONN, &mut empty));
            self.never_called("messages", body, "set `TAKES_RUNS` to true");
        }
        if P::BROADCAST_COMMAND.and_then(run).is_none() {
            let body = self.with_context(|state, cx| state.broadcasts(cx, CONN, &mut empty));
            let remedy = "set `BROADCAST_COMMAND` to a prefix of at most 16 bytes";
            self.never_called("broadcasts", body, remedy);
        }
    }

    fn check_frames(&mut self) {
        if P::FRAMES {
            return;
        }
        let remedy = "set `FRAMES` to true";
        let limits = self.node.inner.limits.clone();
        let body = self.with_bytes(|_, frame| _ = P::parse_frame(&limits, frame));
        self.never_called("parse_frame", body, remedy);
        let body = self.with_bytes(|state, bytes| _ = state.begins_frames(bytes));
        self.never_called("begins_frames", body, remedy);
        if P::longest_frame(&limits) > 0 {
            self.advise("longest_frame", format!("has no effect: {remedy}"));
        }
    }

    fn check_storage(&mut self) {
        let recovered = self.with_bytes(|state, record| state.recovered(VOLUME, 0, record));
        if P::VOLUMES.is_empty() {
            let remedy = "list a volume in `VOLUMES`";
            self.never_called("recovered", recovered, remedy);
            let body = self.with_context(|state, cx| state.stored(cx, VOLUME, 1));
            self.never_called("stored", body, remedy);
        } else if recovered == Body::Default {
            let text = "is missing, so a restart ignores the records in `VOLUMES`: implement it";
            self.advise("recovered", text.into());
        }
    }

    /// Checks the methods that are called only if another method asks for it.
    fn check_pairs(&mut self) {
        if self.with_state(|state| _ = state.next_timeout()) == Body::Default {
            let body = self.with_context(P::timeout);
            self.never_called("timeout", body, "implement `next_timeout`");
        }
        if self.with_state(|state| _ = state.owes(CONN)) == Body::Default {
            let body = self.with_state(|state| _ = state.client_finished(CONN));
            self.never_called("client_finished", body, "implement `owes`");
        }
        if self.with_state(|state| _ = state.hand_over()) == Body::Default {
            let body = self.with_state(|state| _ = state.prolongs_hand_over());
            self.never_called("prolongs_hand_over", body, "implement `hand_over`");
        }
    }

    fn never_called(&mut self, method: &str, body: Body, remedy: &str) {
        if body == Body::Overridden {
            self.advise(method, format!("is never called: {remedy}"));
        }
    }

    fn advise(&mut self, method: &str, text: String) {
        if !P::EXEMPT_FROM_ADVICE.contains(&method) {
            self.advice.push(format!("`Protocol::{method}` {text}."));
        }
    }

    /// Probes a method whose default body reports its context.
    fn with_context(&mut self, mut call: impl FnMut(&mut P, &mut Context<'_, P::Event>)) -> Body {
        let inner = &mut self.node.inner;
        let state = &mut inner.protocol.state;
        let mut cx = Context {
            out: &mut inner.out,
            events: &mut VecDeque::new(),
            mesh: &mut inner.mesh,
            clients: &mut inner.clients,
            volumes: &mut inner.volumes,
        };
        probe::watch::<P>(address(cx.out), self.catch, &mut || call(state, &mut cx))
    }

    /// Probes a method whose default body reports its bytes.
    fn with_bytes(&mut self, mut call: impl FnMut(&mut P, &[u8])) -> Body {
        let state = &mut self.node.inner.protocol.state;
        // On the heap, because a constant might share its address with a live node's input.
        let bytes = b"0".to_vec();
        probe::watch::<P>(address(&*bytes), self.catch, &mut || call(state, &bytes))
    }

    /// Probes a method whose default body reports `self`.
    fn with_state(&mut self, mut call: impl FnMut(&mut P)) -> Body {
        let state = &mut self.node.inner.protocol.state;
        probe::watch::<P>(address(state), self.catch, &mut || call(state))
    }
}
