//! Replays the corpus of the fuzz target for plans.

#[path = "../../../../tools/fuzz/bodies/corpus.rs"]
mod corpus;
#[path = "../../../../tools/fuzz/bodies/plan_text.rs"]
mod plan_text;

#[test]
fn plan_corpus_replays() {
    corpus::replay("plan_text", plan_text::plan_text);
}
