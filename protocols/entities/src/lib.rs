//! The protocol of entities as types: each message with its one parser and its one encoder, and
//! each limit once. protocols/entities/PROTOCOL.md specifies it.
//!
//! Its enums are exhaustive on purpose, so that the compiler names every place that lacks a new
//! variant. Applications use `chatroom-entity`.
//!
//! | from | to | message |
//! | --- | --- | --- |
//! | client or supervisor | server | [`Request`], read as an [`Inbound`] |
//! | server | client or supervisor | [`Reply`], with the fields in [`reply`] |
//! | server | supervisor | [`Assignment`] of a [`Task`] or a [`Batch`], [`read::Data`], [`dates::When`] |
//! | supervisor | worker | [`ToWorker`] |
//! | worker | supervisor | [`Hello`], then [`FromWorker`] with each [`Effect`] |
//! | supervisor | server | [`Report`], read as an [`Inbound`] |
//! | server | log | [`Command`] |
//! | entity or agent | entity | [`AgentCall`] |
//! | the owner of a background task | its type, and back | [`job_messages`] |
//! | an agent's timer | its bucket of entities | [`Wakeup`] |
//!
//! Parsed messages borrow their text, so no state or argument is copied. Encoders check nothing:
//! a sender validates what an application gives it, and can then name the cause.
//!
//! Logs are replayed, and their replies are kept. So what [`Command`], [`AgentCall`] and [`Effect`]
//! accept, and the text of their errors, may change only with a new [`Syntax`].
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;

pub mod activity;
pub mod admin;
mod batch;
mod cancel;
mod command;
pub mod dates;
pub mod descriptions;
mod effect;
mod fields;
pub mod find;
pub mod import;
mod inbound;
pub mod instant;
pub mod job;
pub mod job_messages;
pub mod limits;
mod lineage;
mod marks;
mod operation;
mod outcome;
pub mod read;
mod receipt;
pub mod reply;
mod report;
mod request;
mod task;
pub mod testing;
mod wakeup;
mod words;
mod worker;

pub use batch::{Batch, CallEffects, EarlyRun, THEN};
pub use cancel::Cancel;
pub use command::{AgentCall, Command, Ticket};
pub use effect::{Effect, EffectKind};
pub use fields::{Fields, Invocation, is_name};
pub use inbound::{Inbound, RawRequest};
pub use lineage::Lineage;
pub use marks::without_marks;
pub use operation::{
    After, CallId, ClientCall, Numbers, Operation, OperationKind, Position, Syntax,
};
pub use outcome::{Code, Failure, Outcome, UnknownCode};
pub use receipt::Receipt;
pub use reply::Reply;
pub use report::{Report, ReportKind};
pub use request::{ACCEPTED, Access, Filter, GREETING, Request, Verb};
pub use task::{Assignment, Origin, OriginKind, Task, TaskId};
pub use wakeup::Wakeup;
pub use worker::{
    EXPECTED_MANIFEST, FromWorker, Hello, MANIFEST, PROTOCOL_VARIABLE, SOURCES, ToWorker, UPGRADE,
    WORKER_VERSION, is_type_name,
};
