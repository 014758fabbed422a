//! The subcommands and the examples, run as a user would run them.

#[path = "../support/server/mod.rs"]
mod server;

mod cli;
mod clients;
mod drawing;
mod embedding;
mod examples;
mod ovid;
mod people;
mod raft;
mod recording;
mod start;
mod teaching;
mod what_if;
