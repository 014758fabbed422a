//! Lets a plain text serve as an event.

use crate::{Event, Level};
use alloc::string::String;

/// One line of text at [`Level::Info`], for a protocol that needs no event type of its own.
impl Event for String {
    fn level(&self) -> Level {
        Level::Info
    }
}
