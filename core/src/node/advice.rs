//! Detects methods that a protocol overrides without setting the constant that enables them.

use super::Node;
use crate::batch::Source;
use crate::config::Config;
use crate::context::Context;
use crate::events::Events;
use crate::protocol::Protocol;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::VolumeId;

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
                if let Some(hosts) = P::HOSTS {
                    advice.extend((hosts.advice)(config, catch));
                }
            }
        });
        advice
    }

    fn unused_overrides(&mut self, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String> {
        let mut advice = Vec::new();
        let mut check = |is_enabled: bool, method: &str, remedy: &str, call: Call<'_, P>| {
            if !is_enabled && self.overrides(call, catch) {
                advice.push(format!("`Protocol::{method}` is never called: {remedy}."));
            }
        };
        check(P::FLUSHES, "flush", "set `FLUSHES` to true", &mut P::flush);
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
            source: Source::default(),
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
