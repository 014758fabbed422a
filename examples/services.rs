//! A chat and a replicated key-value store on each server. docs/services/own-protocol.md explains
//! it.
//!
//!     cargo run --example services serve 0 1 7000 --state /tmp/services

use chatroom_chat::Chat;
use chatroom_core::{ServiceList, Services};
use chatroom_paxos::{KeyValue, Paxos, Sessions};
use std::process::ExitCode;

fn main() -> ExitCode {
    let services = ServiceList::new()
        .with::<Chat>("chat", chatroom_chat::Options::default())
        .with::<Paxos<Sessions<KeyValue>>>("store", chatroom_paxos::Options::default());
    chatroom_serve::main::<Services>("services", services)
}
