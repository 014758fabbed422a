//! What an application declares: the [`Manifest`] that its worker sends, and the dates of its
//! [schedules](next_date). The supervisor, the simulator and the Rust SDK share these rules.

mod kind;
mod manifest;
mod schedule;

pub use kind::Kind;
pub use manifest::{Function, Handler, Index, Manifest, Type, VERSION_FIELD};
pub use schedule::{built_in_zones, next_date};
