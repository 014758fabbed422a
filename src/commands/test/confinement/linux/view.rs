//! Builds a private, copy-on-write view of all files, and makes it this process's root.
//!
//! Each mount gets an overlay whose upper layer is in memory, so real data reaches no disk and
//! vanishes with the worker. Sockets and named pipes in an overlay lead nowhere.
//!
//! In a user namespace, the kernel refuses an overlay of a folder with mounts below it. Such a
//! folder is rebuilt entry by entry. What can be neither overlaid nor copied is mounted read-only.

use super::{DEVICES, failed};
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::unistd::{AccessFlags, access};
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, File, Metadata, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, chroot, symlink};
use std::path::{Path, PathBuf};
use std::{env, io};

/// The options of the file system that holds all that a worker changes.
const MEMORY: &str = "size=1g,mode=700";
/// A file outside the overlays is copied at each start, so a larger one is read-only.
const MAX_COPIED: u64 = 4 << 20;
/// The view's folder in that file system, which is the working directory meanwhile.
const ROOT: &str = "root";
/// The folder beside it in which a link with the number of each overlay names its mount point.
const POINTS: &str = "points";
/// The folder beside it with each overlay's upper layer, by number.
const UPPER: &str = "upper";
/// Likewise for the layers of [`View::prepare_copy_up`]. They lie below the upper layers, so the
/// search for changes after each run need not read them.
const PREPARED: &str = "prepared";
const NONE: Option<&str> = None;

struct View {
    /// The real mount points, each with the flags that a user namespace may not clear.
    mounts: BTreeMap<PathBuf, MsFlags>,
    /// The folders in which an application is likely to write.
    homes: Vec<PathBuf>,
    /// The mount point of the view's own layers.
    scratch: PathBuf,
    is_root: bool,
    overlays: usize,
    read_only: Vec<PathBuf>,
}

/// Leaves the `shared` folders real. Returns the folders that the view includes read-only, apart
/// from /proc and /sys.
pub(super) fn enter(scratch: &Path, shared: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let current = env::current_dir().map_err(failed("the working directory"))?;
    let homes = [current.clone(), env::temp_dir()].into_iter();
    let homes = homes.chain(env::home_dir()).flat_map(fs::canonicalize);
    let mut view = View {
        mounts: read_mounts("self").map_err(failed("/proc/self/mountinfo"))?,
        homes: homes.collect(),
        scratch: scratch.into(),
        is_root: geteuid().is_root(),
        overlays: 0,
        read_only: Vec::new(),
    };
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(NONE, "/", NONE, private, NONE).map_err(failed("mount"))?;
    let tmpfs = Some("tmpfs");
    mount(tmpfs, scratch, tmpfs, MsFlags::empty(), Some(MEMORY)).map_err(failed("tmpfs"))?;
    env::set_current_dir(scratch)?;
    // Without overlays, nearly everything would be read-only.
    fs::create_dir("trial")?;
    view.overlay(Path::new("trial"), Path::new("trial"))
        .map_err(failed("overlayfs"))?;
    fs::create_dir(POINTS)?;
    view.add(Path::new("/"))?;
    let recursive = MsFlags::MS_BIND | MsFlags::MS_REC;
    for folder in shared {
        mount(Some(folder), &in_view(folder), NONE, recursive, NONE)
            .map_err(failed(folder.display()))?;
    }
    // The root must be a mount, or the kernel would list none for it.
    mount(Some(ROOT), ROOT, NONE, recursive, NONE).map_err(failed("mount"))?;
    chroot(ROOT).map_err(failed("chroot"))?;
    env::set_current_dir(&current).map_err(failed(current.display()))?;
    Ok(view.read_only)
}

/// Returns the folders in a view's `memory` that hold its changes, each with the path for which it
/// stands. A mount follows the one that it lies in.
pub(super) fn layers(memory: &Path) -> Vec<(PathBuf, PathBuf)> {
    let mut layers = vec![(memory.join(ROOT), PathBuf::from("/"))];
    layers.extend(of_overlays(memory, UPPER));
    layers
}

/// Like [`layers`], for the folders that hide the owners and modes of real ones, and never change.
pub(super) fn prepared_layers(memory: &Path) -> Vec<(PathBuf, PathBuf)> {
    of_overlays(memory, PREPARED)
}

fn of_overlays(memory: &Path, kind: &str) -> Vec<(PathBuf, PathBuf)> {
    let points = fs::read_dir(memory.join(POINTS)).into_iter().flatten();
    let layer = |link: fs::DirEntry| {
        Some((
            memory.join(kind).join(link.file_name()),
            fs::read_link(link.path()).ok()?,
        ))
    };
    let mut layers: Vec<_> = points.flatten().filter_map(layer).collect();
    layers.sort_by(|(_, one), (_, other)| one.cmp(other));
    layers
}

