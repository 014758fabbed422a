//! Runs a server of each protocol with its options.

use crate::choice::Choice;
use crate::commit_by::CommitBy;
use crate::order::Order;
use crate::protocol_options::{Frame, VoteBy};
use crate::serve::Serve;
use crate::state;
use chatroom_agents::Agents;
use chatroom_chain::Chain;
use chatroom_chat::Chat;
use chatroom_commit::{Commit, Framing, Options, PaxosCommit, Vote};
use chatroom_core::{Limits, Node, Protocol, Services};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{Service, check_environment, has_variables, is_given, read_options};
use chatroom_host::process;
use chatroom_machine::Role;
use chatroom_paxos::{
    ChatRoom, InitialQuorum, KeyValue, OrderedChat, Paxos, Sessions, StateMachine,
};
use clap::{ArgMatches, Args, Command, ValueEnum};
use std::path::Path;
use std::process::ExitCode;

/// Runs the subcommand `serve` of `program`, which was given on the command line.
///
/// # Errors
/// The options conflict, or the system denied a resource.
pub fn run(program: impl Fn() -> Command) -> Result<ExitCode, Failure> {
    read_options::<Serve>(program, |given, in_file| check_options(given, in_file))?.run()
}

impl Serve {
    /// Runs the server until a signal or a crash stops it.
    ///
    /// # Errors
    /// The options conflict, or the system denied a resource.
    pub fn run(self) -> Result<ExitCode, Failure> {
        process::abort_on_panic();
        // Building the list of options takes a quarter of the start-up time, so skip it if
        // possible.
        if has_variables() {
            check_environment(&Self::augment_args(Command::new("serve")))?;
        }
        self.host.check_client_port()?;
        self.options.choice().run(&self, false)
    }
}

macro_rules! servers {
    ($($(#[$about:meta])* $variant:ident: $name:literal, $type:ty, $options:expr, $server:expr, $simulation:expr;)*) => {
        impl Choice {
            /// Runs a server with this protocol. With `only_check`, only validates its
            /// configuration.
            pub(crate) fn run(self, serve: &Serve, only_check: bool) -> Result<ExitCode, Failure> {
                match self {
                    $(Self::$variant => $server(serve, only_check),)*
                }
            }

            /// Returns the word with which this protocol's messages between servers begin.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => <$type>::WORD,)*
                }
            }

            /// Returns the role that a client needs to send the command `line`. An invalid command
            /// needs only [`Role::Read`]; the server rejects it anyway.
            #[must_use]
            pub fn needed_role(self, line: &str) -> Role {
                match self {
                    $(Self::$variant => needed_role::<$type>(line),)*
                }
            }
        }
    };
}
crate::protocols!(servers);

fn needed_role<P: Protocol>(line: &str) -> Role {
    let command = P::parse(&Limits::default(), line.trim());
    command.map_or(Role::Read, |command| P::needed_role(&command))
}

/// Returns the options that not all protocols have.
fn special_options() -> impl Iterator<Item = &'static str> {
    Choice::ALL
        .iter()
        .flat_map(|choice| choice.options())
        .copied()
}

/// Returns whether `option` is `--protocol` or a protocol-specific option.
pub(crate) fn is_protocol_option(option: &str) -> bool {
    option == "protocol" || special_options().any(|special| special == option)
}

/// Rejects an option, from the command line, the environment or the grid's file, that the chosen
/// protocol does not have. `in_file` returns whether the grid's file sets an option.
///
/// # Errors
/// Names the option and the protocols that have it.
pub(crate) fn check_options(
    matches: &ArgMatches,
    in_file: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let Some(&chosen) = matches.get_one::<Choice>("protocol") else {
        return Ok(());
    };
    let order = matches.get_one::<Order>("order");
    let chosen = chosen.in_order(order.copied().unwrap_or(Order::Fifo));
    let given = |id: &str| is_given(matches, id) || in_file(id);
    let wrong =
        special_options().find(|option| !chosen.options().contains(option) && given(option));
    let Some(option) = wrong else {
        return Ok(());
    };
    let has = |choice: &Choice| choice.options().contains(&option);
    // `chat` covers `chat --order total`.
    let names = Choice::ALL
        .iter()
        .filter(|choice| has(choice) && (**choice != Choice::Ordered || !has(&Choice::Chat)));
    let names: Vec<_> = names.map(|choice| choice.name()).collect();
    Err(Failure::usage(
        format!(
            "--{option} applies only to --protocol {}, not {}",
            names.join(" or "),
            chosen.name()
        ),
        "remove one of the two; each may also come from its environment variable",
    ))
}

