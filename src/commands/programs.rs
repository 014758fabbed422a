//! Runs and checks the scripts of third-party servers: `build`, `process` and `stopall`.

use chatroom_host::failure::Failure;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

const HINT: &str = "the directory needs a program `process`, which gets the arguments ID N PORT, \
                    and may have a program `build`";

/// Runs `build`, if there is one, and checks `process`. Returns the absolute path of the directory.
pub(super) fn build(directory: &Path) -> Result<PathBuf, Failure> {
    let denied =
        |path: &Path, why: &str| Failure::denied(format!("{}: {why}", path.display()), HINT);
    let root = fs::canonicalize(directory).map_err(|e| denied(directory, &e.to_string()))?;
    let build = root.join("build");
    let process = root.join("process");
    if build.exists() {
        check(&build).map_err(|why| denied(&build, &why))?;
        let status = run(&build, &root).map_err(|e| denied(&build, &e.to_string()))?;
        if !status.success() {
            return Err(denied(&build, &format!("failed with {status}")));
        }
    }
    check(&process).map_err(|why| denied(&process, &why))?;
    Ok(root)
}

/// Runs `stopall`, if there is one, which removes the files that servers left there.
pub(super) fn remove_files(root: &Path) {
    let stopall = root.join("stopall");
    if stopall.exists() {
        // If this fails, the servers start with their old state.
        let _ = run(&stopall, root);
    }
}

/// Runs a program as the courses' masters do: a shell takes a text without `#!` for a script.
fn run(program: &Path, root: &Path) -> io::Result<ExitStatus> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "exec \"$0\""]).arg(program);
    shell.current_dir(root).status()
}

/// Checks that a program is executable and has no CR LF after `#!`. The system's errors for these
/// are obscure.
fn check(program: &Path) -> Result<(), String> {
    let begin = || -> io::Result<(u32, Vec<u8>)> {
        let mut file = File::open(program)?;
        let mut begin = Vec::new();
        file.by_ref().take(256).read_to_end(&mut begin)?;
        Ok((file.metadata()?.permissions().mode(), begin))
    };
    let (mode, begin) = begin().map_err(|error| error.to_string())?;
    let first = begin
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if mode & 0o111 == 0 {
        Err("it is not executable (`chmod +x` makes it so)".into())
    } else if first.starts_with(b"#!") && first.ends_with(b"\r") {
        Err("its lines end with CR LF, as on Windows: expected LF".into())
    } else {
        Ok(())
    }
}
