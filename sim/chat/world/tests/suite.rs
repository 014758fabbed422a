//! The chat's simulation tests. Those of its checker are in `chatroom-classic-worlds`.

mod chat;
mod properties;
mod scripts;
