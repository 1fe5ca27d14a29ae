//! Gateways for a test's cluster: beside the test, or on hosts with a network namespace of their own that hang on one bridge.

use crate::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use crate::program::{end, has_ended, run, weft_binary};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command};

/// The network of the bridge, in which the test has `.1`.
pub const NETWORK: &str = "10.9.0";
pub const BRIDGE: &str = "br0";

/// Runs a line of `sh` that has to succeed.
pub fn shell(line: &str) -> String {
    run(Command::new("sh").args(["-ec", line]))
}

/// The test's guard knows only its own namespace, so whatever runs in another one ends with the test's thread.
fn mortal() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]);
    command
}

/// Hosts reach the nodes over it, although those have loopback addresses.
pub fn make_bridge() {
    shell(&format!(
        "ip link add {BRIDGE} address 02:00:00:00:00:01 type bridge; ip address add {NETWORK}.1/24 dev {BRIDGE}; ip link set {BRIDGE} up
         echo 1 > /proc/sys/net/ipv4/conf/{BRIDGE}/route_localnet"
    ));
}

/// A network namespace.
pub struct Namespace(Child);

impl Namespace {
    /// # Panics
    /// Without root.
    #[must_use]
    pub fn create() -> Self {
        let holder = mortal().args(["unshare", "--net", "sleep", "infinity"]).spawn().unwrap();
        let name = format!("/proc/{}/comm", holder.id());
        wait_until("the namespace", HEAL_PATIENCE, || fs::read_to_string(&name).is_ok_and(|name| name == "sleep\n"));
        Self(holder)
    }

    #[must_use]
    pub fn on_the_bridge(number: u8) -> Self {
        let host = Self::create();
        shell(&format!(
            "ip link add cable{number} type veth peer name eth0 netns {}; ip link set cable{number} master {BRIDGE} up",
            host.0.id()
        ));
        host.shell(&format!(
            "ip address add {NETWORK}.{number}/24 dev eth0; ip link set eth0 up; echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet
             ip route add 127.1.0.0/16 via {NETWORK}.1"
        ));
        host
    }

    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = mortal();
        command.args(["nsenter", "--net", "--target", &self.0.id().to_string()]).arg(program);
        command
    }

    pub fn shell(&self, line: &str) -> String {
        run(self.command("sh").args(["-ec", line]))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// `weft gateway run vms`.
pub struct Gateway {
    pub name: String,
    process: Child,
    log: PathBuf,
}

impl Gateway {
    /// Its secrets lie in `secrets`, and its sockets in `sockets`, among the cluster's files.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start(cluster: &Cluster, name: &str, host: Option<&Namespace>) -> Self {
        let mut command = host.map_or_else(|| Command::new(weft_binary()), |host| host.command(weft_binary()));
        command.args(["gateway", "run", "vms", "--name", name, "--cluster"]).arg(cluster.data());
        command
            .arg("--secrets")
            .arg(cluster.files().join("secrets"))
            .arg("--sockets")
            .arg(cluster.files().join("sockets"));
        let log = cluster.files().join(format!("{name}.log"));
        let process = command.stderr(crate::program::append_to(&log).unwrap()).spawn().unwrap();
        Self { name: name.to_owned(), process, log }
    }

    /// # Panics
    /// When it has ended.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// # Panics
    /// When it does not end in order.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert!(has_ended(&mut self.process, HEAL_PATIENCE) && self.process.wait().unwrap().success());
    }

    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.name, self.log());
        }
        end(&mut self.process);
    }
}

/// Waits until every service is served and has so many standbys. Returns them.
pub fn wait_for_services(cluster: &Cluster, standbys: usize) -> Vec<Value> {
    let mut services = Vec::new();
    wait_until("the services to be served", HEAL_PATIENCE, || {
        services = cluster.try_json(&["gateway", "list"]).and_then(|list| list.as_array().cloned()).unwrap_or_default();
        let is_ready = |service: &Value| {
            service["owner"].is_string() && service["standbys"].as_array().is_some_and(|all| all.len() == standbys)
        };
        !services.is_empty() && services.iter().all(is_ready)
    });
    services
}

pub const CHAP_USER: &str = "host";
pub const CHAP_SECRET: &str = "the-host-secret";

/// # Panics
/// When the mount refuses it.
pub fn make_image(cluster: &Cluster, name: &str, size_bytes: u64) {
    File::create(cluster.mount().join(name)).unwrap().set_len(size_bytes).unwrap();
}

/// # Panics
/// When the file cannot be written.
pub fn write_chap_secrets(cluster: &Cluster, service: &str) {
    let path = cluster.files().join("secrets").join(service).join("chap.toml");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let text = format!(
        "user = '{CHAP_USER}'\nsecret = '{CHAP_SECRET}'\ntarget_user = 'san'\ntarget_secret = 'the-target-secret'\n"
    );
    fs::write(&path, text).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o600))).unwrap();
}
