//! Supervises the worker processes of durable entities.
