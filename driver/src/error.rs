//! The reasons why a runtime cannot start or continue.

use chatroom_machine::ListenerId;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// An error that prevents a runtime from running. A failed connection is never one, but a peer may
/// reveal that the machine's files are unusable (`Refused`).
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// The system cannot listen on an address.
    Bind {
        /// The listener.
        listener: ListenerId,
        /// Its address.
        address: SocketAddr,
        /// The system's error.
        cause: io::Error,
    },
    /// The machine has volumes, but no directory was given for them.
    NoDirectory,
    /// Another process has locked the directory for the machine's files.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The id of the other process, if it could be read.
        pid: Option<u32>,
    },
    /// The machine's files cannot be used, or could not be made durable. This is never retried.
    Storage {
        /// The directory.
        path: PathBuf,
        /// The cause, with the name of the file.
        cause: chatroom_storage::Error<DiskError>,
    },
    /// The machine can't run with what its files contain: see [`Machine::refusal`].
    ///
    /// [`Machine::refusal`]: chatroom_machine::Machine::refusal
    Refused {
        /// The directory.
        path: PathBuf,
        /// The machine's reason: one line.
        reason: String,
    },
    /// The system denied a resource that a runtime requires.
    System {
        /// The failed operation, as in "create a timer".
        operation: &'static str,
        /// The system's error.
        cause: io::Error,
    },
}

impl Error {
    /// Returns whether the error is caused by the contents of the stored files, so that a restart
    /// would fail in the same way.
    #[must_use]
    pub const fn is_of_contents(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::Storage { cause, .. } => !matches!(cause, chatroom_storage::Error::Disk(_)),
            Self::Bind { .. } | Self::NoDirectory | Self::Locked { .. } | Self::System { .. } => {
                false
            }
        }
    }

    /// Returns a function for `map_err` that reports that the system denied `operation`.
    pub fn system<E: Into<io::Error>>(operation: &'static str) -> impl FnOnce(E) -> Self {
        move |cause| Self::System {
            operation,
            cause: cause.into(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bind { address, cause, .. } => {
                write!(f, "cannot listen on {address}: {cause}")
            }
            Self::NoDirectory => {
                f.write_str("the machine stores records, but no directory was given for them")
            }
            Self::Locked { path, pid } => {
                write!(f, "another server uses the directory {}", path.display())?;
                match pid {
                    Some(pid) => write!(f, ": process {pid}"),
                    None => Ok(()),
                }
            }
            Self::Storage { path, cause } => {
                // An error of the disk contains the whole path.
                if let chatroom_storage::Error::Disk(error) = cause {
                    error.fmt(f)
                } else {
                    write!(f, "in {}: {cause}", path.display())
                }
            }
            Self::Refused { path, reason } => write!(f, "in {}: {reason}", path.display()),
            Self::System { operation, cause } => write!(f, "cannot {operation}: {cause}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Bind { cause, .. } | Self::System { cause, .. } => Some(cause),
            Self::Storage { cause, .. } => cause.source(),
            Self::NoDirectory | Self::Locked { .. } | Self::Refused { .. } => None,
        }
    }
}

/// The error of a system call on a file.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskError {
    /// The failed operation, as in "write to".
    pub operation: &'static str,
    /// The file, or the directory.
    pub path: PathBuf,
    /// The system's error.
    pub cause: io::Error,
}

impl std::error::Error for DiskError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cannot {} {}: {}",
            self.operation,
            self.path.display(),
            self.cause
        )
    }
}

impl DiskError {
    /// Returns whether the disk, or the user's quota on it, is full.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self.cause.kind(), StorageFull | QuotaExceeded)
    }

    /// Creates the error of an operation, as in "write to", on the file at `path`.
    #[must_use]
    pub const fn new(operation: &'static str, path: PathBuf, cause: io::Error) -> Self {
        Self {
            operation,
            path,
            cause,
        }
    }
}
