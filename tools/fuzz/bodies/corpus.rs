//! Replays the committed corpora of the fuzz targets.

use std::path::Path;

/// Passes every file in the corpus of `target` to `body`.
pub(crate) fn replay(target: &str, body: fn(&[u8])) {
    // The packages that use this are at different depths.
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = package
        .ancestors()
        .map(|above| above.join("tools/fuzz/corpus"));
    let root = folders.find(|folder| folder.is_dir()).expect("the corpora");
    let mut count = 0;
    for entry in std::fs::read_dir(root.join(target)).expect("a corpus") {
        let path = entry.expect("an entry").path();
        // Shown if `body` panics.
        println!("{}", path.display());
        body(&std::fs::read(path).expect("a file"));
        count += 1;
    }
    assert!(count > 0, "the corpus of {target} is empty");
}
