//! Replays the corpus of the fuzz target for files of records.

#[path = "../../../tools/fuzz/bodies/corpus.rs"]
mod corpus;
#[path = "../../../tools/fuzz/bodies/storage_file.rs"]
mod storage_file;

#[test]
fn fuzz_corpus_of_files_passes() {
    corpus::replay("storage_file", storage_file::storage_file);
}
