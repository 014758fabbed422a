//! Finds, from outside, what a worker has changed in its private copy of the files, and undoes it.
//!
//! The upper layers of the worker's [view] list the changes. They must not be modified while they
//! are mounted, so changes are undone through the view. This process is not confined, and an
//! absolute link in the view would lead it to a real file. So it never follows a link there.

use super::descriptors::open_for_writing;
use super::view;
use chatroom_test::PrivateFiles;
use rustix::fs::{Mode, OFlags, lgetxattr, open, openat};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, fchown, symlink};
use std::path::{Path, PathBuf};

/// How many bytes are saved of the files that loading the application has written. If a run changes
/// one of the others, the worker is replaced.
const MAX_SAVED: u64 = 64 << 20;

/// The entries of all upper layers, by their paths in the view.
type Layers = BTreeMap<PathBuf, Entry>;

struct Snapshot {
    worker: u32,
    /// The upper and prepared layers before the first run. All else was as it really is.
    saved: BTreeMap<PathBuf, Original>,
    /// The upper layers before the present run.
    clean: Layers,
    open_files: Vec<PathBuf>,
}

struct Entry {
    metadata: Metadata,
    in_layer: PathBuf,
}

/// What a path must be at the start of a run.
struct Original {
    metadata: Metadata,
    contents: Contents,
}

enum Contents {
    /// Those of the real path. A folder may have further entries in the snapshot.
    Real,
    /// A folder with only the entries in the snapshot.
    Opaque,
    File(Vec<u8>),
    Link(PathBuf),
    Deleted,
    Unknown,
}

/// Takes a snapshot of the files of the worker with this process id.
pub(super) fn watch(worker: u32) -> Box<dyn PrivateFiles> {
    let clean = read_layers(worker);
    let mut room = MAX_SAVED;
    let mut saved: BTreeMap<_, _> = clean
        .iter()
        .map(|(path, entry)| (path.clone(), entry.save(&mut room)))
        .collect();
    for (path, entry) in read(worker, view::prepared_layers) {
        let mut above = path.ancestors().filter_map(|folder| saved.get(folder));
        if above.all(|folder| matches!(folder.contents, Contents::Real)) {
            saved.entry(path).or_insert_with(|| entry.save(&mut room));
        }
    }
    Box::new(Snapshot {
        worker,
        saved,
        clean,
        open_files: open_files(worker),
    })
}

impl PrivateFiles for Snapshot {
    fn have_changed(&self) -> bool {
        !self.changes(&read_layers(self.worker)).is_empty()
    }

    fn restore(&mut self) -> io::Result<()> {
        let now = read_layers(self.worker);
        let mut rebuilt = None;
        // In the order of paths, a folder is followed by all that is below it.
        for path in self.changes(&now) {
            if rebuilt.is_some_and(|folder| path.starts_with(folder)) {
                continue;
            }
            if !self.repair(path, now.get(path))? {
                // To remove that folder would empty the mount, which may be a real, shared folder.
                let mounts = view::read_mounts(self.worker)?;
                if mounts.keys().any(|point| point.starts_with(path)) {
                    return Err(io::Error::other("a mount was moved"));
                }
                self.rebuild(path)?;
                rebuilt = Some(path);
            }
        }
        if open_files(self.worker) != self.open_files {
            return Err(io::Error::other("an open file was moved or deleted"));
        }
        self.clean = read_layers(self.worker);
        Ok(())
    }
}

impl Snapshot {
    fn changes<'a>(&'a self, now: &'a Layers) -> BTreeSet<&'a Path> {
        let gone = self.clean.keys().filter(|path| !now.contains_key(*path));
        let has_changed = |(path, entry): &(&PathBuf, &Entry)| match self.clean.get(*path) {
            Some(before) => before.stamp() != entry.stamp(),
            // The kernel copies each folder on the way to a write, even one that leaves no file.
            None => !self.is_same_folder(path, entry) || !self.has_same_access(path, entry),
        };
        let changed = now.iter().filter(has_changed).map(|(path, _)| path);
        gone.chain(changed).map(PathBuf::as_path).collect()
    }

