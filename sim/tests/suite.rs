//! All integration tests of the simulator, in one program, so that they are linked once.

mod floods;
mod network;
mod panics;
mod storage;
mod tools;
mod toy;
