//! The program that the README runs.

use std::process::Command;

#[test]
fn a_seed_passes() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_chatroom-raft"));
    let output = program
        .args(["sim", "run", "--seed", "7"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"seed 7: no violation"));
}
