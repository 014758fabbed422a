//! Tests of the driver and its poller on real sockets.

mod end;
mod poller;
