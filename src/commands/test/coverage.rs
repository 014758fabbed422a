//! Lets coverage tools measure confined workers.
//!
//! Such a tool writes a file for each process, usually among the project's files, which no worker
//! may change. So its variable sends it to a temporary folder, and the files are copied afterwards.

use super::scratch::Folder;
use chatroom_host::failure::Failure;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

pub(super) struct Coverage(Vec<Diversion>);

struct Diversion {
    variable: &'static str,
    /// The tool's file, or the pattern for the names of its files.
    real: PathBuf,
    folder: Folder,
}

impl Coverage {
    /// Diverts the tools that are set to measure this process's children.
    pub(super) fn new() -> io::Result<Self> {
        let value = |name| env::var_os(name).filter(|value| !value.is_empty());
        let coverage_py = value("COVERAGE_PROCESS_START")
            .or_else(|| value("COVERAGE_PROCESS_CONFIG"))
            .map(|_| value("COVERAGE_FILE").unwrap_or_else(|| OsString::from(".coverage")));
        let files = [
            ("COVERAGE_FILE", coverage_py),
            // pytest-cov before version 7.
            ("COV_CORE_DATAFILE", value("COV_CORE_DATAFILE")),
            ("LLVM_PROFILE_FILE", value("LLVM_PROFILE_FILE")),
        ];
        let mut diversions = Vec::new();
        for (variable, file) in files {
            if let Some(file) = file {
                diversions.push(Diversion {
                    variable,
                    real: file.into(),
                    folder: Folder::new()?,
                });
            }
        }
        Ok(Self(diversions))
    }

    /// Returns the folders in which workers must be able to write.
    pub(super) fn folders(&self) -> impl Iterator<Item = PathBuf> {
        self.0.iter().map(|each| each.folder.path().into())
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        self.0.iter().map(|each| {
            let name = each.real.file_name().unwrap_or_default();
            (each.variable, each.folder.path().join(name))
        })
    }

    /// Copies the files to where the tools look for them.
    pub(super) fn keep(&self) -> Result<(), Failure> {
        self.0.iter().try_for_each(|each| {
            let target = each.real.parent().unwrap_or(Path::new("."));
            copy_new_files(each.folder.path(), target).map_err(|error| {
                Failure::usage(
                    format!("cannot save coverage as {}: {error}", each.real.display()),
                    format!("set {} to a file that you may write", each.variable),
                )
            })
        })
    }

    pub(super) fn remove(&self) {
        for each in &self.0 {
            each.folder.remove();
        }
    }
}

fn copy_new_files(source: &Path, target: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let copy = target.join(entry.file_name());
        if entry.file_type()?.is_file() && copy.symlink_metadata().is_err() {
            fs::create_dir_all(target)?;
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}