impl View {
    /// Adds a real file or folder, with all that is below it.
    fn add(&mut self, real: &Path) -> io::Result<()> {
        // The worker could not have reached it either.
        let Ok(metadata) = real.symlink_metadata() else {
            return Ok(());
        };
        if metadata.is_dir() {
            self.add_folder(real, &metadata)
        } else if metadata.is_file() {
            self.add_file(real, &metadata)
        } else if metadata.is_symlink() && !in_view(real).is_symlink() {
            symlink(fs::read_link(real)?, in_view(real))
        } else {
            Ok(())
        }
    }

    fn add_folder(&mut self, real: &Path, metadata: &Metadata) -> io::Result<()> {
        let target = in_view(real);
        fs::create_dir_all(&target).map_err(failed(real.display()))?;
        if real == self.scratch {
            return Ok(());
        }
        if real == Path::new("/dev") {
            return self.add_devices();
        }
        if real == Path::new("/proc") || real == Path::new("/sys") {
            return self.bind_read_only(real);
        }
        if access(real, AccessFlags::X_OK).is_err() {
            return self.imitate(real, metadata, &target);
        }
        let below = self.mounts_directly_below(real);
        if (self.is_root || below.is_empty())
            && let Ok(number) = self.overlay(real, &target)
        {
            symlink(real, Path::new(POINTS).join(number.to_string()))?;
            return below.iter().try_for_each(|point| self.add(point));
        }
        match fs::read_dir(real) {
            Ok(entries) if !below.is_empty() => {
                for entry in entries {
                    self.add(&entry?.path())?;
                }
                self.imitate(real, metadata, &target)
            }
            Ok(_) | Err(_) => {
                self.read_only.push(real.into());
                self.bind_read_only(real)
            }
        }
    }

    fn add_file(&self, real: &Path, metadata: &Metadata) -> io::Result<()> {
        let target = in_view(real);
        let may_change = access(real, AccessFlags::W_OK).is_ok();
        if may_change && metadata.len() <= MAX_COPIED && fs::copy(real, &target).is_ok() {
            File::open(&target)?.set_modified(metadata.modified()?)?;
            return self.imitate(real, metadata, &target);
        }
        if !target.exists() {
            File::create(&target).map_err(failed(real.display()))?;
        }
        self.bind_read_only(real)
    }

    fn add_devices(&mut self) -> io::Result<()> {
        let folder = in_view(Path::new("/dev"));
        let tmpfs = Some("tmpfs");
        let options = Some("size=64k,mode=755");
        mount(tmpfs, &folder, tmpfs, MsFlags::empty(), options).map_err(failed("/dev"))?;
        for device in DEVICES.map(Path::new) {
            if device.exists() {
                File::create(in_view(device))?;
                self.bind_read_only(device)?;
            }
        }
        symlink("/proc/self/fd", folder.join("fd"))?;
        for (number, name) in ["stdin", "stdout", "stderr"].into_iter().enumerate() {
            symlink(format!("fd/{number}"), folder.join(name))?;
        }
        self.add(Path::new("/dev/shm"))
    }

    /// Mounts an overlay of `real`, and returns its number.
    fn overlay(&mut self, real: &Path, target: &Path) -> io::Result<usize> {
        self.overlays += 1;
        let [upper, prepared, work] =
            [UPPER, PREPARED, "work"].map(|kind| format!("{kind}/{}", self.overlays));
        [&upper, &prepared, &work]
            .into_iter()
            .try_for_each(fs::create_dir_all)?;
        // The options can't hold every path.
        let lower = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(real)?;
        self.imitate(real, &lower.metadata()?, upper.as_ref())?;
        let mut lower = format!("/proc/self/fd/{}", lower.as_raw_fd());
        if !self.is_root {
            self.prepare_copy_up(real, prepared.as_ref());
            lower = format!("{prepared}:{lower}");
        }
        let mount_with = |option: &str| {
            let options = format!("lowerdir={lower},upperdir={upper},workdir={work},{option}");
            let overlay = Some("overlay");
            mount(overlay, target, overlay, MsFlags::empty(), Some(&*options))
        };
        // This lets folders be renamed, but a user namespace forbids it.
        if !self.is_root || mount_with("redirect_dir=on").is_err() {
            mount_with("userxattr")?;
        }
        Ok(self.overlays)
    }

