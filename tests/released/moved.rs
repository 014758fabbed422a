//! Items that have moved to another crate since a release still have their old paths.
//! cargo-semver-checks does not follow them there, so `.ci/semver` accepts those that are imported
//! here.
#![allow(unused_imports, reason = "that they compile is the test")]

use chatroom_cli::commit_by as _;
use chatroom_cli::commit_by::CommitBy as _;
use chatroom_cli::failure as _;
use chatroom_cli::failure::Failure as _;
use chatroom_cli::logging as _;
use chatroom_cli::logging::LogFormat as _;
use chatroom_cli::logging::Verbosity as _;
use chatroom_cli::logging::start as _;
use chatroom_cli::metrics as _;
use chatroom_cli::metrics::Measurement as _;
use chatroom_cli::metrics::Metrics as _;
use chatroom_cli::metrics::ProtocolGauge as _;
use chatroom_cli::metrics::Ready as _;
use chatroom_cli::metrics::THREADS as _;
use chatroom_cli::order as _;
use chatroom_cli::order::Order as _;
use chatroom_cli::output as _;
use chatroom_cli::output::exit_with as _;
use chatroom_cli::output::print as _;
use chatroom_cli::output::print_error as _;
use chatroom_cli::output::print_line as _;
use chatroom_cli::serve::CRASHED as _;
use chatroom_cli::serve::LIMITS as _;
use chatroom_cli::serve::Runtime as _;
use chatroom_cli::serve::UNFINISHED as _;
use chatroom_cli::serve::abort_on_panic as _;
use chatroom_cli::serve::failure as _;
use chatroom_cli::serve::incarnation as _;
use chatroom_cli::serve::stop as _;
use chatroom_cli::serve::stop_and_hangups as _;
use chatroom_cli::signals as _;
use chatroom_cli::signals::stop as _;
use chatroom_cli::signals::stop_and_hangups as _;
use chatroom_cli::sim::duration as _;
use chatroom_paxos::Answer as _;
use chatroom_paxos::Ballot as _;
use chatroom_paxos::Change as _;
use chatroom_paxos::Consistency as _;
use chatroom_paxos::InitialQuorum as _;
use chatroom_paxos::KeyValue as _;
use chatroom_paxos::Members as _;
use chatroom_paxos::Origin as _;
use chatroom_paxos::ParseBallotError as _;
use chatroom_paxos::Reply as _;
use chatroom_paxos::Request as _;
use chatroom_paxos::Sessions as _;
use chatroom_paxos::StateMachine as _;
use chatroom_tls::Role as _;
use chatroom_up::Protocol as _;
