//! The limit of open files belongs to the whole process, so this test starts the program.
#![cfg(target_os = "linux")]

#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::process::{Command, Stdio};

#[tokio::test]
async fn the_limit_of_open_files_is_raised_to_the_hard_limit() {
    // The program waits for its configuration until its input is closed.
    let script = r#"ulimit -Sn 100 && ulimit -Hn 200 && exec "$0" /dev/stdin"#;
    let mut host = Command::new("sh")
        .args(["-c", script, env!("CARGO_BIN_EXE_small-host")])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();

    wait::until("the soft limit is 200", async || {
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", host.id())).unwrap();
        let words = Vec::from_iter(limits.split_whitespace()).join(" ");
        words.contains("Max open files 200 200 ")
    })
    .await;

    host.kill().unwrap();
    host.wait().unwrap();
}
