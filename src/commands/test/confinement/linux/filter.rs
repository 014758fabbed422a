//! A seccomp filter, for the effects that neither namespaces nor Landlock cover.

use nix::libc;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};
use std::collections::BTreeMap;
use std::{env, process};

// These have the same numbers on all processors, and are too new for `libc`.
const SYS_FCHMODAT2: i64 = 452;
const SYS_SETXATTRAT: i64 = 463;
const SYS_REMOVEXATTRAT: i64 = 466;

/// The rules of each system call, of which one must match. Without any, every call matches.
type Calls = BTreeMap<i64, Vec<SeccompRule>>;

#[derive(Default)]
pub(super) struct Filter {
    denied: Calls,
    /// These succeed, and do nothing.
    ignored: Calls,
}

impl Filter {
    pub(super) fn deny_unix_sockets(&mut self) {
        self.deny_if(libc::SYS_socket, 0, SeccompCmpOp::Eq, libc::AF_UNIX as u64);
    }

    /// Denies whatever names a peer. To create a socket is harmless, and libraries do so at import.
    pub(super) fn deny_communication(&mut self) {
        self.deny(&[libc::SYS_connect, libc::SYS_sendmsg, libc::SYS_sendmmsg]);
        // `send` is a `sendto` whose address has no length.
        self.deny_if(libc::SYS_sendto, 5, SeccompCmpOp::Ne, 0);
        self.deny(&[
            libc::SYS_mq_open,
            libc::SYS_mq_unlink,
            libc::SYS_msgctl,
            libc::SYS_msgget,
            libc::SYS_msgrcv,
            libc::SYS_msgsnd,
            libc::SYS_semctl,
            libc::SYS_semget,
            libc::SYS_semop,
            libc::SYS_semtimedop,
            libc::SYS_shmat,
            libc::SYS_shmctl,
            libc::SYS_shmget,
        ]);
    }

    /// A filter can't see paths, and an error would also fail each copy into the scratch folder.
    pub(super) fn ignore_changes_of_metadata(&mut self) {
        let calls = [
            libc::SYS_fchmod,
            libc::SYS_fchmodat,
            SYS_FCHMODAT2,
            libc::SYS_fchown,
            libc::SYS_fchownat,
            libc::SYS_utimensat,
            libc::SYS_setxattr,
            libc::SYS_lsetxattr,
            libc::SYS_fsetxattr,
            SYS_SETXATTRAT,
            libc::SYS_removexattr,
            libc::SYS_lremovexattr,
            libc::SYS_fremovexattr,
            SYS_REMOVEXATTRAT,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chmod,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chown,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_lchown,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_utime,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_utimes,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_futimesat,
        ];
        self.ignored.extend(calls.map(|call| (call, Vec::new())));
        // To touch a path would succeed too, which Python takes for a sign that the file exists.
        let touches =
            [(1, SeccompCmpOp::Ne), (2, SeccompCmpOp::Eq)].map(|(pointer, comparison)| {
                SeccompCondition::new(pointer, SeccompCmpArgLen::Qword, comparison, 0)
            });
        self.deny_if_all(libc::SYS_utimensat, touches);
    }

    /// Denies the ways to truncate a file that is not open for writing.
    pub(super) fn deny_truncation(&mut self) {
        let mask = SeccompCmpOp::MaskedEq((libc::O_ACCMODE | libc::O_TRUNC) as u64);
        self.deny(&[libc::SYS_truncate]);
        #[cfg(target_arch = "x86_64")]
        self.deny_if(libc::SYS_open, 1, mask.clone(), libc::O_TRUNC as u64);
        self.deny_if(libc::SYS_openat, 2, mask, libc::O_TRUNC as u64);
    }

    /// Denies signals to every process but this one, since a filter can't tell its children.
    pub(super) fn deny_signals(&mut self) {
        self.deny(&[libc::SYS_pidfd_send_signal]);
        for call in [
            libc::SYS_kill,
            libc::SYS_tkill,
            libc::SYS_tgkill,
            libc::SYS_rt_sigqueueinfo,
            libc::SYS_rt_tgsigqueueinfo,
        ] {
            self.deny_if(call, 0, SeccompCmpOp::Ne, process::id().into());
        }
    }

    pub(super) fn apply(mut self) -> Result<(), seccompiler::Error> {
        // The operations of a ring pass no filter.
        self.deny(&[libc::SYS_io_uring_setup]);
        // Where both match, the later filter decides.
        for (calls, error) in [(self.ignored, 0), (self.denied, libc::EPERM)] {
            let action = SeccompAction::Errno(error.cast_unsigned());
            let processor = env::consts::ARCH.try_into()?;
            let filter = SeccompFilter::new(calls, SeccompAction::Allow, action, processor)?;
            seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?;
        }
        Ok(())
    }

    fn deny(&mut self, calls: &[i64]) {
        self.denied
            .extend(calls.iter().map(|call| (*call, Vec::new())));
    }

    fn deny_if(&mut self, call: i64, argument: u8, comparison: SeccompCmpOp, value: u64) {
        let condition = SeccompCondition::new(argument, SeccompCmpArgLen::Dword, comparison, value);
        self.deny_if_all(call, [condition]);
    }

    fn deny_if_all(
        &mut self,
        call: i64,
        conditions: impl IntoIterator<Item = Result<SeccompCondition, BackendError>>,
    ) {
        let conditions: Result<Vec<_>, _> = conditions.into_iter().collect();
        let rule = conditions
            .and_then(SeccompRule::new)
            .expect("some conditions, on the first six arguments");
        self.denied.entry(call).or_default().push(rule);
    }
}