    /// Creates folders in a layer above `real`. Before a write, the kernel copies all folders on the
    /// way, but in a user namespace it can't copy those of other users, such as /var/www/html.
    /// To find them all would take too long, so this takes two levels, and the way to each home.
    fn prepare_copy_up(&self, real: &Path, layer: &Path) {
        if real.starts_with("/usr") || self.flags(real).contains(MsFlags::MS_RDONLY) {
            return;
        }
        let mut folders = subfolders(real);
        let foreign = folders
            .iter()
            .filter(|folder| access(*folder, AccessFlags::W_OK).is_err());
        let deeper: Vec<_> = foreign.flat_map(|folder| subfolders(folder)).collect();
        folders.extend(deeper);
        folders.extend(
            self.homes
                .iter()
                .flat_map(|home| home.ancestors())
                .map(PathBuf::from),
        );
        for folder in folders {
            if let Ok(relative) = folder.strip_prefix(real) {
                let copy = layer.join(relative);
                // If this fails, so does a write below that folder.
                let _ = fs::create_dir_all(&copy)
                    .and_then(|()| self.imitate(&folder, &folder.metadata()?, &copy));
            }
        }
    }

    /// Gives this user the same access to `copy` as to `real`.
    fn imitate(&self, real: &Path, metadata: &Metadata, copy: &Path) -> io::Result<()> {
        let mut mode = metadata.mode();
        if self.is_root {
            // A container's root may not know that owner, and then needs none.
            let _ = chown(copy, Some(metadata.uid()), Some(metadata.gid()));
        } else {
            for (right, owners_bit) in [
                (AccessFlags::R_OK, 0o400),
                (AccessFlags::W_OK, 0o200),
                (AccessFlags::X_OK, 0o100),
            ] {
                mode &= !owners_bit;
                if access(real, right).is_ok() {
                    mode |= owners_bit;
                }
            }
        }
        fs::set_permissions(copy, Permissions::from_mode(mode))
    }

    fn bind_read_only(&self, real: &Path) -> io::Result<()> {
        let recursive = MsFlags::MS_BIND | MsFlags::MS_REC;
        mount(Some(real), &in_view(real), NONE, recursive, NONE).map_err(failed(real.display()))?;
        let below = self.mounts.keys().filter(|point| is_below(point, real));
        for point in below.map(PathBuf::as_path).chain([real]) {
            let flags =
                self.flags(point) | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
            match mount(NONE, &in_view(point), NONE, flags, NONE) {
                // Another mount hides it, or this user can't reach it.
                Err(Errno::ENOENT | Errno::EINVAL | Errno::EACCES) if point != real => {}
                result => result.map_err(failed(point.display()))?,
            }
        }
        Ok(())
    }

    /// Returns the flags of the mount that holds `path`.
    fn flags(&self, path: &Path) -> MsFlags {
        let flags = path.ancestors().find_map(|point| self.mounts.get(point));
        flags.copied().unwrap_or(MsFlags::empty())
    }

    fn mounts_directly_below(&self, folder: &Path) -> Vec<PathBuf> {
        let mut points: Vec<PathBuf> = Vec::new();
        // In the order of paths, all that is below a mount follows it at once.
        for point in self.mounts.keys().filter(|point| is_below(point, folder)) {
            if !points.last().is_some_and(|last| point.starts_with(last)) {
                points.push(point.clone());
            }
        }
        points
    }
}

fn subfolders(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

fn is_below(path: &Path, folder: &Path) -> bool {
    path != folder && path.starts_with(folder)
}

fn in_view(real: &Path) -> PathBuf {
    Path::new(ROOT).join(real.strip_prefix("/").unwrap_or(real))
}

/// Returns a process's mount points, as that process names them.
pub(super) fn read_mounts(process: impl Display) -> io::Result<BTreeMap<PathBuf, MsFlags>> {
    let table = fs::read(format!("/proc/{process}/mountinfo"))?;
    let mounts = table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').skip(4);
        let point = unescape(fields.next()?);
        let options = fields.next()?.split(|byte| *byte == b',');
        let flags = options.map(|option| match option {
            b"ro" => MsFlags::MS_RDONLY,
            b"nosuid" => MsFlags::MS_NOSUID,
            b"nodev" => MsFlags::MS_NODEV,
            b"noexec" => MsFlags::MS_NOEXEC,
            _ => MsFlags::empty(),
        });
        Some((point, flags.collect()))
    });
    Ok(mounts.collect())
}

/// Reads a path in which a backslash and three octal digits stand for a byte.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.push(
            digits
                .iter()
                .fold(0, |byte, digit| (byte << 3) | (digit & 7)),
        );
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}
