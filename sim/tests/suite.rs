//! All integration tests of the simulator, in one program, so that they are linked once.

mod floods;
mod linearizability;
mod network;
mod panics;
mod reports;
mod storage;
mod stuck;
mod tools;
mod toy;
