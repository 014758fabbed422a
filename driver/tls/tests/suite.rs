//! Tests of the TLS layer.
#![cfg(unix)]

mod contract;
mod credentials;
mod damage;
mod rights;
