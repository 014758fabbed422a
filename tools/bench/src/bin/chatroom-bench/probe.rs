//! The resource usage of processes, and the versions of programs.

use crate::Res;
use nix::time::{ClockId, clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use procfs::process::Process;
use std::process::Command;
use std::time::Duration;

/// The sum of the CPU clocks of some processes, exact to the nanosecond.
#[derive(Debug)]
pub(crate) struct Cpu(Vec<ClockId>);

impl Cpu {
    pub(crate) fn of(pids: &[Pid]) -> Res<Self> {
        let clocks = pids.iter().map(|&pid| clock_getcpuclockid(pid));
        Ok(Self(clocks.collect::<Result<_, _>>()?))
    }

    /// Returns the clock of this process.
    pub(crate) fn own() -> Self {
        Self(vec![ClockId::CLOCK_PROCESS_CPUTIME_ID])
    }

    /// Returns the CPU time used so far. Fails if a process no longer exists.
    pub(crate) fn used(&self) -> Res<Duration> {
        let mut sum = Duration::ZERO;
        for &clock in &self.0 {
            sum += Duration::from(clock_gettime(clock).map_err(|_| "a server has ended")?);
        }
        Ok(sum)
    }
}

/// Returns the version of a program; `None` if it is not installed.
pub(crate) fn version(program: &str) -> Option<String> {
    let response = Command::new(program).arg("--version").output().ok()?;
    let response = String::from_utf8(response.stdout).ok()?;
    let number = response.split([' ', '\n']).find(|w| w.contains('.'))?;
    Some(number.trim_start_matches(['v', '=']).to_owned())
}

/// Returns how often the threads of a process have gone to sleep voluntarily.
pub(crate) fn wakes(pid: Pid) -> Res<u64> {
    let mut sum = 0;
    for task in Process::new(pid.as_raw())?.tasks()? {
        sum += task?.status()?.voluntary_ctxt_switches.unwrap_or(0);
    }
    Ok(sum)
}

/// Returns the resident memory of a process, in bytes.
pub(crate) fn resident(pid: Pid) -> Res<u64> {
    Ok(chatroom_kit::resident(pid.as_raw().cast_unsigned()).ok_or("a server has ended")?)
}
