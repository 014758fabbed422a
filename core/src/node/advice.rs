//! Detects methods that a protocol overrides without setting the constant that enables them.

use super::Node;
use crate::config::Config;
use crate::events::Events;
use crate::protocol::{Context, Protocol};
use crate::run::Run;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Conn, VolumeId};

const CONN: Conn = Conn::new(0, 0);

type Call<'a, P> = &'a mut dyn FnMut(&mut P, &mut Context<'_, <P as Protocol>::Event>);

impl<P: Protocol> Node<P> {
    /// Returns one sentence for each method that the protocol overrides but the node never calls,
    /// such as [`flush`](Protocol::flush) without setting
    /// [`FLUSHES`](Protocol::FLUSHES). This is for tests and simulations. The result is empty if
    /// `config` is invalid.
    ///
    /// The check calls methods with made-up arguments on a throwaway instance, to see whether they
    /// are overridden. Such arguments may make an override panic, so `catch` must call its argument
    /// and discard any panic:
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
            if let Ok(mut node) = Self::new(config.clone()) {
                advice = node.unused_overrides(catch);
                advice.extend(P::advice_for_services(config, catch));
            }
        });
        advice
    }

    fn unused_overrides(&mut self, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String> {
        let empty_run = |prefix: &str| Run::new(&[], prefix.as_bytes(), 1);
        let mut run = empty_run("").expect("the prefix is short enough");
        let mut advice = Vec::new();
        let mut check = |is_enabled: bool, method: &str, remedy: &str, call: Call<'_, P>| {
            if !is_enabled && self.overrides(call, catch) {
                advice.push(format!("`Protocol::{method}` is never called: {remedy}."));
            }
        };
        check(P::FLUSHES, "flush", "set `FLUSHES` to true", &mut P::flush);
        check(
            P::GREETS,
            "connected",
            "set `GREETS` to true",
            &mut |state, cx| state.connected(cx, CONN),
        );
        check(
            P::RESUMES,
            "lost",
            "set `RESUMES` to true",
            &mut |state, cx| state.lost(cx, 0, 1),
        );
        let remedy = "set `FAIL_STOP` to true";
        check(P::FAIL_STOP, "failed", remedy, &mut P::failed);
        check(P::FAIL_STOP, "revived", remedy, &mut P::revived);
        let remedy = "set `TAKES_RUNS` to true";
        check(P::TAKES_RUNS, "messages", remedy, &mut |state, cx| {
            state.messages(cx, 0, CONN, &mut run)
        });
        let has_prefix = P::BROADCAST_COMMAND.and_then(empty_run).is_some();
        let remedy = "set `BROADCAST_COMMAND` to a prefix of at most 16 bytes";
        check(has_prefix, "broadcasts", remedy, &mut |state, cx| {
            state.broadcasts(cx, CONN, &mut run)
        });
        let remedy = "list a volume in `VOLUMES`";
        check(
            !P::VOLUMES.is_empty(),
            "stored",
            remedy,
            &mut |state, cx| state.stored(cx, VolumeId(0), 1),
        );
        advice
    }

    /// Returns whether `call` reaches no default body. A wrapper that forwards to one is not an
    /// override.
    fn overrides(&mut self, call: Call<'_, P>, catch: &dyn Fn(&mut dyn FnMut())) -> bool {
        let inner = &mut self.inner;
        inner.out.ran_default_method = false;
        let mut cx = Context {
            out: &mut inner.out,
            events: &mut Events::new(),
            mesh: &mut inner.mesh,
            clients: &mut inner.clients,
            volumes: &mut inner.volumes,
        };
        catch(&mut || call(&mut inner.protocol.state, &mut cx));
        !cx.out.ran_default_method
    }
}
