//! Tests of the storage format.

mod format;
mod fuzz_corpus;
