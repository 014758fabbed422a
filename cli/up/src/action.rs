//! The actions that the user can request in the web UI, each encoded as one line.

use crate::agents::proposal::Reconfiguration;
use std::time::Duration;

/// The maximum delay of a link, in milliseconds. This is far above the servers' failure timeout.
const MAX_LAG: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Kills a server: with SIGKILL, or with the command `crash` if it was not started here.
    Kill(usize),
    /// Stops a server (SIGSTOP).
    Stop(usize),
    /// Continues a server (SIGCONT).
    Continue(usize),
    /// Starts a server, after killing it if it is running.
    Restart(usize),
    /// Blocks all traffic from the first server to the second.
    Cut(usize, usize),
    /// Unblocks the traffic from the first server to the second.
    Repair(usize, usize),
    /// Delays everything from one server to another; zero ends the delay.
    Lag {
        from: usize,
        to: usize,
        delay: Duration,
    },
    /// Sends a message to a server, as its client.
    Say(usize, String),
    /// Unblocks all links and ends their delays, continues stopped servers, and starts dead ones.
    Heal,
    /// Sends a message to an agent, through a server.
    Ask {
        server: usize,
        agent: String,
        message: String,
    },
    /// Previews the steps that reconfiguring an agent would take.
    Propose(Reconfiguration),
    /// Applies (`true`) or cancels (`false`) the proposed reconfiguration with this number.
    Decide(u64, bool),
    /// Turns the generated background requests on or off.
    Traffic(bool),
}

impl Action {
    /// Returns the name of the permission that this action requires.
    pub(crate) const fn what(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::Stop(_) => "stop",
            Self::Continue(_) => "continue",
            Self::Restart(_) => "restart",
            Self::Cut(..) | Self::Repair(..) | Self::Lag { .. } => "cut",
            Self::Say(..) | Self::Ask { .. } => "say",
            Self::Propose(_) | Self::Decide(..) => "change",
            Self::Traffic(_) => "traffic",
            Self::Heal => "heal",
        }
    }

    /// Parses a line such as `kill 3` or `cut 0 1`, for a grid with this number of servers.
    ///
    /// # Errors
    /// Describes the mistake in one sentence.
    pub(crate) fn parse(line: &str, servers: usize) -> Result<Self, String> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        if word == "say" || word == "ask" {
            let (id, text) = rest.split_once(' ').unwrap_or((rest, ""));
            let id = server(Some(id), servers)?;
            return match text.trim() {
                "" => Err("the message is empty".into()),
                _ if text.contains(['\n', '\r']) => {
                    Err("the message has more than one line".into())
                }
                _ if word == "say" => Ok(Self::Say(id, text.into())),
                text => match text.split_once(' ') {
                    Some((agent, message)) => Ok(Self::Ask {
                        server: id,
                        agent: agent.into(),
                        message: message.into(),
                    }),
                    None => Err(format!("{text:?}: expected an agent and a message")),
                },
            };
        }
        let mut words = rest.split_ascii_whitespace();
        let has_name = ["move", "replicate", "split", "apply", "cancel", "traffic"].contains(&word);
        let name = has_name.then(|| words.next()).flatten().unwrap_or_default();
        let mut id = || server(words.next(), servers);
        let action = match word {
            "move" => Self::Propose(Reconfiguration::Move {
                group: name.into(),
                from: id()? as u32,
                to: id()? as u32,
            }),
            "replicate" => Self::Propose(Reconfiguration::Replicate(name.into())),
            "split" => Self::Propose(Reconfiguration::Split(name.into())),
            "apply" | "cancel" => match name.parse() {
                Ok(number) => Self::Decide(number, word == "apply"),
                Err(_) => return Err(format!("{word} {name:?}: expected the number of a change")),
            },
            "traffic" if name == "on" || name == "off" => Self::Traffic(name == "on"),
            "traffic" => return Err(format!("traffic {name:?}: expected on or off")),
            "heal" => Self::Heal,
            "kill" => Self::Kill(id()?),
            "stop" => Self::Stop(id()?),
            "continue" => Self::Continue(id()?),
            "restart" => Self::Restart(id()?),
            "cut" | "mend" | "lag" => {
                let from = id()?;
                let to = id()?;
                if from == to {
                    return Err(format!("server {from} has no link to itself"));
                }
                match word {
                    "cut" => Self::Cut(from, to),
                    "mend" => Self::Repair(from, to),
                    _ => Self::Lag {
                        from,
                        to,
                        delay: lag(words.next())?,
                    },
                }
            }
            _ => {
                return Err(format!(
                    "{word:?}: expected kill, stop, continue, restart, cut, mend, lag, say, heal, ask, \
                     move, replicate, split, apply, cancel or traffic"
                ));
            }
        };
        match words.next() {
            None => Ok(action),
            Some(more) => Err(format!("{word}: unexpected argument {more:?}")),
        }
    }
}

fn server(word: Option<&str>, servers: usize) -> Result<usize, String> {
    let word = word.unwrap_or_default();
    let id = word.parse().ok().filter(|id| *id < servers);
    id.ok_or_else(|| format!("server {word:?}: expected 0 to {}", servers - 1))
}

fn lag(word: Option<&str>) -> Result<Duration, String> {
    let word = word.unwrap_or_default();
    let lag = word.parse().ok().filter(|lag| *lag <= MAX_LAG);
    let lag = lag.map(Duration::from_millis);
    lag.ok_or_else(|| format!("a delay of {word:?}: expected 0 to {MAX_LAG} ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_parsed() {
        let say = |text: &str| Ok(Action::Say(0, text.into()));
        for (line, action) in [
            ("kill 4", Ok(Action::Kill(4))),
            ("stop 0", Ok(Action::Stop(0))),
            ("continue 0", Ok(Action::Continue(0))),
            ("restart 1", Ok(Action::Restart(1))),
            ("cut 0 1", Ok(Action::Cut(0, 1))),
            ("mend 1 0", Ok(Action::Repair(1, 0))),
            (
                "lag 0 1 250",
                Ok(Action::Lag {
                    from: 0,
                    to: 1,
                    delay: Duration::from_millis(250),
                }),
            ),
            ("heal", Ok(Action::Heal)),
            ("say 0  two  words ", say(" two  words ")),
        ] {
            assert_eq!(Action::parse(line, 5), action, "{line}");
        }
    }

    #[test]
    fn errors_describe_the_mistake() {
        for (line, error) in [
            ("kill", "server \"\": expected 0 to 4"),
            ("kill 5", "server \"5\": expected 0 to 4"),
            ("kill 1 2", "kill: unexpected argument \"2\""),
            ("cut 1 1", "server 1 has no link to itself"),
            (
                "lag 0 1 10001",
                "a delay of \"10001\": expected 0 to 10000 ms",
            ),
            ("move stock/1 0", "server \"\": expected 0 to 4"),
            ("ask 0 till", "\"till\": expected an agent and a message"),
            ("apply", "apply \"\": expected the number of a change"),
            ("say 0  ", "the message is empty"),
            ("say 0 a\nkill 1", "the message has more than one line"),
        ] {
            assert_eq!(Action::parse(line, 5), Err(error.to_owned()), "{line}");
        }
        assert!(Action::parse("explode", 5).is_err_and(|error| error.contains("expected kill")));
    }
}