fn chat(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure> {
    let mut non_default = serve.chat.non_default();
    if serve.options.framing == Frame::Length {
        if serve.host.options.record.is_some() {
            return Err(Failure::usage(
                "--record conflicts with --framing length, since a replay uses --framing lines",
                "remove one of the two",
            ));
        }
        non_default.push("--framing length".to_owned());
    }
    let service = Service {
        non_default,
        ..Service::of::<Chat>()
    };
    serve.serve::<Chat>(serve.chat.options(), service, only_check)
}

fn commit(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure> {
    match serve.options.commit {
        CommitBy::ThreePhases => commit_by::<Commit>(serve, only_check),
        CommitBy::TwoPhases | CommitBy::Paxos => commit_by::<PaxosCommit>(serve, only_check),
    }
}

/// Runs the commit protocol `P`. All commit protocols have the same options and use the same state
/// directory.
fn commit_by<P>(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure>
where
    P: Protocol<Options = Options>,
    Node<P>: Send,
{
    let options = Options {
        vote: match serve.options.vote {
            VoteBy::Command => Vote::Command,
            VoteBy::Length => Vote::Length,
        },
        framing: match serve.options.framing {
            Frame::Lines => Framing::Lines,
            Frame::Length => Framing::Length,
        },
        faults: serve.options.commit.faults(),
        pipeline: serve.options.pipeline,
        ..Options::default()
    };
    let given = [
        (
            serve.options.commit != CommitBy::ThreePhases,
            format!("--commit {}", value_name(serve.options.commit)),
        ),
        (
            options.pipeline > 1,
            format!("--pipeline {}", options.pipeline),
        ),
        (options.vote != Vote::default(), "--vote length".to_owned()),
        (
            options.framing != Framing::default(),
            "--framing length".to_owned(),
        ),
    ];
    let given = given.into_iter().filter(|(is_given, _)| *is_given);
    let by = serve.options.commit;
    // Without --state, the files are leftovers of a lab's script, which need no protection.
    let is_kept = serve.host.options.state.is_some();
    let service = Service {
        non_default: given.map(|(_, option)| option).collect(),
        folder: Some("commit"),
        check_folder: is_kept
            .then(|| Box::new(move |folder: &Path| state::check_algorithm(folder, by)) as _),
        fixed: Some("atomic commit needs the votes of all servers that it started with"),
        ..Service::of::<P>()
    };
    serve.serve::<P>(options, service, only_check)
}

fn chain(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure> {
    let frames_replies = serve.options.framing == Frame::Length;
    let options = chatroom_chain::Options {
        frames_replies,
        ..Default::default()
    };
    let service = Service {
        non_default: frames_replies
            .then(|| "--framing length".to_owned())
            .into_iter()
            .collect(),
        ..Service::of::<Chain>()
    };
    serve.serve::<Chain>(options, service, only_check)
}

fn replicated<S>(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure>
where
    S: StateMachine + Send,
{
    let options = chatroom_paxos::Options {
        framing: match serve.options.framing {
            Frame::Lines => chatroom_paxos::Framing::Lines,
            Frame::Length => chatroom_paxos::Framing::Length,
        },
        initial_quorum: if serve.options.members.is_empty() {
            S::INITIAL_QUORUM
        } else {
            InitialQuorum::All
        },
        members: serve.options.members.clone(),
        ..Default::default()
    };
    let mut given = Vec::new();
    if options.framing != chatroom_paxos::Framing::default() {
        given.push("--framing length".to_owned());
    }
    if !options.members.is_empty() {
        let members: Vec<_> = options.members.iter().map(u32::to_string).collect();
        given.push(format!("--members {}", members.join(",")));
    }
    let service = Service {
        non_default: given,
        fixed: Some("a replicated log needs a majority of the servers that it started with"),
        ..Service::of::<Paxos<S>>()
    };
    serve.serve::<Paxos<S>>(options, service, only_check)
}

pub(crate) fn agents(serve: &Serve, only_check: bool) -> Result<ExitCode, Failure> {
    let Some(file) = serve.file.as_ref().filter(|file| file.has_agents()) else {
        return Err(Failure::usage(
            "there are no agents to run",
            "use --grid with a file that has some, as in docs/services/agents.md in Chatroom's source",
        ));
    };
    let has_custom_types = crate::agent_types::count_custom(&serve.types) > 0;
    let calls = has_custom_types.then(|| *serve.calls.get_or_init(|| Box::leak(Box::default())));
    let mut composition = file.all_agents(&serve.recovery.supervise(&serve.types, calls))?;
    serve.recovery.check(&composition)?;
    if serve.host.options.record.is_some()
        && let Some((option, _)) = serve.recovery.given().next()
    {
        return Err(Failure::usage(
            format!(
                "--record conflicts with {option}, because the recording could not be replayed"
            ),
            "leave --record out until the agent is repaired",
        ));
    }
    composition.own_zone = serve.options.zone.clone().unwrap_or_default();
    let has_groups = composition.services(0).is_some();
    let id = if has_groups { serve.host.id()? } else { 0 };
    let check_folder =
        Some(Box::new(move |folder: &Path| state::check_groups(folder, has_groups)) as _);
    let Some(services) = composition.services(id) else {
        let service = Service {
            check_folder,
            ..Service::of::<Agents>()
        };
        return serve.serve::<Agents>(composition, service, only_check);
    };
    let fixed = Some("its group agents need the number of servers that they started with");
    if serve.host.options.record.is_some() {
        return Err(Failure::usage(
            "--record: a server with group agents can't be recorded",
            "remove --record, or remove the group agents",
        ));
    }
    let service = Service {
        fixed,
        folder: Some(Agents::WORD),
        check_folder,
        ..Service::of::<Services>()
    };
    serve.serve::<Services>(services, service, only_check)
}

/// Returns the value of an option as on the command line.
fn value_name(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}
