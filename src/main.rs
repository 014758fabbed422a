//! The `chatroom` program.

fn main() -> std::process::ExitCode {
    chatroom::main()
}
