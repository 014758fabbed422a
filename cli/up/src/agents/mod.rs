//! A grid of agents on the page: where its replicas are, and what its servers trace.

mod change;
mod judge;
pub(crate) mod proposal;
mod requests;
mod shop;
pub(crate) mod shop_server;
pub(crate) mod state;
mod trace;
