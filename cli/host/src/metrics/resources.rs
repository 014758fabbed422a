//! The disk space, inodes and memory that a server has, read at each scrape.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::fs::statvfs;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(crate) struct Resources {
    /// The server's directory, if it stores anything.
    pub(crate) state: Option<PathBuf>,
}

impl Collector for Resources {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let disk = self.state.as_ref().and_then(|state| statvfs(state).ok());
        // A file system without a limit reports no inodes, as Btrfs does, or no blocks.
        let inodes = disk.as_ref().filter(|disk| disk.f_files > 0);
        let disk = disk.as_ref().filter(|disk| disk.f_blocks > 0);
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let group_limit = group_memory_limit(Path::new("/sys/fs/cgroup"), &groups);
        for (name, help, value) in [
            (
                "disk_free_bytes",
                "Free bytes on the file system of --state",
                disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            ),
            (
                "disk_size_bytes",
                "The size of the file system of --state",
                disk.map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
            ),
            (
                "disk_free_inodes",
                "Free inodes on the file system of --state, if it limits them",
                inodes.map(|disk| disk.f_favail),
            ),
            (
                "disk_size_inodes",
                "All inodes of the file system of --state, if it limits them",
                inodes.map(|disk| disk.f_files),
            ),
            (
                "memory_limit_bytes",
                "The memory of the host, or the limit of the server's control group if that is lower",
                host_memory().into_iter().chain(group_limit).min(),
            ),
        ] {
            let Some(value) = value else { continue };
            let gauge = ConstGauge::new(value as f64);
            let family = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(family)?;
        }
        Ok(())
    }
}

/// Uses a system call, because a hardened service cannot read `/proc/meminfo`.
#[cfg(target_os = "linux")]
#[allow(
    clippy::useless_conversion,
    reason = "the type depends on the platform"
)]
fn host_memory() -> Option<u64> {
    let info = rustix::system::sysinfo();
    u64::from(info.totalram).checked_mul(info.mem_unit.into())
}

#[cfg(not(target_os = "linux"))]
const fn host_memory() -> Option<u64> {
    None
}

/// Returns the lowest memory limit of a process's control groups and their ancestors. `groups` is
/// its list in `/proc`, and `root` is where they are mounted.
fn group_memory_limit(root: &Path, groups: &str) -> Option<u64> {
    let files = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let ancestors = Path::new(group).ancestors();
        Some(ancestors.map(move |group| root.join(controllers).join(group).join(file)))
    });
    let limits = files
        .flatten()
        .filter_map(|file| fs::read_to_string(file).ok());
    limits.filter_map(|limit| limit.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("slice/memory.max", "4096\n"),
            ("slice/unit/memory.max", "max\n"),
            ("slice/small/memory.max", "1024\n"),
            ("memory/memory.limit_in_bytes", "2048\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let limits = [
            "0::/slice/unit\n",
            "0::/slice/small\n",
            "5:pids:/slice/small\n4:memory:/docker/a\n",
            "0::/\n",
        ]
        .map(|groups| group_memory_limit(root.path(), groups));
        assert_eq!(limits, [Some(4096), Some(1024), Some(2048), None]);
    }
}
