//! Errors of a store.

use crate::format::Damage;
use alloc::string::String;
use core::fmt;

/// The advice appended to errors about lost records. Restoring an older copy is worse than starting
/// empty, because the server would break promises that it made after the copy.
const DATA_LOSS_ADVICE: &str = "; stored records may be lost, so nothing was repaired: start with an empty \
                    directory, never with an older copy, and if this server voted in a replicated \
                    log, send `replace ID` to another one";

/// An error from opening a store or making records durable. `E` is the error type of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error<E> {
    /// The disk failed.
    Disk(E),
    /// A file differs from what was written.
    Damaged {
        /// The file.
        file: String,
        /// The damage.
        damage: Damage,
    },
    /// A file's header does not match its name: it has another volume or first record.
    HeaderMismatch {
        /// The file.
        file: String,
        /// The content according to its header, as in "the log `votes` starting at record 7".
        found: String,
        /// The content according to its name.
        expected: String,
    },
    /// Records are missing between two files.
    MissingRecords {
        /// The file after the gap.
        file: String,
        /// The number of the first missing record.
        from: u64,
    },
    /// Records are missing at the end of a volume, although they were reported as stored.
    Shortened {
        /// The volume's last file.
        file: String,
        /// The number after its last record; `None` if the file does not exist.
        found: Option<u64>,
        /// The number after the last record that was reported as stored.
        expected: u64,
    },
    /// A log's last segment was truncated below its recorded length.
    CutOff {
        /// The file.
        file: String,
        /// Its length in bytes.
        found: u64,
        /// Its recorded minimum length in bytes.
        expected: u64,
    },
}

impl<E: fmt::Display> fmt::Display for Error<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Damaged { file, damage } => {
                write!(f, "cannot use the file {file}: {damage}")?;
                match damage {
                    Damage::Corrupt { .. } | Damage::TornHeader => f.write_str(DATA_LOSS_ADVICE),
                    Damage::NotAVolume | Damage::Version(_) => Ok(()),
                }
            }
            Self::HeaderMismatch {
                file,
                found,
                expected,
            } => write!(
                f,
                "cannot use the file {file}: it holds {found}, expected {expected}"
            ),
            Self::MissingRecords { file, from } => write!(
                f,
                "cannot use the file {file}: the records before it are missing, from number {from}{DATA_LOSS_ADVICE}"
            ),
            Self::Shortened {
                file,
                found,
                expected,
            } => {
                write!(f, "cannot use the file {file}: ")?;
                match found {
                    Some(found) => write!(f, "it ends before record {found}")?,
                    None => f.write_str("it is missing")?,
                }
                let last = expected.saturating_sub(1);
                write!(
                    f,
                    ", but record {last} was reported as stored{DATA_LOSS_ADVICE}"
                )
            }
            Self::CutOff {
                file,
                found,
                expected,
            } => write!(
                f,
                "cannot use the file {file}: it has {found} bytes and had {expected}, so its end, with \
                 what was reported as stored there, is missing{DATA_LOSS_ADVICE}"
            ),
        }
    }
}

impl<E: core::error::Error + 'static> core::error::Error for Error<E> {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Disk(error) => error.source(),
            Self::Damaged { damage, .. } => Some(damage),
            Self::HeaderMismatch { .. }
            | Self::MissingRecords { .. }
            | Self::Shortened { .. }
            | Self::CutOff { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn lost_records_are_not_restored_from_a_copy() {
        let file = || String::from("paxos-0");
        let damaged = |damage| Error::<String>::Damaged {
            file: file(),
            damage,
        };
        let corrupt = Damage::Corrupt {
            offset: 512,
            what: "a checksum",
        };
        let missing = Error::MissingRecords {
            file: file(),
            from: 7,
        };
        let shortened = Error::Shortened {
            file: file(),
            found: Some(3),
            expected: 7,
        };
        let cut_off = Error::CutOff {
            file: file(),
            found: 512,
            expected: 1024,
        };
        for error in [
            damaged(corrupt),
            damaged(Damage::TornHeader),
            missing,
            shortened,
            cut_off,
        ] {
            let text = error.to_string();
            assert!(text.contains("start with an empty directory"), "{text}");
            assert!(!text.contains("backup"), "{text}");
        }
    }
}
