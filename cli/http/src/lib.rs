//! The HTTP gateway of durable entities.
