//! `chatroom status`: the status of all servers of a group.

use super::group::Group;
use super::servers::ServersOrArguments;
use super::status_query::StatusPoller;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use clap::Args;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

/// The interval of `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);

/// Show the status of all servers of a group.
///
/// If the servers were started with --grid, naming one is enough, because each knows the addresses
/// of the others. An unreachable server is shown as its peers see it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Three servers on this machine, which do not know each other's client ports:

        chatroom status --server 10000,10001,10002

    All servers in a grid file, updated every second:

        chatroom status --grid grid.toml --watch

COLUMNS
    sees                      the servers that this server considers up
    newest link               how long its most recent link has been up
    slowest link              its longest round trip, measured when the link came up
    bytes behind              the most data that a peer has yet to deliver to this server
    slots behind              the same for a replicated log, in slots
    undelivered               how many messages to agents and entities wait, and for how long
    too few voters            the agents with fewer voters than its file wants, until `grid apply`
    quota                     whether its store or ordered chat is nearly full, or full
    disk                      whether it refuses writes, is low on space, or has maintenance that
                              waits, and how much more space must be free
    !                         why the server did not answer, who does not see it, or why it is
                              not ready, for example because its group has no quorum

JSON
    Each entry of the list `servers` has `id`, `address` and `problem`, which may be null. If the
    server answered within 3 s, the entry also has the fields of the reply to `status`, except
    `clients`. With TLS, it includes `certificate-until`. A replicated log has these fields:

    role, leader      leader, candidate, follower or learner; the leader's id
    ballot            the highest ballot that the server has promised, like a term in Raft
    members, quorum   the voters; whether it is connected to a majority of them
    decided, applied  the first slot that it does not know to be decided, or has not applied;
                      a new group and each change of members fill 32 slots with no-ops
    first             the first slot that is still in its log
    log-bytes         the size of that log
    snapshot-bytes    the size of its newest snapshot
    waiting           the number of client commands that are waiting to be decided
    behind            how many slots each peer lags; a follower knows only the leader's

    A server that hosts agents has these fields:

    table             the version of the grid's metadata
    leads             up to 200 of the groups that it leads
    lacking           its replicas that could not take over from their leaders
    lost              the groups that have lost too many disks
    receiving         the progress of incoming snapshots
    undelivered       how many messages to agents and entities its leaders have yet to deliver, once
                      the oldest has waited for a second; `undelivered-seconds` is its age
    too-few-voters    the agents with fewer voters than in the file with which this server started,
                      as NAME:ACTUAL/WANTED
    removed           the servers that have left the grid
    quota             the shards that are nearly-full (from 80 %) or full (from 99 %)

    Either may have these, while disk space is short:

    disk              any of writes-refused, low (from 80 % of what it holds), maintenance-waits
    disk-missing-bytes  how much more must be free on this server's disk
    disk-headroom-bytes  by how much this server's state may still grow

EXIT STATUS
    0  every server that was asked answered and is ready, and all see each other
    1  a server has a problem (marked `!`), no server answered, or a file can't be read
    2  the command line or the grid file is wrong")]
pub(crate) struct Status {
    /// Print one line of JSON, with all fields of each server's status.
    #[arg(long)]
    json: bool,
    /// Refresh every second until interrupted.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    servers: ServersOrArguments,
}

impl Status {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let mut poller = StatusPoller::new(&self.servers.0)?;
        if !self.watch {
            let group = poller.ask()?;
            print_line(self.show(&group))?;
            return Ok(ExitCode::from(u8::from(!group.is_complete())));
        }
        let clear = if stdout().is_terminal() {
            "\x1b[2J\x1b[H"
        } else {
            ""
        };
        loop {
            match poller.ask() {
                Ok(group) => print_line(format_args!("{clear}{}", self.show(&group)))?,
                // Keep polling, because the servers may come back.
                Err(failure) => _ = failure.report(),
            }
            sleep(INTERVAL);
        }
    }

    fn show(&self, group: &Group) -> String {
        if self.json {
            group.json()
        } else {
            group.table()
        }
    }
}
