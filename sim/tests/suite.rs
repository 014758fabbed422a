//! All integration tests of the simulator, in one program, so that they are linked once.

mod network;
mod storage;
mod tools;
mod toy;
