//! The web UI's support for agents (replicated services): placement, request tracing and
//! reconfiguration.

mod change;
mod checker;
mod entity_messages;
pub(crate) mod proposal;
mod requests;
mod shop;
pub(crate) mod shop_server;
pub(crate) mod state;
mod trace;
