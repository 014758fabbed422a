//! Lets coverage tools measure confined workers.
//!
//! Such a tool writes a file for each process, usually among the project's files, which no worker
//! may change. So its variable sends it to a temporary folder, and the files are copied afterwards.

use super::scratch::Folder;
use base64::prelude::{BASE64_STANDARD, Engine};
use chatroom_host::failure::Failure;
use serde_json::{Map, Value};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// coverage.py's `patch = subprocess` passes on all settings in this variable, as JSON in Base64.
const SETTINGS: &str = "COVERAGE_PROCESS_CONFIG";
const DATA_FILE: &str = "data_file";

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
        let coverage_file = value("COVERAGE_FILE").unwrap_or_else(|| ".coverage".into());
        let in_settings = settings().and_then(|all| Some(all.get(DATA_FILE)?.as_str()?.into()));
        let files = [
            (SETTINGS, in_settings),
            (
                "COVERAGE_FILE",
                value("COVERAGE_PROCESS_START").and(Some(coverage_file)),
            ),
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

    pub(super) fn variables(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        self.0.iter().map(|each| (each.variable, each.value()))
    }

    /// Copies the files to where the tools look for them.
    pub(super) fn keep(&self) -> Result<(), Failure> {
        self.0.iter().try_for_each(|each| {
            let target = each.real.parent().unwrap_or(Path::new("."));
            copy_new_files(each.folder.path(), target).map_err(|error| {
                Failure::usage(
                    format!("cannot save coverage as {}: {error}", each.real.display()),
                    "have the coverage tool use a folder that you may write to",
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

impl Diversion {
    /// Returns the variable's value for a worker.
    fn value(&self) -> OsString {
        let name = self.real.file_name().unwrap_or_default();
        let file = self.folder.path().join(name);
        match settings() {
            Some(mut all) if self.variable == SETTINGS => {
                all.insert(DATA_FILE.into(), file.to_string_lossy().into());
                BASE64_STANDARD.encode(Value::from(all).to_string()).into()
            }
            Some(_) | None => file.into(),
        }
    }
}

fn settings() -> Option<Map<String, Value>> {
    let json = BASE64_STANDARD.decode(env::var(SETTINGS).ok()?).ok()?;
    serde_json::from_slice(&json).ok()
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
