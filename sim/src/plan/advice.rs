//! Warnings about the parts of a plan that have no effect.

use super::Plan;
use super::limits::NUMERIC_NOTES;

/// The notes that the engine, the generator and the commands read or write for any protocol.
const COMMON_NOTES: [&str; 14] = [
    "broken",
    "counts",
    "driver",
    "explore",
    "finds",
    "options",
    "path",
    "profile",
    "protocol",
    "reaches",
    "recall",
    "saved-for",
    "violates",
    "waives",
];

/// How many edits may turn a known name into a misspelling of it.
const MAX_TYPOS: usize = 2;

impl Plan {
    /// Returns a warning for each note that nothing reads, and for changes after the end of the run.
    ///
    /// `known` has the notes that the subject reads. If it is `None`, any note may be one of those,
    /// so only the misspelt ones get a warning.
    #[must_use]
    pub fn unused_parts(&self, known: Option<&[&str]>) -> Vec<String> {
        let names = [&NUMERIC_NOTES, &COMMON_NOTES[..], known.unwrap_or_default()].concat();
        let unknown = self.notes.keys().filter(|key| !names.contains(&&***key));
        let warning = |key: &String| {
            let typos = |name: &&&str| distance(&key.to_lowercase().replace('_', "-"), name);
            let nearest = names.iter().min_by_key(typos);
            match nearest.filter(|name| typos(name) <= MAX_TYPOS.min(name.len() / 4)) {
                Some(name) => Some(format!("the note {key} is unknown: did you mean {name}?")),
                None => known.map(|_| format!("nothing reads the note {key} for this protocol")),
            }
        };
        let mut warnings: Vec<_> = unknown.filter_map(warning).collect();
        let late = self
            .events
            .iter()
            .filter(|event| event.at > self.phases.end);
        if let Some(first) = late.min_by_key(|event| event.at) {
            warnings.push(format!(
                "the run ends at {}, so the lines from {} on never run",
                self.phases.end.as_micros(),
                first.at.as_micros()
            ));
        }
        warnings
    }
}

/// Returns the Levenshtein distance.
fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<_> = (0..=other.len()).collect();
    for byte in one.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, other) in other.bytes().enumerate() {
            let replaced = diagonal + usize::from(byte != other);
            diagonal = row[at + 1];
            row[at + 1] = replaced.min(row[at] + 1).min(diagonal + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(lines: &str, known: Option<&[&str]>) -> Vec<String> {
        let text = format!("chatroom-plan 1\nseed 0\nhosts 2\nend 9\n{lines}");
        Plan::parse(text.as_bytes()).unwrap().unused_parts(known)
    }

    #[test]
    fn a_misspelt_note_gets_the_right_name() {
        for key in ["most_down", "Most-Down", "mostdown", "most-dwon"] {
            let expected = format!("the note {key} is unknown: did you mean most-down?");
            assert_eq!(warnings(&format!("note {key} 1"), None), [expected]);
        }
        assert!(warnings("note pipline 2", Some(&["pipeline"]))[0].ends_with("pipeline?"));
    }

    #[test]
    fn other_notes_get_a_warning_only_if_the_subject_lists_its_own() {
        assert_eq!(warnings("note colour red", None), [""; 0]);
        assert_eq!(warnings("note colour red", Some(&["colour"])), [""; 0]);
        assert_eq!(warnings("note colour red", Some(&[])).len(), 1);
    }

    #[test]
    fn lines_after_the_end_get_a_warning() {
        assert_eq!(warnings("at 9 start 0", None), [""; 0]);
        let expected = "the run ends at 9, so the lines from 10 on never run";
        assert_eq!(warnings("at 12 start 0\nat 10 start 1", None), [expected]);
    }
}
