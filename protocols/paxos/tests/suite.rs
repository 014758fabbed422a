//! Tests of the replicated log in memory: a single server, servers whose peers the test plays, and
//! clients that send frames.

mod announcement;
mod durability;
mod frames;
mod full;
mod members;
mod past;
mod releases;
mod sessions;
mod single_server;
mod store;
mod waiting;
