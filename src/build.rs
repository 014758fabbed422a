//! The build script: packs the lab's programs and cases, which `src/commands/lab.rs` unpacks
//! wherever the program is installed.
//!
//! The archive has a line `LENGTH PATH` for each file, followed by its bytes. A table of slices
//! would need relocations, whose pages count as the memory of every server.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, fs};

const PROGRAMS: [&str; 6] = [
    "master.py",
    "grading.py",
    "process",
    "ovid",
    "stopall",
    "killall.sh",
];

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.to_string_lossy().contains("/."));
    paths.sort();
    Ok(paths)
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    let extension = path.extension().unwrap_or_default();
    extensions.iter().any(|known| extension == *known)
}

/// Returns the files in a folder, except those with these extensions.
fn files(folder: &Path, without: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut paths = entries(folder)?;
    paths.retain(|path| path.is_file() && !has_extension(path, without));
    Ok(paths)
}

/// Returns the files in a folder and in all below it, except Python's caches.
fn tree(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = files(folder, &["pyc"])?;
    for path in entries(folder)? {
        if path.is_dir() && !path.ends_with("__pycache__") {
            found.extend(tree(&path)?);
        }
    }
    Ok(found)
}

/// Returns the lab's files. Cases are in tests/, and in each of its folders that has a script.
fn lab() -> io::Result<Vec<PathBuf>> {
    let tests = Path::new("tests");
    let mut found = Vec::from(PROGRAMS.map(PathBuf::from));
    found.extend(tree(Path::new("lab"))?);
    let mut folders = entries(tests)?;
    folders.retain(|path| path.is_dir());
    for folder in folders.iter().map(PathBuf::as_path).chain([tests]) {
        let cases = files(folder, &["md", "rs", "py", "pyc"])?;
        if cases.iter().any(|path| has_extension(path, &["input"])) {
            found.extend(cases);
        }
    }
    Ok(found)
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=src/build.rs");
    if env::var_os("CARGO_FEATURE_TOOLS").is_none() || env::var_os("CARGO_CFG_UNIX").is_none() {
        return Ok(());
    }
    let mut archive = Vec::new();
    for path in lab()? {
        // Cargo watches folders recursively, so Python's caches would cause a rebuild after every
        // script. Watching only files means that a new file is packed when another one changes.
        println!("cargo::rerun-if-changed={}", path.display());
        let bytes = fs::read(&path)?;
        writeln!(archive, "{} {}", bytes.len(), path.display())?;
        archive.extend(bytes);
    }
    let folder = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&folder).join("lab"), archive)
}
