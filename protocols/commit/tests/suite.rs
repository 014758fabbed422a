//! Atomic commit on in-memory servers: its rules one at a time, random crashes, pipelines, and the
//! lab's scripts.

mod crashes;
mod grid;
mod merges;
mod pipeline;
mod rules;
mod scripts;
