//! `grid what-if`: replays recorded client requests against another configuration of agents, with
//! and without faults, and shows which replies change.

mod clocks;
mod ids;
mod input;
mod reasons;
mod run;
mod syntax;

use crate::composition::hosts;
use chatroom_agents::Composition;
use chatroom_agents_checker::agents::AgentServers;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use chatroom_serve::{FaultKind, WhatIf};
use input::Request;
use reasons::quote;
use run::{Fault, Replies};
use std::process::ExitCode;

/// Replays what clients sent in recordings to the agents of a grid's file, first without faults and
/// then with each, and prints the replies that differ from the recorded ones, with the likely
/// reasons.
///
/// # Errors
/// The grid is too large or has no agents, the recordings are unusable (such as those of a server
/// without agents, or without an answered request), the simulated grid fails, or nothing can be
/// printed.
pub fn what_if(given: &WhatIf, (agents, size): (Composition, u32)) -> Result<ExitCode, Failure> {
    let hosts = hosts(&given.file, &agents, size)?;
    let requests = input::read(&given.recordings, &agents)?;
    let mut replayed = agents.clone();
    for kind in &mut replayed.types {
        *kind = kind.counting_ids_from_zero();
    }
    let servers = AgentServers::new(replayed, hosts, String::new());
    let replay = |fault| run::replay(&servers, hosts, &requests, fault);
    let recorded = |index: usize| requests[index].reply.as_ref().map(|(_, text)| &**text);
    let compared: Vec<_> = (0..requests.len())
        .filter(|index| recorded(*index).is_some())
        .collect();
    let calm = replay(None)?;
    let differs = |index: &usize| calm.text(*index) != recorded(*index);
    let changed: Vec<_> = compared.iter().copied().filter(differs).collect();
    let list = |title: &str, found: &[usize], run: &Replies, why: &dyn Fn(usize) -> String| {
        let count = found.len();
        let all = compared.len();
        print_line(format_args!("{title}: {count} of {all} replies differ"))?;
        for &index in found.iter().take(given.show) {
            let request = describe(&requests[index]);
            let got = run.text(index);
            let [was, got] =
                [recorded(index), got].map(|reply| reply.map_or("no reply".into(), quote));
            let why = why(index);
            print_line(format_args!(
                "  {request}: {got} instead of {was}\n    {why}"
            ))?;
        }
        match count.saturating_sub(given.show) {
            0 => Ok(()),
            more => print_line(format_args!("  and {more} more: see --show")),
        }
    };
    let why = |index| reasons::of_composition(&agents, &requests, &calm, &changed, index);
    list("without faults", &changed, &calm, &why)?;
    let mut any = !changed.is_empty();
    for fault in faults(&given.faults, hosts) {
        let run = replay(Some(fault))?;
        // What differs without the fault was listed above.
        let is_new =
            |index: &usize| ![recorded(*index), calm.text(*index)].contains(&run.text(*index));
        let found: Vec<_> = compared.iter().copied().filter(is_new).collect();
        let why = |index| reasons::of_fault(&agents, &requests[index], &calm, &run, index);
        list(&format!("if {fault}"), &found, &run, &why)?;
        any |= !found.is_empty();
    }
    Ok(ExitCode::from(u8::from(any)))
}

fn faults(kinds: &[FaultKind], hosts: u16) -> Vec<Fault> {
    let of_kind = |kind: &FaultKind| match kind {
        FaultKind::Crash => (0..hosts).map(Fault::Crash).collect(),
        FaultKind::Cut if hosts > 1 => (0..hosts).map(Fault::Cut).collect(),
        FaultKind::Power => vec![Fault::Power],
        FaultKind::Cut | FaultKind::None => Vec::new(),
    };
    kinds.iter().flat_map(of_kind).collect()
}

/// Names a request by its position among all requests, as in `request 3, "take tea" to stock`.
fn describe(request: &Request) -> String {
    let number = request.number;
    let message = quote(&request.message);
    match &request.agent {
        Some(agent) => format!("request {number}, {message} to {}", agent.escape_debug()),
        None => format!("request {number}, {message}"),
    }
}
