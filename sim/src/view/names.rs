//! Finds the word that names each message on its arrow, without knowing the protocol.

fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    let words = text.split(|each: char| !each.is_alphanumeric() && each != '_' && each != '-');
    words.filter(|word| word.starts_with(char::is_alphabetic))
}

/// Skips the words with which all messages of a run begin, such as the protocol's name.
pub(super) struct Names {
    shared: usize,
}

impl Names {
    pub(super) fn new<'a>(mut messages: impl Iterator<Item = &'a str>) -> Self {
        let first = words(messages.next().unwrap_or_default());
        let shared = |text| {
            first
                .clone()
                .zip(words(text))
                .take_while(|(one, other)| one == other)
                .count()
        };
        // If all are alike, their last word must do.
        let most = first.clone().count().saturating_sub(1);
        Self {
            shared: messages.map(shared).fold(most, usize::min),
        }
    }

    /// Returns the names of some messages, without repetitions in a row.
    pub(super) fn of<'a>(&self, messages: impl Iterator<Item = &'a str>) -> String {
        let name = |text| words(text).take(self.shared + 1).last();
        let mut names: Vec<_> = messages.filter_map(name).collect();
        names.dedup();
        names.join(", ")
    }
}

#[test]
fn a_name_is_the_first_word_in_which_messages_differ() {
    for (messages, expected) in [
        (["kv 0 p2a 1.0 x", "kv 1 p2b 1.0"], "p2a, p2b"),
        (
            ["Accept(Id { slot: 1 })", "Commit(Id { slot: 1 })"],
            "Accept, Commit",
        ),
        (
            [
                "Message { term: 1, body: Vote }",
                "Message { term: 2, body: Append([]) }",
            ],
            "Vote, Append",
        ),
        (["toy 0 update 1", "toy 1 update 2"], "update"),
    ] {
        let names = Names::new(messages.into_iter());
        assert_eq!(names.of(messages.into_iter()), expected);
    }
}
