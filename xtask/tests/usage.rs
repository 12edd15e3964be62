//! The exit codes of xtask. This test also makes cargo compile the program itself, so that CI sees its warnings.

use std::process::{Command, Output};

fn xtask(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_xtask")).args(arguments).output();
    output.unwrap()
}

#[test]
fn help_is_an_answer_and_an_unknown_command_is_wrong_usage() {
    let (help, unknown) = (xtask(&["--help"]), xtask(&["tset"]));
    assert_eq!((help.status.code(), unknown.status.code()), (Some(0), Some(2)));
    assert!(help.stdout.starts_with(b"usage: cargo xtask"));
    assert_eq!(unknown.stderr, help.stdout);
}