    /// Returns whether an entry is the folder that the run has begun with.
    fn is_same_folder(&self, path: &Path, entry: &Entry) -> bool {
        entry.metadata.is_dir()
            && match self.clean.get(path) {
                Some(before) => before.metadata.ino() == entry.metadata.ino(),
                None => {
                    let is_replaced = entry.has_flag("opaque") || entry.has_flag("redirect");
                    !is_replaced && self.original(path).is_some_and(|(file, _)| file.is_dir())
                }
            }
    }

    fn has_same_access(&self, path: &Path, entry: &Entry) -> bool {
        let original = self.original(path);
        original.is_some_and(|(file, _)| access(&file) == access(&entry.metadata))
    }

    /// Returns what must be at a path, if anything.
    fn original(&self, path: &Path) -> Option<(Metadata, &Contents)> {
        let mut saved = path.ancestors().filter_map(|path| self.saved.get(path));
        let cover = saved.find(|saved| !matches!(saved.contents, Contents::Real));
        match (self.saved.get(path), cover.map(|cover| &cover.contents)) {
            (Some(saved), _) if matches!(saved.contents, Contents::Deleted) => None,
            (Some(saved), _) => Some((saved.metadata.clone(), &saved.contents)),
            (None, None) => Some((path.symlink_metadata().ok()?, &Contents::Real)),
            // It may lie in a folder that was moved here.
            (None, Some(Contents::Unknown)) => Some((cover?.metadata.clone(), &Contents::Unknown)),
            (None, Some(_)) => None,
        }
    }

