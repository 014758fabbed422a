//! What the web UI knows about one server: its process and its status.

use smol::channel::Sender;
use std::process::Child;

/// The state of a server. The web UI uses the same numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Status {
    /// The server is not running.
    Down = 0,
    /// The server does not accept clients yet.
    #[default]
    Starting = 1,
    /// The server is running.
    Up = 2,
    /// The server is paused, as by SIGSTOP, or does not answer status requests.
    Stopped = 3,
}

/// A server of the grid, with its process if it has one.
#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(crate) status: Status,
    /// The number of times it was started or, if it runs elsewhere, connected to.
    pub(crate) incarnation: u32,
    pub(crate) child: Option<Child>,
    /// Whether the web UI killed it.
    pub(crate) is_killed: bool,
    /// Whether to start it again once it has ended.
    pub(crate) restarts: bool,
    /// The queue of lines that the web UI's client will send to the server.
    pub(crate) commands: Option<Sender<String>>,
    /// If it is a leader: its ballot, `coordinator`, or the number of agents' groups that it leads.
    pub(crate) leads: Option<String>,
    /// The agents' replication groups with a replica on this server, and whether that replica is
    /// the leader.
    pub(crate) agents: Vec<(String, bool)>,
    /// Why it is not ready, according to its last status.
    pub(crate) unready: Option<String>,
    /// Whether the server lacks a quorum, according to its last status.
    pub(crate) lacks_quorum: bool,
    /// Whether a request for its status is pending.
    pub(crate) status_requested: bool,
    /// The beginnings of the texts that the user has said to it since it was stopped.
    pub(crate) waiting: Vec<String>,
    /// Whether a request for its log is pending.
    pub(crate) log_requested: bool,
    /// Whether the web UI is still reading what its log had when the connection was made.
    pub(crate) is_replaying: bool,
    /// The number of status requests since its last reply. For a third-party server: the poll
    /// intervals for which `question` has been unanswered.
    pub(crate) unanswered: u32,
    /// For third-party servers: the unanswered poll. `asked` is the last poll. `answer` is the log
    /// in the last reply to `get` or `get chatLog`, also for our servers.
    pub(crate) question: Option<&'static str>,
    pub(crate) asked: &'static str,
    pub(crate) answer: String,
    /// Whether it takes part in a recorded run without a recording of its own, so that its log is
    /// unknown.
    pub(crate) is_unrecorded: bool,
    /// How far its replicated log was applied, according to its last status.
    pub(crate) applied: Option<u64>,
}

impl Server {
    /// Updates the server's role and readiness from its reply to `status`.
    pub(crate) fn handle_status(&mut self, fields: &str) {
        let unready = field(fields, "unready");
        self.unready = unready.map(|reason| reason.replace("%20", " ").replace("%25", "%"));
        self.lacks_quorum = field(fields, "quorum") == Some("false");
        let ballot = field(fields, "ballot").map(|ballot| format!("ballot {ballot}"));
        let leads = field(fields, "role") == Some("leader");
        self.leads = leads.then(|| ballot.unwrap_or_else(|| "coordinator".into()));
        let groups = [("leads", true), ("follows", false)].map(|(name, leads)| {
            let names = field(fields, name).unwrap_or_default();
            let names = names.trim_matches(['[', ']']).split(',');
            let names = names.filter(|name| !name.is_empty());
            names.map(move |name| (name.to_owned(), leads))
        });
        self.agents = groups.into_iter().flatten().collect();
        match self.agents.iter().filter(|(_, leads)| *leads).count() {
            0 => {}
            1 => self.leads = Some("1 group".into()),
            count => self.leads = Some(format!("{count} groups")),
        }
    }
}

/// Returns a field of a server's status, which is a list of `NAME=VALUE`.
pub(crate) fn field<'a>(fields: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = fields.split(' ').filter_map(|field| field.split_once('='));
    fields.find_map(|(known, value)| (known == name).then_some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_says_who_leads_and_what_is_missing() {
        let mut server = Server::default();
        for (fields, leads, lacks_quorum, unready) in [
            (
                "role=leader ballot=1.0 quorum=true",
                "ballot 1.0",
                false,
                "",
            ),
            ("role=leader leader=0", "coordinator", false, ""),
            (
                "role=follower quorum=false unready=1%20of%203",
                "",
                true,
                "1 of 3",
            ),
        ] {
            server.handle_status(fields);
            assert_eq!(server.leads.as_deref().unwrap_or_default(), leads);
            assert_eq!(server.unready.as_deref().unwrap_or_default(), unready);
            assert_eq!(server.lacks_quorum, lacks_quorum);
            assert!(server.agents.is_empty());
        }
        server.handle_status("agents=2 leads=[till] follows=[stock/0,stock/1] lacking=[]");
        let known = server.agents.iter().map(|(name, leads)| (&**name, *leads));
        let expected = [("till", true), ("stock/0", false), ("stock/1", false)];
        assert!(known.eq(expected));
        assert_eq!(server.leads.as_deref(), Some("1 group"));
    }
}
