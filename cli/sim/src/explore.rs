//! `chatroom sim explore`: tries every order of a few events on a small grid.

use super::{ServerOptions, program};
use chatroom_cli::sim::{Failures, write_error};
use chatroom_host::failure::Failure;
use chatroom_host::input::duration;
use chatroom_host::output::{print_line, shell_path};
use chatroom_sim::explore::{
    AnyModel, Bounds, Found, Limit, MAX_EVENTS, MAX_SERVERS, Path, Reduction, Report, Start, Walked,
};
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use std::fs;
use std::process::ExitCode;
use std::time::Duration;

/// Explore every interleaving of a few events on a small grid.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Explore every outcome of two messages and one crash on three servers:

        chatroom sim explore --servers 3 --messages 2 --crashes 1

    Every order of one transaction and two crashes, under three-phase commit:

        chatroom sim explore --protocol commit --messages 1 --crashes 2 --restarts 0

    The same for a message in the replicated chat room:

        chatroom sim explore --protocol paxos --messages 1 --crashes 2 --restarts 0

EXIT STATUS
    0  every state was visited, without a violation
    1  a property was violated, a limit was reached before the end, or a file could not be written
    2  the command line is wrong")]
pub(crate) struct Explore {
    /// The number of servers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_SERVERS)))]
    servers: u8,
    /// The number of client commands in total: broadcasts, songs to add or messages.
    #[arg(long, default_value_t = 2, value_parser = events())]
    messages: u8,
    /// The total number of server crashes.
    #[arg(long, default_value_t = 1, value_parser = events())]
    crashes: u8,
    /// How many of the crashed servers restart. By default, all do.
    #[arg(long, value_parser = events())]
    restarts: Option<u8>,
    /// The total number of link failures between live servers.
    #[arg(long, default_value_t = 0, value_parser = events())]
    losses: u8,
    /// The initial state: all servers linked, or all down.
    #[arg(long, value_enum, default_value = "linked")]
    from: From,
    /// Also explore every order of independent steps. This is slower, and finds the same states.
    #[arg(long)]
    unreduced: bool,
    /// Give up after this many states.
    #[arg(long, default_value_t = 5_000_000, value_name = "COUNT")]
    states: usize,
    /// Give up after this long, such as 60s or 2h.
    #[arg(long, value_parser = duration)]
    time: Option<Duration>,
    #[command(flatten)]
    options: ServerOptions,
    #[command(flatten)]
    failures: Failures,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum From {
    /// All servers are up and linked.
    Linked,
    /// No server has been started.
    Down,
}

fn events() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(0..=i64::from(MAX_EVENTS))
}

impl Explore {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let Some(model) = self.options.model()? else {
            return Err(Failure::usage(
                "the key-value store, Paxos Commit and --driver real can't be explored",
                "`chatroom sim sweep` simulates all protocols",
            ));
        };
        let bounds = Bounds {
            servers: self.servers,
            messages: self.messages,
            crashes: self.crashes,
            restarts: self.restarts.unwrap_or(self.crashes),
            losses: self.losses,
            start: match self.from {
                From::Linked => Start::Linked,
                From::Down => Start::Down,
            },
        };
        let reduction = if self.unreduced {
            Reduction::None
        } else {
            Reduction::SleepSets
        };
        let limit = Limit {
            states: self.states,
            time: self.time,
        };
        // The bar is drawn only on a terminal.
        let bar = ProgressBar::new_spinner();
        let (report, found) = model.explore(&bounds, reduction, limit, &mut |report| {
            bar.set_message(format!("depth {}: {} states", report.depth, report.states));
            bar.tick();
        });
        bar.finish_and_clear();
        summarize(&report)?;
        if let Some(found) = found {
            return self.report_violation(&*model, bounds, found);
        }
        if !report.exhausted {
            print_line("no violation so far: a limit was reached before the end")?;
            return Ok(ExitCode::FAILURE);
        }
        print_line("state space exhausted: no violation")?;
        Ok(ExitCode::SUCCESS)
    }

    fn report_violation(
        &self,
        model: &dyn AnyModel,
        bounds: Bounds,
        found: Found,
    ) -> Result<ExitCode, Failure> {
        let path = Path {
            bounds,
            steps: found.steps,
        };
        let folder = &self.failures.failures;
        let plan = folder.join(format!("{}-explored.plan", found.violation.property));
        let mut text = path.plan();
        if let Some(protocol) = self.options.protocol()?.to_possible_value() {
            let name = protocol.get_name().to_owned();
            text.notes.insert("protocol".to_owned(), name);
        }
        fs::create_dir_all(folder)
            .and_then(|()| fs::write(&plan, text.to_string()))
            .map_err(|e| write_error(&plan, &e))?;
        print_walk(&model.walk(&bounds, &path.steps))?;
        print_line(format_args!("plan: {}", plan.display()))?;
        let plan = shell_path(&plan);
        let options = self.options.subject()?.options();
        let program = program();
        print_line(format_args!("replay: {program} replay{options} {plan}"))?;
        print_line(format_args!(
            "draw: {program} trace{options} {plan} --format html"
        ))?;
        Ok(ExitCode::FAILURE)
    }
}

/// Walks a saved path.
pub(super) fn replay(model: &dyn AnyModel, path: &Path) -> Result<ExitCode, Failure> {
    let walked = model.walk(&path.bounds, &path.steps);
    print_walk(&walked)?;
    if walked.violation.is_some() {
        return Ok(ExitCode::FAILURE);
    }
    match walked.stopped {
        Some(step) => print_line(format_args!(
            "no violation, but the path ends early: \"{step}\" is not possible here"
        ))?,
        None => print_line("no violation")?,
    }
    Ok(ExitCode::SUCCESS)
}

fn print_walk(walked: &Walked) -> Result<(), Failure> {
    for (number, line) in walked.lines.iter().enumerate() {
        print_line(format_args!("{number:>4}  {line}"))?;
    }
    if let Some(violation) = &walked.violation {
        print_line(format_args!("{}: {}", violation.property, violation.text))?;
    }
    Ok(())
}

fn summarize(report: &Report) -> Result<(), Failure> {
    let seconds = report.took.as_secs_f64();
    print_line(format_args!(
        "{} states, {} transitions, depth {}, {} quiescent, {} final, digest {:016x}",
        report.states,
        report.transitions,
        report.depth,
        report.quiescent,
        report.finals,
        report.digest
    ))?;
    print_line(format_args!(
        "{seconds:.1} s, {:.0} states a second",
        report.states as f64 / seconds.max(1e-6)
    ))
}
