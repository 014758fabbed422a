//! The program that the README runs.

use std::process::Command;

#[test]
fn a_seed_passes() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_chatroom-chat-sim"));
    program.args(["run", "--seed", "7", "--skip-check", "wire-format"]);
    let output = program.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"seed 7: no violation"));
}

#[test]
fn a_script_passes() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_chatroom-chat-sim"));
    let output = program
        .args(["script", "../../tests/message.input"])
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"1 passed, 0 failed\n", "{output:?}");
}
