//! What the master reports about its run. lab/replay_page.py writes each record as a line: its kind,
//! the ids of the servers that it concerns, and a text.

use crate::server::Status;

#[derive(Clone, Copy, Debug)]
pub(super) enum Record<'a> {
    /// A line of the script takes effect, or the script ends.
    Step(&'a str),
    /// A line of an error of the master, such as a violated property.
    Error(&'a str),
    /// A server's reply to the script.
    Reply(usize, &'a str),
    /// A server's reply to a question of the master's own.
    Probe(usize, &'a str),
    /// A line that a server printed.
    Output(usize, &'a str),
    /// A text that a server was given, to look for in traffic and logs.
    Said(usize, &'a str),
    Status(usize, Status),
    Link {
        from: usize,
        to: usize,
        is_cut: bool,
    },
    Traffic {
        from: usize,
        to: usize,
        line: &'a str,
    },
}

impl<'a> Record<'a> {
    /// Parses a record about a grid with this number of servers.
    pub(super) fn parse(line: &'a str, servers: usize) -> Option<Self> {
        let (kind, mut rest) = line.split_once(' ')?;
        let mut id = || {
            let word;
            (word, rest) = rest.split_once(' ')?;
            word.parse().ok().filter(|id| *id < servers)
        };
        Some(match kind {
            "step" => Self::Step(rest),
            "error" => Self::Error(rest),
            "reply" => Self::Reply(id()?, rest),
            "probe" => Self::Probe(id()?, rest),
            "output" => Self::Output(id()?, rest),
            "said" => Self::Said(id()?, rest),
            "down" => Self::Status(id()?, Status::Down),
            "starting" => Self::Status(id()?, Status::Starting),
            "up" => Self::Status(id()?, Status::Up),
            "stopped" => Self::Status(id()?, Status::Stopped),
            "cut" | "heal" => Self::Link {
                from: id()?,
                to: id()?,
                is_cut: kind == "cut",
            },
            "traffic" => Self::Traffic {
                from: id()?,
                to: id()?,
                line: rest,
            },
            _ => return None,
        })
    }
}
