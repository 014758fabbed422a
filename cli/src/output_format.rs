//! Output formats of a run.

use chatroom_sim::trace::Format;
use chatroom_sim::view::{self, Page};
use clap::ValueEnum;

/// The output format of a run.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum OutputFormat {
    /// One line per event.
    Text,
    /// One JSON object per line.
    Json,
    /// The log format of ShiViz.
    Shiviz,
    /// A space-time diagram as a self-contained HTML page.
    Html,
    /// A space-time diagram as an SVG image.
    Svg,
}

impl OutputFormat {
    /// Returns a run as text in this format.
    #[must_use]
    pub fn write(self, page: &Page<'_>) -> String {
        match self {
            Self::Text => page.recorder.write(Format::Text),
            Self::Json => page.recorder.write(Format::JsonLines),
            Self::Shiviz => page.recorder.write(Format::ShiViz),
            Self::Html => view::html(page),
            Self::Svg => view::svg(page),
        }
    }
}
