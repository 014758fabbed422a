//! Runs applications of durable entities under simulated faults.
