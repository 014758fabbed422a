//! The build script: packs the Python package `chatroom`, for interpreters that lack it.
//!
//! The archive has each file's path and then its text, both followed by a zero byte.

use std::path::Path;
use std::{env, fs, io};

fn pack(folder: &Path, archive: &mut String) -> io::Result<()> {
    let paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    for path in paths {
        if path.is_dir() {
            pack(&path, archive)?;
        } else if path.extension().is_some_and(|extension| extension == "py") {
            // Watching folders would include Python's caches. A new file is packed once another
            // one changes to import it.
            println!("cargo::rerun-if-changed={}", path.display());
            let name = path.strip_prefix("python").expect("packing begins there");
            *archive += &format!("{}\0{}\0", name.display(), fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let mut archive = String::new();
    pack(Path::new("python"), &mut archive)?;
    let folder = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&folder).join("python"), archive)
}
