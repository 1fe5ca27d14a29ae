//! A network namespace for a second storage system on this machine, so that neither meets the other's addresses.

use std::path::Path;
use std::process::Command;
use xtask::command::{attempt, capture};

pub struct Network {
    name: &'static str,
}

impl Network {
    /// An empty one with loopback. What an interrupted run left is taken away first.
    pub fn new(name: &'static str) -> Result<Self, String> {
        attempt(Command::new("ip").args(["netns", "del", name]));
        capture(Command::new("ip").args(["netns", "add", name]))?;
        let network = Self { name };
        capture(network.command("ip").args(["link", "set", "lo", "up"]))?;
        Ok(network)
    }

    /// Runs there, and sees the same files and mounts as everybody.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program.as_ref());
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        attempt(Command::new("ip").args(["netns", "del", self.name]));
    }
}
