//! `dev.json`: what a development cluster on this machine consists of, shared by the foreground command and those
//! typed in other terminals. Changed only under the lock, replaced as a whole and durably.

use crate::resume::{self, DirectoryId};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use weft_command::process::ProcessName;
use weft_command::{Failure, Outcome, While};
use weft_local::files::Readers;

/// Subdirectory with the administrator's identity.
pub const ADMIN_DIRECTORY: &str = "admin";
/// The volume of every development cluster.
const VOLUME: &str = "vms";
/// Version of the file's layout; another one is refused by name.
const STATE_VERSION: u32 = 1;
pub const CONTROL_PORT: u16 = 7400;
pub const DATA_PORT: u16 = 7401;
pub const JOIN_PORT: u16 = 7402;
const FOREGROUND_LOCK: &str = "foreground.lock";
/// Node N has 127.1.0.N, so there are no more than this.
pub const MAX_NODES: u8 = 64;
/// Client K has 127.1.1.K.
pub const MAX_CLIENTS: u8 = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    pub version: u32,
    pub volume: String,
    /// The directory in which this was written. Earlier versions did not say.
    #[serde(default)]
    pub place: Option<DirectoryId>,
    /// Of each process.
    #[serde(default = "default_memory_mib")]
    pub memory_mib: u32,
    /// As the last `weft dev` was told.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_local_reads: bool,
    pub nodes: Vec<Node>,
    pub mounts: Vec<Mount>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Node {
    pub number: u8,
    pub directory: PathBuf,
    pub disk: PathBuf,
    pub log: PathBuf,
    pub control_address: SocketAddr,
    pub data_address: SocketAddr,
    pub join_address: SocketAddr,
    /// The parent process of the node; `None` when it was stopped or killed on purpose.
    pub process: Option<ProcessName>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mount {
    pub client: u8,
    pub address: Ipv4Addr,
    pub mount_point: PathBuf,
    pub log: PathBuf,
    pub process: Option<ProcessName>,
}

impl State {
    /// Of a cluster of which nothing runs.
    #[must_use]
    pub fn new(layout: &Layout, nodes: u8, memory_mib: u32) -> Self {
        Self {
            version: STATE_VERSION,
            volume: VOLUME.to_owned(),
            place: None,
            memory_mib,
            no_local_reads: false,
            nodes: (1..=nodes).map(|number| layout.node(number)).collect(),
            mounts: Vec::new(),
        }
    }
}

impl Node {
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.is_some_and(ProcessName::is_alive)
    }
}

impl Mount {
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.is_some_and(ProcessName::is_alive)
    }
}

/// Paths within a development directory.
#[derive(Clone, Debug)]
pub struct Layout {
    pub root: PathBuf,
}

impl Layout {
    /// # Errors
    /// When the current directory, to which `root` may be relative, is gone.
    pub fn new(root: &Path) -> Outcome<Self> {
        Ok(Self { root: std::path::absolute(root).doing(format!("resolve {}", root.display()))? })
    }

    #[must_use]
    pub fn state_file(&self) -> PathBuf {
        self.root.join("dev.json")
    }

    #[must_use]
    pub fn admin(&self) -> PathBuf {
        self.root.join(ADMIN_DIRECTORY)
    }

    #[must_use]
    pub fn client(&self, number: u8) -> PathBuf {
        self.root.join(format!("client-{number}"))
    }

    #[must_use]
    pub fn node(&self, number: u8) -> Node {
        let directory = self.root.join(format!("node-{number}"));
        Node {
            number,
            disk: directory.join("disks/0"),
            log: directory.join("log"),
            control_address: SocketAddrV4::new(node_address(number), CONTROL_PORT).into(),
            data_address: SocketAddrV4::new(node_address(number), DATA_PORT).into(),
            join_address: SocketAddrV4::new(node_address(number), JOIN_PORT).into(),
            process: None,
            directory,
        }
    }

    #[must_use]
    pub fn mount(&self, client: u8, mount_point: PathBuf) -> Mount {
        Mount {
            client,
            address: client_address(client),
            mount_point,
            log: self.client(client).join("log"),
            process: None,
        }
    }

