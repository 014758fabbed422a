//! The parts of the chat clients for people: the terminal interface, its connection, and input
//! handling.

pub(crate) mod app;
pub(crate) mod client;
pub(crate) mod escape;
mod history;
pub(crate) mod input;
pub(crate) mod link;
pub(crate) mod screen;
