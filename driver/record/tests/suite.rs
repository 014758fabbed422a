//! Tests of recording and replay.

mod echo;
mod fuzz_corpus;
mod replay;
mod storage;
