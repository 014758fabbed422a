//! Pins each message's text, and checks that each parser reads what its encoder writes.

mod examples;
mod round_trips;
