//! Short soak tests, which verify that the harnesses run their checks and find no violation. Long
//! ones use the program `chatroom-soak-kv`.

use chatroom_kit::repeat_if_stalled;
use chatroom_soak::store;
use std::env;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Waits until no other soak test runs.
///
/// `chatroom up` lowers the priority of its servers. On a busy machine, the clients of another soak
/// would starve them, which `repeat_if_stalled` cannot notice at its normal priority.
fn run_alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the program that `CHATROOM_TEST_BINARY` names, or else this build's.
fn binary() -> PathBuf {
    env::var_os("CHATROOM_TEST_BINARY")
        .map_or_else(|| env!("CARGO_BIN_EXE_chatroom").into(), PathBuf::from)
}

#[test]
fn store_is_linearizable_under_faults() {
    let _guard = run_alone();
    for runtime in ["std", "smol"] {
        // A busy machine needs several runs for this many.
        let mut answered = 0;
        while answered <= 100 {
            answered += repeat_if_stalled(|| soak_store(runtime));
        }
    }
}

/// Returns the number of operations that were answered.
fn soak_store(runtime: &str) -> u64 {
    let report = store::run(&store::Settings {
        binary: binary(),
        servers: 3,
        runtime: runtime.into(),
        clients: 5,
        pause: Duration::from_millis(2),
        python: "python3".into(),
        time: Duration::from_secs(5),
        seed: 3,
    })
    .unwrap();
    assert!(report.violations.is_empty(), "{runtime}: {report}");
    assert!(
        report.judged > 0 && report.answered > 0,
        "{runtime}: {report}"
    );
    assert!(report.kills > 0 && report.cuts > 0, "{runtime}: {report}");
    assert!(
        report.rolling > 0 && report.watched > 0,
        "{runtime}: {report}"
    );
    report.answered
}

#[test]
fn agents_do_what_their_code_says_under_faults_and_changes() {
    let _guard = run_alone();
    repeat_if_stalled(|| {
        for runtime in ["std", "smol"] {
            let report = store::run_agents(&store::Settings {
                binary: binary(),
                servers: 4,
                runtime: runtime.into(),
                clients: 4,
                pause: Duration::from_millis(5),
                python: PathBuf::new(),
                time: Duration::from_secs(4),
                seed: 3,
            })
            .unwrap();
            assert!(report.violations.is_empty(), "{runtime}: {report}");
            assert!(
                report.answered > 20 && report.changes > 0,
                "{runtime}: {report}"
            );
            assert!(report.kills > 0 && report.cuts > 0, "{runtime}: {report}");
        }
    });
}
