//! How commands and their children start and end.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use dispatch_api::message::HeaderField;
use futures_util::future::join_all;
use rustix::process::Signal;
use sink_testkit::sqs::Visibility;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::support::{Place, envelope, finish, signal};
use crate::wait::until;

/// Has its traps set when `begun` exists, and never ends by itself.
const BEGIN_AND_HANG: &str = "touch begun; while :; do sleep 1; done";

async fn place_with(script: &str, more: &str) -> Place {
    let place = Place::new().await;
    place.send(&envelope("a hook")).await;
    place.configure(script, more);
    place
}

/// Sends SIGTERM, and returns once the worker has seen it: two signals could merge.
async fn begin_shutdown(worker: &mut Child) {
    signal(worker, Signal::TERM);
    let mut lines = BufReader::new(worker.stderr.as_mut().unwrap()).lines();
    while !lines
        .next_line()
        .await
        .unwrap()
        .unwrap()
        .contains("shutting down")
    {}
}

#[tokio::test]
async fn a_timeout_lets_the_command_clean_up_before_its_retry() {
    // The cleanup takes longer than the backoff, and ends with the status of a success.
    let script = format!(
        "if [ -e begun ]; then [ -e cleaned ] || exit 100; exit 0; fi; \
         trap 'sleep 3; touch cleaned; exit 0' TERM; {BEGIN_AND_HANG}"
    );
    let more = "handler.timeout_ms = 3000\nhandler.kill_after_ms = 60000";
    let place = place_with(&script, more).await;
    let lines = place.run(&["--json", "--until-empty"]).await.json_lines();
    let mut outcomes: Vec<_> = lines.iter().map(|line| &line["outcome"]).collect();
    // On a busy machine, further attempts may time out.
    outcomes.dedup();
    assert_eq!(outcomes, ["retry_after", "ack"]);
}

