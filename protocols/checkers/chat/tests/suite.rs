//! The chat's simulation tests. The slower ones, which show that its checker finds injected
//! bugs, are in `chatroom-replication-checker`.

mod changed;
mod chat;
mod properties;
mod scripts;
