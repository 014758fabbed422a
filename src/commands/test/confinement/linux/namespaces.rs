//! Gives this process its own mounts, network and System V objects.
//!
//! It keeps the processes' namespace, so the worker stays its parent's own child, and is not
//! process 1.

use super::failed;
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use rustix::net::{AddressFamily, SocketType, socket};
use rustix::process::{getegid, geteuid};
use std::{fs, io};

pub(super) fn enter() -> io::Result<()> {
    let user = geteuid();
    let group = getegid();
    let own = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC;
    if user.is_root() {
        // In a user namespace, root could no longer read the files of others.
        unshare(own).map_err(failed("unshare"))?;
    } else {
        unshare(own | CloneFlags::CLONE_NEWUSER).map_err(failed("unshare"))?;
        for (file, text) in [
            ("/proc/self/setgroups", "deny".into()),
            ("/proc/self/uid_map", format!("{0} {0} 1", user.as_raw())),
            ("/proc/self/gid_map", format!("{0} {0} 1", group.as_raw())),
        ] {
            fs::write(file, text).map_err(failed(file))?;
        }
    }
    start_loopback().map_err(failed("the loopback interface"))
}

/// Lets an application reach the servers that it starts itself, such as a mock.
fn start_loopback() -> rustix::io::Result<()> {
    const LENGTH: u32 = 32;
    const LOOPBACK: u32 = 1;
    // A `nlmsghdr` and an `ifinfomsg`, as in rtnetlink(7).
    let request = [
        &LENGTH.to_ne_bytes()[..],
        &libc::RTM_SETLINK.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        // The sequence number, the sender, the address family and the device type.
        &[0; 12],
        &LOOPBACK.to_ne_bytes(),
        // The new flags, and which of them to change.
        &libc::IFF_UP.to_ne_bytes(),
        &libc::IFF_UP.to_ne_bytes(),
    ];
    let kernel = socket(AddressFamily::NETLINK, SocketType::RAW, None)?;
    rustix::io::write(kernel, &request.concat()).map(drop)
}
