//! Renders a run as one interactive HTML file, with its data, script and style inline.

use super::diagram::{Arrow, ArrowKind, BandKind, Diagram, index_of};
use super::names::Names;
use super::operations::operations;
use super::{Page, text_of};
use crate::failure::story;
use crate::trace::{Fate, Lane, Recorder, write_json_string};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write};

const STYLE: &str = include_str!("page.css");
const BODY: &str = include_str!("page.html");
const SCRIPTS: [&str; 4] = [
    include_str!("model.js"),
    include_str!("draw.js"),
    include_str!("panels.js"),
    include_str!("page.js"),
];

/// Creates a self-contained HTML page, which requests nothing from the network.
///
/// The same run always produces identical output.
#[must_use]
pub fn html(page: &Page<'_>) -> String {
    let mut out = String::from("<!doctype html>\n<html lang=\"en\">\n<head>\n");
    out.push_str("<meta charset=\"utf-8\">\n");
    out.push_str("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n");
    out.push_str("<meta name=\"color-scheme\" content=\"light dark\">\n");
    // Nothing in a recording can make the page load or run anything else.
    out.push_str("<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; ");
    out.push_str("style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:\">\n");
    let _ = writeln!(out, "<title>{}</title>", escaped(page.title));
    let _ = writeln!(out, "<style>\n{STYLE}</style>\n</head>\n<body>\n{BODY}");
    out.push_str("<script type=\"application/json\" id=\"recording\">");
    out.push_str(&Data::new(page).text);
    out.push_str("</script>\n<script>\n\"use strict\";\n(() => {\n");
    for script in SCRIPTS {
        out.push_str(script);
    }
    out.push_str("})();\n</script>\n</body>\n</html>\n");
    out
}

/// Escapes text for HTML and XML, in content and in attributes.
pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for each in text.chars() {
        match each {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            // XML cannot contain these characters, escaped or not.
            '\u{fffe}' | '\u{ffff}' => out.push('\u{fffd}'),
            each if each.is_control() => out.push('\u{fffd}'),
            each => out.push(each),
        }
    }
    out
}

/// The run as JSON: one list for each property of the records, and indices instead of repeated
/// words.
struct Data<'a> {
    text: String,
    words: Vec<Cow<'a, str>>,
    known: BTreeMap<Cow<'a, str>, usize>,
}

impl<'a> Data<'a> {
    fn new(page: &'a Page<'a>) -> Self {
        let mut data = Self {
            text: String::from("{"),
            words: Vec::new(),
            known: BTreeMap::new(),
        };
        let mut diagram = Diagram::new(page.plan, page.recorder);
        data.head(page, &diagram);
        data.records(page, &diagram);
        let nothing = Recorder::default();
        let details = if page.recorder.is_whole() {
            page.recorder
        } else {
            &nothing
        };
        data.names(details, &mut diagram);
        data.shapes(&diagram);
        data.operations(details);
        data.states(details, &diagram);
        data.violation(page);
        data.log(page);
        let words = std::mem::take(&mut data.words);
        data.list("words", words, |data, word| data.string(&word));
        data.text.push('}');
        data
    }

    fn name(&mut self, name: &str) {
        if !self.text.ends_with('{') {
            self.text.push(',');
        }
        // Writing to a string never fails, here and below.
        let _ = write!(self.text, "\"{name}\":");
    }

    fn string(&mut self, text: &str) {
        let _ = write_json_string(&mut self.text, text);
    }

