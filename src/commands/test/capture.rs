//! Holds back what the workers of one thread print.

use super::scratch;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// The most that is shown of what the workers print in one run, in bytes.
const MAX_PRINTED: u64 = 16 << 20;

/// The files to which the workers of one thread print.
pub(super) struct Capture {
    stdout: File,
    /// Absent if both streams are shown in one place, where their order shows.
    stderr: Option<File>,
}

/// Standard output and standard error.
#[derive(Default)]
pub(super) struct Printed(pub(super) [Vec<u8>; 2]);

impl Printed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    pub(super) fn into_text(self) -> String {
        String::from_utf8_lossy(&self.0.concat()).into()
    }

    /// Moves all of it to standard error.
    pub(super) fn into_error(self) -> Self {
        Self([Vec::new(), self.0.concat()])
    }
}

impl Capture {
    /// Keeps the streams apart only if the output `is_passed_on`, and to different places.
    pub(super) fn new(is_passed_on: bool) -> io::Result<Arc<Self>> {
        let is_split = is_passed_on && identity(io::stdout()) != identity(io::stderr());
        Ok(Arc::new(Self {
            stdout: scratch::file()?,
            stderr: is_split.then(scratch::file).transpose()?,
        }))
    }

    /// Returns the files for a worker's standard output and standard error.
    pub(super) fn streams(&self) -> io::Result<(File, File)> {
        let stderr = self.stderr.as_ref().unwrap_or(&self.stdout);
        Ok((self.stdout.try_clone()?, stderr.try_clone()?))
    }

    /// Returns what has been printed since the last call, in whole lines.
    pub(super) fn take(&self) -> Printed {
        let mut printed = self.take_with_prompt();
        for bytes in &mut printed.0 {
            if bytes.last().is_some_and(|last| *last != b'\n') {
                bytes.push(b'\n');
            }
        }
        printed
    }

    /// Like [`Self::take`], but leaves the last line open.
    pub(super) fn take_with_prompt(&self) -> Printed {
        let files = [Some(&self.stdout), self.stderr.as_ref()];
        Printed(files.map(|file| file.and_then(|file| drain(file).ok()).unwrap_or_default()))
    }
}

fn identity(stream: impl AsFd) -> Option<(u64, u64)> {
    let file = File::from(stream.as_fd().try_clone_to_owned().ok()?);
    file.metadata().ok().map(|file| (file.dev(), file.ino()))
}

fn drain(mut file: &File) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    let mut bytes = Vec::new();
    if length == 0 {
        return Ok(bytes);
    }
    file.rewind()?;
    file.take(MAX_PRINTED).read_to_end(&mut bytes)?;
    file.set_len(0)?;
    if length > MAX_PRINTED {
        bytes.extend(format!("… {} more bytes", length - MAX_PRINTED).bytes());
    }
    Ok(bytes)
}
