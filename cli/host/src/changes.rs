//! Waits for changes of files.

use crate::file_version::{Version, version};
use notifications::Notifications;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// The polling interval where inotify is not available. It is also the delay between a notification
/// and the check of the files.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A set of watched files, with the version that each had at the last check.
#[derive(Debug)]
pub(crate) struct Watched {
    paths: Vec<PathBuf>,
    known: Vec<Version>,
}

impl Watched {
    pub(crate) fn new(paths: Vec<PathBuf>) -> Self {
        let known = paths.iter().map(|path| version(path)).collect();
        Self { paths, known }
    }

    /// Returns whether a file has changed since the last call.
    pub(crate) fn have_changed(&mut self) -> bool {
        let found = self.paths.iter().map(|path| version(path)).collect();
        let known = std::mem::replace(&mut self.known, found);
        known != self.known
    }

    /// Waits until a file has changed. Until then, calls `meanwhile` at once, and again about every
    /// 5 s or sooner.
    pub(crate) fn wait(&mut self, mut meanwhile: impl FnMut()) {
        // Subscribe before the next check, so that no change is missed.
        let mut notifications = Notifications::new(&self.paths);
        while !self.have_changed() {
            meanwhile();
            let is_quiet = notifications
                .as_ref()
                .is_ok_and(|notifications| !notifications.wait());
            if !is_quiet {
                thread::sleep(CHECK_INTERVAL);
                notifications = Notifications::new(&self.paths);
            }
        }
    }
}

#[cfg(target_os = "linux")]
mod notifications {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    use std::os::fd::OwnedFd;
    use std::path::{self, PathBuf};
    use std::{io, slice};

    /// The maximum time to wait for a notification before checking anyway. inotify misses changes
    /// made by other hosts, and changes of symbolic links in folders that contain neither the path
    /// nor its target.
    const LIMIT: Timespec = Timespec {
        tv_sec: 5,
        tv_nsec: 0,
    };

    /// An inotify subscription to the folders that contain the watched files.
    #[derive(Debug)]
    pub(super) struct Notifications(OwnedFd);

    impl Notifications {
        /// # Errors
        /// A file does not exist, or the system's limits are reached.
        pub(super) fn new(paths: &[PathBuf]) -> io::Result<Self> {
            let notifications = inotify::init(CreateFlags::CLOEXEC)?;
            let changes = WatchFlags::CLOSE_WRITE | WatchFlags::CREATE | WatchFlags::MOVE;
            for path in paths {
                // If a file is a link, either its folder or that of its target changes.
                for file in [path::absolute(path)?, path.canonicalize()?] {
                    if let Some(folder) = file.parent() {
                        inotify::add_watch(&notifications, folder, changes)?;
                    }
                }
            }
            Ok(Self(notifications))
        }

        /// Waits for a notification. Returns whether one arrived within [`LIMIT`].
        pub(super) fn wait(&self) -> bool {
            let mut notifications = PollFd::new(&self.0, PollFlags::IN);
            poll(slice::from_mut(&mut notifications), Some(&LIMIT)) != Ok(0)
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod notifications {
    use std::io;
    use std::path::PathBuf;

    pub(super) struct Notifications;

    impl Notifications {
        pub(super) fn new(_: &[PathBuf]) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) fn wait(&self) -> bool {
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;
    use std::time::Instant;

    /// Waits for a change that `change` makes after the wait has begun.
    fn detects(paths: &[&Path], change: impl FnOnce() + Send) {
        let mut watched = Watched::new(paths.iter().map(|&path| path.to_owned()).collect());
        assert!(!watched.have_changed());
        let begin = Instant::now();
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(2 * CHECK_INTERVAL);
                change();
            });
            watched.wait(|| {});
        });
        let elapsed = begin.elapsed();
        assert!(elapsed >= 2 * CHECK_INTERVAL, "{elapsed:?}");
        chatroom_kit::within("a change is detected", elapsed, 10 * CHECK_INTERVAL);
    }

    #[test]
    fn changes_are_detected_within_a_second() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["first", "second"] {
            fs::create_dir_all(folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name).join("file"), name).unwrap();
        }
        let file = folder.path().join("first/file");
        let other = folder.path().join("second/file");
        detects(&[&other, &file], || {
            fs::write(&file, "longer than before").unwrap()
        });
        detects(&[&file], || fs::rename(&other, &file).unwrap());
        // A copy that keeps the time, of a file with the same length.
        detects(&[&file], || {
            let before = file.metadata().unwrap();
            let text = fs::read(&file).unwrap();
            fs::write(&file, vec![b'x'; text.len()]).unwrap();
            let opened = fs::File::options().write(true).open(&file).unwrap();
            opened.set_modified(before.modified().unwrap()).unwrap();
        });
        // This is how Kubernetes replaces mounted files.
        fs::write(&other, "another length").unwrap();
        let current = folder.path().join("current");
        let mounted = folder.path().join("mounted");
        symlink("first", &current).unwrap();
        symlink("current/file", &mounted).unwrap();
        detects(&[&mounted], || {
            symlink("second", folder.path().join("next")).unwrap();
            fs::rename(folder.path().join("next"), &current).unwrap();
        });
        detects(&[&mounted], || {
            fs::write(&other, "written through the link").unwrap()
        });
    }
}
