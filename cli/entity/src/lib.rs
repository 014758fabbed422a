//! Durable entities in Rust: handlers, a typed client and tests.
