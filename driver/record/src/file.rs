//! Recordings in files.

use crate::recorder::Recorder;
use chatroom_machine::Machine;
use std::fs::File;
use std::io;
use std::panic;
use std::path::{Path, PathBuf};
use std::process;
use std::time::{SystemTime, UNIX_EPOCH};

/// Creates the file for a recording and returns its path: `path` itself or, if that is a directory,
/// a new file in it, named with `stem`, the time and the process id. On Unix only its owner may
/// read it, since it will hold everything that clients sent.
///
/// # Errors
/// If the file exists (a recording is never overwritten) or can't be created.
pub fn create(path: &Path, stem: &str) -> io::Result<(File, PathBuf)> {
    let path = if path.is_dir() {
        let age = SystemTime::now().duration_since(UNIX_EPOCH);
        let micros = age.map_or(0, |age| age.as_micros());
        path.join(format!("{stem}-{micros}-{}.chatrec", process::id()))
    } else {
        path.to_owned()
    };
    let mut options = File::options();
    options.read(true).write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    Ok((options.open(&path)?, path))
}

/// Wraps `machine` in a recorder that writes to `file`. If the process panics, the recording is
/// written out up to and including the fatal call. `on_error` is called at most once, with the
/// error that ended the recording; the machine continues.
///
/// Installs a panic hook that runs before the existing one.
///
/// # Errors
/// If the beginning of the file can't be written.
pub fn record<M: Machine>(
    machine: M,
    file: File,
    header: &[u8],
    on_error: impl FnOnce(io::Error) + Send + 'static,
) -> io::Result<Recorder<M, File>> {
    let recorder = Recorder::new(machine, file, header, on_error)?;
    let handle = recorder.flush_handle();
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        handle.flush();
        before(info);
    }));
    Ok(recorder)
}
