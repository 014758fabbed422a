//! A client that watches a server.

use super::server::{Lines, Master, wait_for};

/// What a server reports to `watch`, collected in the background.
pub(crate) struct Watch(Lines);

impl Watch {
    pub(crate) fn new(mut master: Master) -> Self {
        master.send("watch\nalive");
        master.socket().set_read_timeout(None).unwrap();
        let lines = Lines::new(master.reader);
        // The reply shows that watching has begun; reports may arrive before it.
        let find = || {
            lines
                .all()
                .iter()
                .position(|line| line.starts_with("alive "))
        };
        let reply = wait_for(find, Option::is_some).unwrap();
        lines.all().remove(reply);
        Self(lines)
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.all().clone()
    }

    /// The number of deliveries reported so far.
    pub(crate) fn delivered(&self) -> usize {
        let lines = self.0.all();
        let deliveries = lines.iter().filter(|l| l.starts_with("delivered "));
        deliveries.count()
    }

    /// The lines that begin with `word`, without that word.
    pub(crate) fn events(&self, word: &str) -> Vec<String> {
        let lines = self.lines();
        let events = lines.iter().filter_map(|line| line.strip_prefix(word));
        events.map(|rest| rest.trim_start().to_owned()).collect()
    }
}
