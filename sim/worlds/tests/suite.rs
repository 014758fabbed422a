//! All tests of the worlds, in one program, so that the protocols and the simulator are compiled
//! into it once.

mod agents;
mod altered;
mod chain;
mod chat;
mod commit;
mod committed;
mod contract;
mod explore;
mod explored;
mod fuzzed;
mod golden;
mod judge;
mod kv;
mod mutants;
mod operated;
mod paxos;
mod services;
mod teaching;
mod view;