    fn list<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.name(name);
        self.text.push('[');
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.text.push(',');
            }
            write(self, item);
        }
        self.text.push(']');
    }

    fn numbers<T: Display>(&mut self, name: &str, items: impl IntoIterator<Item = T>) {
        self.list(name, items, |data, item| {
            let _ = write!(data.text, "{item}");
        });
    }

    /// Writes numbers, and -1 for `None`, which is shorter than `null`.
    fn options(&mut self, name: &str, items: impl Iterator<Item = Option<u64>>) {
        self.list(name, items, |data, item| match item {
            Some(item) => {
                let _ = write!(data.text, "{item}");
            }
            None => data.text.push_str("-1"),
        });
    }

    fn word(&mut self, word: Cow<'a, str>) -> usize {
        let words = &mut self.words;
        *self.known.entry(word).or_insert_with_key(|word| {
            words.push(word.clone());
            words.len() - 1
        })
    }

    fn head(&mut self, page: &Page<'_>, diagram: &Diagram) {
        self.name("title");
        self.string(page.title);
        self.name("seed");
        match page.plan {
            Some(plan) => self.string(&plan.seed.to_string()),
            None => self.text.push_str("null"),
        }
        let phases = page.plan.map(|plan| {
            let phases = &plan.phases;
            [phases.warm_up, phases.trouble, phases.heal, phases.end]
        });
        let moments = phases.iter().flatten();
        self.numbers("phases", moments.map(|moment| moment.as_micros()));
        let settings = page
            .recorder
            .settings
            .clone()
            .map(|text| ("settings", text));
        self.list(
            "notes",
            page.notes.iter().chain(&settings),
            |data, (name, value)| {
                data.text.push('[');
                data.string(name);
                data.text.push(',');
                data.string(value);
                data.text.push(']');
            },
        );
        self.list("lanes", &diagram.lanes, |data, lane| {
            data.string(&lane.to_string());
        });
        let sorts = diagram.lanes.iter().map(|lane| match lane {
            Lane::Plan => 0,
            Lane::Host(_) => 1,
            Lane::Client(_) => 2,
        });
        self.numbers("sorts", sorts);
    }

    fn records(&mut self, page: &'a Page<'a>, diagram: &Diagram) {
        let records = &page.recorder.records;
        let lane_index: BTreeMap<Lane, u64> = diagram.lanes.iter().copied().zip(0..).collect();
        // The index and the step of the first record, and of each that follows a gap in the recording.
        let follows_gap = |at: &usize| *at == 0 || records[*at].step != records[*at - 1].step + 1;
        let starts = (0..records.len()).filter(follows_gap);
        self.numbers("step", starts.flat_map(|at| [at as u64, records[at].step]));
        let mut last = 0;
        self.list("at", records, |data, record| {
            let at = record.at.as_micros();
            let _ = write!(data.text, "{}", at - last);
            last = at;
        });
        self.options(
            "lane",
            records
                .iter()
                .map(|each| lane_index.get(&each.lane).copied()),
        );
        self.list("kind", records, |data, record| {
            let word = data.word(record.kind.name().into());
            let _ = write!(data.text, "{word}");
        });
        self.list("text", 0..records.len(), |data, index| {
            let word = data.word(text_of(page.recorder, index));
            let _ = write!(data.text, "{word}");
        });
        self.options(
            "life",
            records.iter().map(|each| each.incarnation.map(u64::from)),
        );
        self.options("link", records.iter().map(|each| each.link));
        let peers = records.iter().map(|each| each.peer);
        self.options("peer", peers.map(|peer| lane_index.get(&peer?).copied()));
        self.options(
            "start",
            records.iter().map(|each| each.range.map(|range| range.0)),
        );
        let lengths = records.iter().map(|each| each.range);
        self.options(
            "length",
            lengths.map(|range| range.map(|range| range.1 - range.0)),
        );
    }

    /// Gives each lost message an arrow, and writes the names of the messages on all arrows.
    fn names(&mut self, recorder: &Recorder, diagram: &mut Diagram) {
        let nothing = BTreeMap::new();
        let messages = recorder.messages.as_ref().unwrap_or(&nothing);
        let mut lost = BTreeMap::<_, Vec<_>>::new();
        for loss in recorder
            .losses
            .iter()
            .filter(|loss| loss.fate != Fate::Pending)
        {
            let key = (loss.record, diagram.lane_index(loss.to));
            lost.entry(key).or_default().push(&*loss.text);
        }
        let arrows = &mut diagram.arrows;
        let mut missing: BTreeSet<_> = lost.keys().collect();
        for arrow in arrows.iter_mut().filter(|arrow| arrow.to.is_none()) {
            if missing.remove(&(arrow.from, arrow.lane)) {
                arrow.kind = ArrowKind::Lost;
            }
        }
        arrows.extend(missing.into_iter().map(|&(from, lane)| Arrow {
            kind: ArrowKind::Lost,
            from,
            to: None,
            lane,
            bytes: (0, 0),
        }));
        arrows.sort_by_key(|arrow| (arrow.from, arrow.to));
        let all = messages.values().flatten().map(String::as_str);
        let names = Names::new(all.chain(lost.values().flatten().copied()));
        self.list("names", &*arrows, |data, arrow| {
            let written = messages.get(&arrow.from).into_iter().flatten();
            let name = match (arrow.kind, lost.get(&(arrow.from, arrow.lane))) {
                (ArrowKind::Lost, Some(texts)) => names.of(texts.iter().copied()),
                _ => names.of(written.map(String::as_str)),
            };
            data.string(&name);
        });
    }

    fn operations(&mut self, recorder: &Recorder) {
        let operations = operations(recorder).into_iter();
        let ends = operations.flat_map(|(request, reply)| [Some(request), reply]);
        self.options("operations", ends.map(|end| end.map(|index| index as u64)));
    }

    fn states(&mut self, recorder: &Recorder, diagram: &Diagram) {
        let states = recorder.states.iter().flat_map(|(host, states)| {
            let lane = diagram.lane_index(Lane::Host(*host));
            states.iter().map(move |(index, text)| (lane, index, text))
        });
        self.list("states", states, |data, (lane, index, text)| {
            let _ = write!(data.text, "[{lane},{index},");
            data.string(text);
            data.text.push(']');
        });
    }

    fn shapes(&mut self, diagram: &Diagram) {
        self.list("arrows", &diagram.arrows, |data, arrow| {
            let kind = match arrow.kind {
                ArrowKind::Bytes => 0,
                ArrowKind::Lost => 1,
                ArrowKind::InFlight => 2,
                ArrowKind::Dial => 3,
                ArrowKind::End => 4,
            };
            let (start, end) = arrow.bytes;
            let _ = write!(data.text, "{kind},{},", arrow.from);
            match arrow.to {
                Some(to) => drop(write!(data.text, "{to}")),
                None => data.text.push_str("-1"),
            }
            let _ = write!(data.text, ",{},{}", arrow.lane, end.saturating_sub(start));
        });
        self.list("bands", &diagram.bands, |data, band| {
            let kind = match band.kind {
                BandKind::Incarnation => 0,
                BandKind::Pause => 1,
                BandKind::Cut => 2,
                BandKind::Fault => 3,
            };
            let [one, two] = band.lanes;
            let _ = write!(data.text, "[{kind},{one},{two},{},", band.from);
            match band.until {
                Some(until) => drop(write!(data.text, "{until},")),
                None => data.text.push_str("-1,"),
            }
            data.string(&band.label);
            data.text.push(']');
        });
    }

    fn violation(&mut self, page: &Page<'_>) {
        self.name("violation");
        let Some(violation) = page.violation else {
            self.text.push_str("null");
            return;
        };
        self.text.push('{');
        self.name("property");
        self.string(violation.property);
        self.name("text");
        self.string(&violation.text);
        let records = &page.recorder.records;
        let events = violation.events.iter();
        self.numbers("events", events.filter_map(|step| index_of(records, *step)));
        // A narrated run tells its story without records.
        let has_story = page.recorder.is_whole() && page.recorder.narration.is_empty();
        let story = has_story.then(|| story(page.recorder, violation));
        self.numbers("story", story.unwrap_or_default());
        self.text.push('}');
    }

    fn log(&mut self, page: &Page<'_>) {
        let records = page.recorder.records.iter().enumerate();
        let entries = records.filter_map(|(index, record)| Some((index, (page.log)(record)?)));
        self.list("log", entries, |data, (index, entry)| {
            let _ = write!(data.text, "[{index},");
            data.string(&entry);
            data.text.push(']');
        });
    }
}
