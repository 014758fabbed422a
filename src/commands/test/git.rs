//! Runs git's commands that only read.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Git in a folder of a working tree.
#[derive(Clone, Copy)]
pub(super) struct Git<'a>(pub(super) &'a Path);

impl Git<'_> {
    pub(super) fn command(self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
        let mut command = Command::new("git");
        command.arg("-C").arg(self.0).args(arguments);
        // A hook gets these for its own repository, and relative to its own folder.
        for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
            command.env_remove(variable);
        }
        command.stdin(Stdio::null());
        command
    }

    /// Returns a command's output, or fails with the first line of its complaint.
    pub(super) fn output(
        self,
        arguments: impl IntoIterator<Item: AsRef<OsStr>>,
    ) -> io::Result<Vec<u8>> {
        let output = self.command(arguments).output();
        let output =
            output.map_err(|error| io::Error::other(format!("cannot run git: {error}")))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let complaint = String::from_utf8_lossy(&output.stderr);
        let complaint = complaint.lines().next().unwrap_or_default();
        Err(io::Error::other(format!("git says: {complaint}")))
    }

    /// Returns the one line of a command's output.
    pub(super) fn line(
        self,
        arguments: impl IntoIterator<Item: AsRef<OsStr>>,
    ) -> io::Result<OsString> {
        let mut line = self.output(arguments)?;
        line.pop();
        Ok(OsString::from_vec(line))
    }

    /// Returns the id of the commit that a revision names.
    pub(super) fn commit(self, revision: &str) -> Option<String> {
        let verify = |name: &str| {
            let id = self.line(["rev-parse", "--verify", "--end-of-options", name]);
            id.ok()?.into_string().ok()
        };
        // In a revision such as `:/text`, a suffix would be part of the text.
        let commit = verify(&format!("{}^{{commit}}", verify(revision)?))?;
        commit
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit())
            .then_some(commit)
    }
}
