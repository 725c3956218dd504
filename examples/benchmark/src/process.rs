//! Child processes, and the resource use that Linux reports for a process.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};

use crate::Failure;

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A child that is killed when dropped.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Sends SIGINT and waits for the process to exit.
    pub(crate) fn interrupt(&mut self) -> Result<(), Failure> {
        kill_process(Pid::from_child(&self.0), Signal::INT)?;
        let start = Instant::now();
        while start.elapsed() < STOP_TIMEOUT {
            if self.0.try_wait()?.is_some() {
                return Ok(());
            }
            sleep(Duration::from_millis(10));
        }
        Err(format!(
            "process {} did not stop within {STOP_TIMEOUT:?}",
            self.0.id()
        )
        .into())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command and returns its trimmed output.
pub(crate) fn output(command: &mut Command) -> Result<String, Failure> {
    let program = command.get_program().display().to_string();
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} failed: {}", message.trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Returns a command that runs `client` under `wrapper`, such as a profiler, if there is one.
pub(crate) fn wrap(client: Command, wrapper: &[String]) -> Command {
    let Some((program, arguments)) = wrapper.split_first() else {
        return client;
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .arg(client.get_program())
        .args(client.get_args());
    command
}

/// User and system time of a process, including the children that it has waited for.
pub(crate) fn cpu(pid: u32) -> Result<Duration, Failure> {
    let stat = read(pid, "stat")?;
    let fields = stat.rsplit_once(") ").ok_or("a process has a name")?.1;
    let ticks = fields.split(' ').skip(11).take(4).map(str::parse::<u64>);
    let ticks: u64 = ticks.sum::<Result<_, _>>()?;
    Ok(Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32)
}

/// Like [`cpu`], and also including the children that are still running.
pub(crate) fn cpu_with_children(pid: u32) -> Result<Duration, Failure> {
    let children: Duration = fs::read_dir("/proc")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|&other| parent(other).is_ok_and(|parent| parent == pid))
        // A child that has just exited is counted in its parent.
        .filter_map(|child| cpu(child).ok())
        .sum();
    Ok(children + cpu(pid)?)
}

pub(crate) fn parent(pid: u32) -> Result<u32, Failure> {
    Ok(field(pid, "status", "PPid:")?.try_into()?)
}

pub(crate) fn name(pid: u32) -> Result<String, Failure> {
    Ok(read(pid, "comm")?.trim().to_owned())
}

pub(crate) fn peak_rss_mib(pid: u32) -> Result<f64, Failure> {
    Ok(field(pid, "status", "VmHWM:")? as f64 / 1_024.0)
}

pub(crate) fn threads(pid: u32) -> Result<u64, Failure> {
    field(pid, "status", "Threads:")
}

pub(crate) fn open_files(pid: u32) -> Result<usize, Failure> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Sets this process's soft limit of open files. `None` raises it to the hard limit.
pub(crate) fn limit_open_files(files: Option<u64>) -> Result<(), Failure> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = files.or(limit.maximum);
    setrlimit(Resource::Nofile, limit)
        .map_err(|error| format!("cannot set the limit of open files: {error}").into())
}

/// Bytes sent to storage by a process, including the children that it has waited for.
pub(crate) fn written(pid: u32) -> Result<u64, Failure> {
    field(pid, "io", "write_bytes:")
}

fn field(pid: u32, file: &str, label: &str) -> Result<u64, Failure> {
    read(pid, file)?
        .lines()
        .find_map(|line| {
            line.strip_prefix(label)?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        })
        .ok_or_else(|| format!("/proc/{pid}/{file} lacks `{label}`").into())
}

fn read(pid: u32, file: &str) -> Result<String, Failure> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).map_err(|error| format!("cannot read {path}: {error}").into())
}
