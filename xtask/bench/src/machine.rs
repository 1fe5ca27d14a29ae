//! The machine that figures were measured on, in one line: they mean nothing without it.

use super::fio::load_average;
use std::path::Path;
use std::process::Command;
use xtask::command::capture;

pub fn describe(directory: &Path) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let is_virtual = field("/proc/cpuinfo", "flags").contains("hypervisor");
    let memory_kib: f64 = field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0.0);
    format!(
        "{cores} {}cores ({}), {:.0} GiB, {}, {}, {}, load {} at the start",
        if is_virtual { "virtual " } else { "" },
        field("/proc/cpuinfo", "model name"),
        memory_kib / f64::from(1 << 20),
        first_line(Command::new("uname").arg("-sr")),
        first_line(Command::new("findmnt").args(["--noheadings", "--output=FSTYPE", "--target"]).arg(directory)),
        first_line(Command::new("fio").arg("--version")),
        load_average(),
    )
}

fn field(path: &str, name: &str) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let found = text.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| key.trim() == name);
    found.map_or("unknown", |(_, value)| value.trim()).to_owned()
}

pub fn first_line(command: &mut Command) -> String {
    let said = capture(command).map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&said).lines().next().unwrap_or("unknown").to_owned()
}