    /// Held by the foreground `weft dev` for as long as it runs; names its process.
    ///
    /// # Errors
    /// When another one holds it.
    pub fn lock_foreground(&self) -> Outcome<File> {
        let mut file = open_lock(&self.root.join(FOREGROUND_LOCK))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(Failure::input(format!(
                    "a development cluster already runs in {}: see `weft dev status`, or end it with `weft dev stop`",
                    self.root.display()
                )));
            }
            Err(error) => return Err(error).doing(format!("lock {}", self.root.display())),
        }
        let pid = i32::try_from(std::process::id()).doing("read a process id")?;
        let name = ProcessName::of(pid).ok_or("/proc is not mounted").doing("find this process")?;
        let text = serde_json::to_vec(&name).doing("write JSON")?;
        file.set_len(0).and_then(|()| file.write_all(&text)).doing(format!("write to {}", self.root.display()))?;
        Ok(file)
    }

    /// The process of the foreground `weft dev`, if it runs.
    #[must_use]
    pub fn foreground(&self) -> Option<ProcessName> {
        let lock = self.root.join(FOREGROUND_LOCK);
        let named: ProcessName = serde_json::from_slice(&fs::read(&lock).ok()?).ok()?;
        // In a copied directory the file names a process that has the lock of the old place.
        Some(named).filter(|process| process.is_alive() && process.has_open(&lock))
    }

    /// Whether `dev.json` tells anything.
    ///
    /// # Errors
    /// When it is there and cannot be read.
    pub fn has_state(&self) -> Outcome<bool> {
        self.read().map(|text| text.is_some())
    }

    fn read(&self) -> Outcome<Option<Vec<u8>>> {
        let path = self.state_file();
        match fs::read(&path) {
            Ok(text) => Ok(Some(text).filter(|text| !weft_local::files::is_blank(text))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).doing(format!("read {}", path.display())),
        }
    }

    /// What the cluster consists of, where its directory stands now.
    ///
    /// # Errors
    /// When there is no development cluster, or its file does not read.
    pub fn load(&self) -> Outcome<State> {
        let path = self.state_file();
        let Some(text) = self.read()? else {
            return resume::remake(self).ok_or_else(|| {
                Failure::input(format!(
                    "there is no development cluster in {}: start one with `weft dev`, or name its directory with --dir",
                    self.root.display()
                ))
            });
        };
        let mut state: State = serde_json::from_slice(&text).doing(format!("read {}", path.display()))?;
        if state.version != STATE_VERSION {
            return Err(Failure::input(format!(
                "{} has version {}, this program knows version {STATE_VERSION}: use the program that made it",
                path.display(),
                state.version
            )));
        }
        resume::settle(self, &mut state);
        Ok(state)
    }

    /// Changes the state under the lock.
    ///
    /// # Errors
    /// When it cannot be read or replaced, or `change` fails; then nothing is written.
    pub fn change<T>(&self, change: impl FnOnce(&mut State) -> Outcome<T>) -> Outcome<T> {
        let lock = open_lock(&self.root.join("state.lock"))?;
        flock(&lock, FlockOperation::LockExclusive).doing(format!("lock {}", self.root.display()))?;
        let mut state = self.load()?;
        let result = change(&mut state)?;
        self.store(state)?;
        Ok(result)
    }

    /// First state of a new cluster.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn create(&self, nodes: u8, memory_mib: u32) -> Outcome {
        self.store(State::new(self, nodes, memory_mib))
    }

    fn store(&self, mut state: State) -> Outcome {
        state.place = DirectoryId::of(&self.root);
        let path = self.state_file();
        let text = serde_json::to_string_pretty(&state).doing("write JSON")?;
        weft_local::files::replace(&path, text.as_bytes(), Readers::Everybody)
            .doing(format!("replace {}", path.display()))
    }
}

/// Of a cluster that was made before it could be chosen.
#[must_use]
pub const fn default_memory_mib() -> u32 {
    weft_client::DEFAULT_MEMORY_MIB
}

#[must_use]
pub const fn node_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 1, 0, number)
}

#[must_use]
pub const fn client_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 1, 1, number)
}

fn open_lock(path: &Path) -> Outcome<File> {
    OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .read(true)
        .open(path)
        .doing(format!("open {}", path.display()))
}
