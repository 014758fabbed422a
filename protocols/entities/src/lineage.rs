//! What a call passes on to its sends, timers, background tasks and callbacks.

use crate::fields::Fields;
use crate::limits::MAX_NAME;
use crate::operation::Syntax;
use crate::outcome::Failure;
use core::fmt;

/// For whom a call is made, and which chain of calls it belongs to. An empty field means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage<'a> {
    /// The user whom the client has authenticated.
    pub caller: &'a str,
    /// A W3C `traceparent`.
    pub trace: &'a str,
}

impl<'a> Lineage<'a> {
    /// Reads the last fields of a message, which [`Syntax::V2`] ignores.
    pub(crate) fn parse(fields: &mut Fields<'a>, syntax: Syntax) -> Result<Self, Failure> {
        if syntax < Syntax::V3 {
            return Ok(Self::default());
        }
        Ok(Self {
            caller: fields.optional_name("caller")?,
            trace: fields.bounded("a traceparent", MAX_NAME)?,
        })
    }

    /// Writes the last fields of a message, each after a tab, unless both are empty.
    pub(crate) fn write_if_any(&self, out: &mut impl fmt::Write) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        write!(out, "\t{}\t{}", self.caller, self.trace)
    }
}