    /// Restores a file or a folder in place, so that the worker can keep it open. Returns whether
    /// that is possible.
    fn repair(&self, path: &Path, entry: Option<&Entry>) -> io::Result<bool> {
        let (Some(entry), Some((original, contents))) = (entry, self.original(path)) else {
            return Ok(false);
        };
        let place = Place::new(self.worker, path)?;
        if self.is_same_folder(path, entry) {
            set_access(&place.open(OFlags::DIRECTORY)?, &original)?;
        } else if entry.metadata.is_file()
            && entry.metadata.nlink() == 1
            && original.is_file()
            && let Ok(file) = place.open(OFlags::WRONLY | OFlags::TRUNC)
        {
            fill(file, path, &original, contents)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Removes what is at a path, and creates the original with all that is below it.
    fn rebuild(&self, path: &Path) -> io::Result<()> {
        let place = Place::new(self.worker, path)?;
        match place.path.symlink_metadata() {
            Ok(file) if file.is_dir() => fs::remove_dir_all(&place.path)?,
            Ok(_) => fs::remove_file(&place.path)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        match self.original(path) {
            None => Ok(()),
            Some((_, Contents::Link(target))) => symlink(target, &place.path),
            Some((original, Contents::Real)) if original.is_symlink() => {
                symlink(fs::read_link(path)?, &place.path)
            }
            Some((original, Contents::Real | Contents::Opaque)) if original.is_dir() => {
                fs::create_dir(&place.path)?;
                for child in self.children(path)? {
                    self.rebuild(&child)?;
                }
                set_access(&place.open(OFlags::DIRECTORY)?, &original)
            }
            Some((original, contents)) => {
                let file = place.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
                fill(file, path, &original, contents)
            }
        }
    }

    /// Returns the paths in a folder that may have an original.
    fn children(&self, folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
        let below = self.saved.range(folder.to_owned()..).map(|(path, _)| path);
        let below = below.take_while(|path| path.starts_with(folder));
        let saved = below.filter(|path| path.parent() == Some(folder));
        let mut children: BTreeSet<_> = saved.cloned().collect();
        if folder.is_dir() {
            for entry in fs::read_dir(folder)? {
                children.insert(entry?.path());
            }
        }
        Ok(children)
    }
}

impl Entry {
    /// Restoring a file sets its old time of modification, so a write changes this even within one
    /// tick of the clock.
    fn stamp(&self) -> impl PartialEq {
        let file = &self.metadata;
        let contents = (!file.is_dir()).then(|| (version(file), file.modified().ok()));
        (file.ino(), access(file), contents)
    }

    /// Returns whether overlayfs has marked a folder as `opaque`, or as a `redirect` to another.
    fn has_flag(&self, flag: &str) -> bool {
        ["trusted", "user"].iter().any(|namespace| {
            let name = format!("{namespace}.overlay.{flag}");
            lgetxattr(&self.in_layer, name, &mut [0_u8; 0]).is_ok()
        })
    }

    fn save(&self, room: &mut u64) -> Original {
        let kind = self.metadata.file_type();
        let contents = if kind.is_dir() && self.has_flag("opaque") {
            Contents::Opaque
        } else if kind.is_dir() && !self.has_flag("redirect") {
            Contents::Real
        } else if kind.is_char_device() {
            Contents::Deleted
        } else if kind.is_symlink() {
            fs::read_link(&self.in_layer).map_or(Contents::Unknown, Contents::Link)
        } else if kind.is_file() && self.metadata.len() <= *room {
            *room -= self.metadata.len();
            fs::read(&self.in_layer).map_or(Contents::Unknown, Contents::File)
        } else {
            Contents::Unknown
        };
        Original {
            metadata: self.metadata.clone(),
            contents,
        }
    }
}

/// A name in a folder of a worker's view, which was reached without following a link.
struct Place {
    path: PathBuf,
    _folder: OwnedFd,
}

impl Place {
    fn new(worker: u32, path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut folder = open(format!("/proc/{worker}/root"), flags, Mode::empty())?;
        for name in path.parent().unwrap_or(path).iter().skip(1) {
            folder = openat(&folder, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
        }
        let name = path.file_name().unwrap_or(".".as_ref());
        Ok(Self {
            path: Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name),
            _folder: folder,
        })
    }

    fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(open(&self.path, flags, Mode::RUSR | Mode::WUSR)?.into())
    }
}

/// Makes an empty file a copy of the original at `path`.
fn fill(mut file: File, path: &Path, original: &Metadata, contents: &Contents) -> io::Result<()> {
    if let Contents::File(bytes) = contents {
        file.write_all(bytes)?;
    } else if matches!(contents, Contents::Real) && original.is_file() {
        io::copy(&mut File::open(path)?, &mut file)?;
    } else {
        return Err(ErrorKind::Unsupported.into());
    }
    file.set_modified(original.modified()?)?;
    set_access(&file, original)
}

fn set_access(file: &File, original: &Metadata) -> io::Result<()> {
    if access(&file.metadata()?) == access(original) {
        return Ok(());
    }
    fchown(file, Some(original.uid()), Some(original.gid()))?;
    file.set_permissions(original.permissions())
}

fn access(file: &Metadata) -> (u32, u32, u32) {
    (file.mode(), file.uid(), file.gid())
}

fn version(file: &Metadata) -> (u64, i64, i64) {
    (file.size(), file.ctime(), file.ctime_nsec())
}

fn open_files(worker: u32) -> Vec<PathBuf> {
    let files = open_for_writing(worker).into_iter();
    files.map(|file| file.path).collect()
}

/// Lists a worker's upper layers.
fn read_layers(worker: u32) -> Layers {
    read(worker, view::layers)
}

/// Lists the layers that `find` names. It leaves out logs, which every run would change, and none
/// reads.
fn read(worker: u32, find: fn(&Path) -> Vec<(PathBuf, PathBuf)>) -> Layers {
    let mut logs = open_for_writing(worker);
    logs.retain(|file| file.is_append_only);
    let is_log = |path: &Path, file: &Metadata| {
        // The path of an open file begins with that of the view.
        let end = path.strip_prefix("/").unwrap_or(path);
        logs.iter()
            .any(|log| log.path.ends_with(end) && version(&log.metadata) == version(file))
    };
    // The worker's root is a folder in the file system that holds its changes.
    let memory = PathBuf::from(format!("/proc/{worker}/root/.."));
    let device = memory.metadata().map(|memory| memory.dev()).ok();
    let mut layers = Layers::new();
    for layer in find(&memory) {
        let mut unread = vec![layer];
        while let Some((in_layer, path)) = unread.pop() {
            let metadata = match in_layer.symlink_metadata() {
                Ok(file) if Some(file.dev()) == device && !is_log(&path, &file) => file,
                Ok(_) | Err(_) => continue,
            };
            if metadata.is_dir() {
                let entries = fs::read_dir(&in_layer).into_iter().flatten().flatten();
                unread.extend(entries.map(|entry| (entry.path(), path.join(entry.file_name()))));
            }
            layers.insert(path, Entry { metadata, in_layer });
        }
    }
    layers
}