#[tokio::test]
async fn processes_that_ignore_sigterm_or_outlive_a_failure_do_not_run_beside_the_retry() {
    join_all(["wait", "exit 1", "kill -9 $$$$"].map(async |first| {
        let script = format!(
            "if [ -s child ]; then kill -0 $(cat child) && exit 100; exit 0; fi; \
             trap '' TERM; sleep 600 & echo $! > child; {first}"
        );
        let more = "handler.timeout_ms = 3000\nhandler.kill_after_ms = 200";
        let place = place_with(&script, more).await;
        let lines = place.run(&["--json", "--until-empty"]).await.json_lines();
        assert_eq!(lines.last().unwrap()["outcome"], "ack", "{first}");
    }))
    .await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_job_in_a_group_of_its_own_does_not_run_beside_the_retry() {
    let script = "if [ -s child ]; then kill -0 $(cat child) && exit 100; exit 0; fi; \
                  timeout 600 sleep 600 & echo $! > child; wait";
    let place = place_with(script, "handler.timeout_ms = 3000").await;
    let lines = place.run(&["--json", "--until-empty"]).await.json_lines();
    assert_eq!(lines.last().unwrap()["outcome"], "ack");
}

#[tokio::test]
async fn a_shutdown_lets_a_long_command_finish() {
    // Longer than the wait of a receive plus ten seconds.
    let place = place_with("touch begun; sleep 13", "handler.timeout_ms = '10m'").await;
    let worker = place.start(&[]);
    place.until_exists("begun").await;
    signal(&worker, Signal::TERM);
    let ran = finish(worker).await;
    assert_eq!((ran.status, place.stored().len()), (0, 0), "{}", ran.stderr);
}

#[tokio::test]
async fn a_second_signal_terminates_the_command_and_then_releases_its_message() {
    let trap = "trap 'touch terminated; until [ -e go ]; do sleep 0.1; done; exit 0' TERM";
    let script = format!("{trap}; {BEGIN_AND_HANG}");
    // The drain that the first signal starts would outlast the test.
    let more = "handler.timeout_ms = '1h'\nhandler.kill_after_ms = 60000\nsource.concurrency = 1";
    let place = place_with(&script, more).await;
    let mut worker = place.start(&[]);
    place.until_exists("begun").await;
    begin_shutdown(&mut worker).await;
    signal(&worker, Signal::TERM);
    place.until_exists("terminated").await;
    assert_eq!(place.in_flight(), 1);
    std::fs::write(place.path("go"), "").unwrap();
    finish(worker)
        .await
        .says(&["0 acked", "1 released at the deadline"]);
    assert_eq!(place.stored()[0].visibility, Visibility::Visible);
}

#[tokio::test]
async fn the_command_of_a_killed_worker_gets_sigterm_and_its_whole_body() {
    for bytes in [10, 600_000] {
        let place = Place::new().await;
        place.send(&envelope("x".repeat(bytes))).await;
        let script = format!("exec 2>&-; trap 'wc -c > read; exit' TERM; {BEGIN_AND_HANG}");
        place.configure(&script, "handler.kill_after_ms = 60000");
        let mut worker = place.start(&[]);
        place.until_exists("begun").await;
        worker.kill().await.unwrap();
        until("no process is left", async || place.processes().is_empty()).await;
        assert_eq!(place.read("read").trim(), bytes.to_string());
    }
}

#[tokio::test]
async fn the_command_of_a_killed_worker_gets_sigkill_if_it_ignores_sigterm() {
    let script = format!("exec 2>&-; trap '' TERM; {BEGIN_AND_HANG}");
    let place = place_with(&script, "handler.kill_after_ms = 1000").await;
    let mut worker = place.start(&[]);
    place.until_exists("begun").await;

    worker.kill().await.unwrap();
    until("no process is left", async || place.processes().is_empty()).await;
}

#[tokio::test]
async fn a_background_job_may_write_and_finish_but_does_not_outlive_the_worker() {
    let script = "(sleep 1; head -c 1000000 /dev/zero && touch written) & \
                  (trap 'touch terminated; exit' TERM; touch begun; sleep 600 & wait) & exit 0";
    let place = place_with(script, "handler.kill_after_ms = 60000").await;
    let mut worker = place.start(&[]);
    place.until_exists("written").await;
    place.until_exists("begun").await;
    begin_shutdown(&mut worker).await;
    signal(&worker, Signal::TERM);
    assert_eq!(finish(worker).await.status, 0);
    assert!(place.path("terminated").exists());
    assert!(place.processes().is_empty());
}

#[tokio::test]
async fn orphans_are_adopted_and_reaped() {
    // The second leaves the command's group, and a real-time signal kills the third.
    let script = "for prefix in '' setsid; do \
                    $prefix sh -c 'until [ -e go ]; do sleep 0.1; done' & echo $! >> orphans; \
                  done; \
                  sh -c 'until [ -e go ]; do sleep 0.1; done; kill -40 $$$$' & echo $! >> orphans";
    let place = place_with(script, "").await;
    let worker = place.start(&[]);
    until("the hook is handled", async || place.stored().is_empty()).await;
    let orphans = place.read("orphans");
    let status = |pid| std::fs::read_to_string(format!("/proc/{pid}/status"));
    let parent = format!("PPid:\t{}\n", worker.id().unwrap());
    assert_eq!(orphans.lines().count(), 3);
    assert!(
        orphans
            .lines()
            .all(|pid| status(pid).unwrap().contains(&parent))
    );
    std::fs::write(place.path("go"), "").unwrap();
    until("no zombie is left", async || {
        orphans.lines().all(|pid| status(pid).is_err())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs unshare"]
async fn the_first_process_of_a_container_leaves_no_zombie() {
    let unshare = || {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--pid", "--fork", "--kill-child"]);
        unshare
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        unshare
    };
    let trial = unshare().arg("true").output().await;
    assert!(
        trial.is_ok_and(|trial| trial.status.success()),
        "`unshare` cannot create a PID namespace: install util-linux, and allow user namespaces"
    );
    // A signal reaches a zombie too.
    let script = "if [ -e orphan ]; then kill -0 $(cat orphan) || echo $PPID > reaper; \
                  else sleep 600 & echo $! > orphan; exit 1; fi";
    let place = place_with(script, "").await;
    let command = place.command(&["--until-empty"]);
    let command = command.as_std();
    let variables = command.get_envs();
    let mut worker = unshare();
    worker
        .arg(command.get_program())
        .args(command.get_args())
        .env_clear()
        .envs(variables.filter_map(|(name, value)| Some((name, value?))))
        .current_dir(place.path(""));
    finish(worker.spawn().unwrap()).await;
    assert_eq!(place.read("reaper"), "1\n");
}

#[tokio::test]
async fn the_output_of_a_command_is_logged_unless_it_succeeds() {
    let cases = [
        ("exit 3", true),
        ("exit 100", true),
        ("sleep 600", true),
        ("", false),
    ];
    join_all(cases.map(async |(end, is_logged)| {
        let script =
            format!("[ -e printed ] && exit 0; printf 'no such\\ncustomer'; touch printed; {end}");
        let more = match end {
            "sleep 600" => "handler.timeout_ms = 3000",
            _ => "",
        };
        let place = place_with(&script, more).await;
        let ran = place.run(&["--until-empty"]).await;
        let logged = ran.stderr.contains(r#"output="no such\ncustomer""#);
        assert_eq!(logged, is_logged, "{end}: {}", ran.stderr);
    }))
    .await;
}

#[tokio::test]
async fn headers_that_do_not_fit_the_environment_are_omitted() {
    let place = Place::new().await;
    let long = HeaderField::new("x-long", "x".repeat(140_000));
    let hook = envelope("a hook").with_headers([long, HeaderField::new("x-short", "s")]);
    place.send(&hook).await;
    place.configure("env | grep ^DISPATCH_HEADER > variables", "");
    place
        .run(&["--until-empty"])
        .await
        .says(&["omitted=1", "1 acked"]);
    assert_eq!(place.read("variables"), "DISPATCH_HEADER_X_SHORT=s\n");
}

#[tokio::test]
async fn a_script_that_cannot_run_fails_the_check_and_the_start() {
    let place = Place::new().await;
    place.send(&envelope("a hook")).await;
    std::fs::write(place.path("handle"), "#!/bin/sh\r\nexit 0\r\n").unwrap();
    std::fs::set_permissions(place.path("handle"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let handler = "handler = { kind = 'command', command = ['./handle'] }";
    place.write(&(place.source("source", "hooks") + handler));
    for mode in ["--check", "--until-empty"] {
        let ran = place.run(&[mode]).await;
        assert_eq!(ran.status, 1);
        ran.says(&["worker.toml: handler.command: the program has CRLF line ends"]);
    }
    assert_eq!(place.stored()[0].visibility, Visibility::Visible);
}

#[tokio::test]
async fn a_low_soft_limit_of_open_files_costs_no_attempts() {
    const COMMANDS: usize = 32;
    let place = Place::new().await;
    for _ in 0..COMMANDS {
        place.send(&envelope("a hook")).await;
    }
    // All run at once, and the worker has a pipe open for each.
    let script =
        format!("echo >> begun; until [ $(wc -l < begun) -ge {COMMANDS} ]; do sleep 1; done");
    place.configure(&script, &format!("source.concurrency = {COMMANDS}"));

    let limited = format!("ulimit -Sn {COMMANDS} && exec \"$0\" --until-empty");
    let mut shell = place.isolated("sh");
    shell.args(["-c", &limited, env!("CARGO_BIN_EXE_worker")]);

    let ran = finish(shell.spawn().unwrap()).await;
    ran.says(&["32 received: 32 acked"]);
}
