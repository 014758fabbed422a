//! Replays the corpus of the fuzz target for recordings.

#[path = "../../../tools/fuzz/bodies/corpus.rs"]
mod corpus;
#[path = "../../../tools/fuzz/bodies/record_file.rs"]
mod record_file;

#[test]
fn fuzz_corpus_of_recordings_passes() {
    corpus::replay("record_file", record_file::record_file);
}
