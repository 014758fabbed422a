//! The files that another process has open.

use nix::libc::{O_APPEND, O_RDWR, O_WRONLY};
use std::fs::{self, Metadata};
use std::path::PathBuf;

const WRITABLE: i32 = O_WRONLY | O_RDWR;
const APPEND_ONLY: i32 = O_WRONLY | O_APPEND;

pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    pub(super) metadata: Metadata,
    pub(super) is_append_only: bool,
}

/// Returns the regular files to which the process with this id can write.
pub(super) fn open_for_writing(process: u32) -> Vec<OpenFile> {
    let process = PathBuf::from(format!("/proc/{process}"));
    let describe = |link: fs::DirEntry| {
        let info = fs::read_to_string(process.join("fdinfo").join(link.file_name())).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let flags = i32::from_str_radix(flags.trim(), 8).ok()?;
        let file = OpenFile {
            path: fs::read_link(link.path()).ok()?,
            metadata: fs::metadata(link.path()).ok()?,
            is_append_only: flags & APPEND_ONLY == APPEND_ONLY,
        };
        (flags & WRITABLE != 0 && file.metadata.is_file()).then_some(file)
    };
    let links = fs::read_dir(process.join("fd")).into_iter().flatten();
    links.flatten().filter_map(describe).collect()
}
