//! The configuration of a node: one structure, read from `DIR/node.toml`.
//!
//! Guarantees: an unknown key or a value out of bounds is refused with one sentence that names file and key, before
//! anything is opened or changed. A missing file means the defaults.

use crate::memory::{DEFAULT_MEMORY_MIB, LEAST_MEMORY_MIB, MOST_MEMORY_MIB};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use weft_transport::quic::{DEFAULT_MTU, MAX_MTU};
use weft_types::ShardIndex;
use weft_types::limits::{MAX_LABEL_BYTES, MAX_SHARDS};

pub const LEAST_JOURNAL_MIB: u32 = 64;
/// Every release writes these two into a new `node.toml`, so they are no choice of the administrator's, and mean "automatic".
const AUTOMATIC_SCRUB_MIB: u32 = 8;
const AUTOMATIC_BESIDE_GUESTS_MIB: u32 = 10;
/// Leaves the other cores to a data thread's helpers, to the kernel, and to guests.
const CORES_PER_DATA_THREAD: usize = 4;

/// How many a machine has cores for.
pub(crate) fn data_threads_for(cores: usize) -> usize {
    (cores / CORES_PER_DATA_THREAD).clamp(1, MAX_SHARDS.into())
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeConfig {
    /// Name shown in tables. Empty: the host name. Fixed when the node joins.
    pub name: String,
    /// Every socket is bound to this IP address, outgoing ones too. Other nodes must reach it.
    pub listen: IpAddr,
    /// IP address on a second network that carries the replication between nodes that both have one, at the same data ports. They fall
    /// back to `listen` when it fails. Raft and heartbeats fall back to this address, at the control port, when `listen` fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_listen: Option<IpAddr>,
    /// UDP and TCP port for metadata, Raft and administration.
    pub control_port: u16,
    /// UDP and TCP port for chunk data and replication.
    pub data_port: u16,
    /// UDP port at which a process without a certificate may join with a token.
    pub join_port: u16,
    /// Directories, one per disk; relative ones lie under the node's directory.
    pub disks: Vec<PathBuf>,
    /// Vote in the metadata group and keep no data, whatever `disks` says: a cluster with two data nodes then
    /// survives the loss of either.
    pub witness: bool,
    /// Failure domain of the node, outermost first, for example `["rack-2"]`. The node itself is always the
    /// innermost domain. Used when the node joins; `weft node set` changes it afterwards.
    pub failure_domain: Vec<String>,
    /// Journal size of each new disk; existing disks keep theirs. It bounds the writes that are not yet in data files.
    pub journal_mib: u32,
    /// Memory budget of the node, for requests, caches and indexes.
    pub memory_mib: u32,
    /// Memory beyond `memory_mib` for the checksums of cold chunks. With 2400 for each TiB of which this node is the primary, a random
    /// read costs one device read.
    #[serde(skip_serializing_if = "is_zero")]
    pub checksum_cache_mib: u32,
    /// Threads that serve the disks; each disk belongs to one. The second listens at `data_port` + 9, the third at the next port, and so
    /// on. They share `memory_mib`.
    #[serde(skip_serializing_if = "is_one")]
    pub data_threads: u8,
    /// Rate limit of resync from this node, per second.
    pub resync_mib_per_second: u32,
    /// Rate of the background scrub, per disk and second. 0 turns it off. The default stands for the rate that finishes a round in 14 days.
    pub scrub_mib_per_second: u32,
    /// Rate limit of resync and scrub together while this node is under client load. The default stands for a rate that follows the
    /// latency of the guests, and is never lower.
    pub beside_guests_mib_per_second: u32,
    /// Largest UDP packet to try towards other machines. Path discovery settles for less where the network carries less.
    #[serde(skip_serializing_if = "is_default_packet")]
    pub max_packet_bytes: u16,
    /// Do not use TCP, neither for mounts nor for other nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub quic_only: bool,
    /// Let the data threads sleep between requests. This saves processor time under load, and adds latency.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_polling: bool,
    /// Filter for the log, as in `info` or `weft_node=debug,info`. openraft is silent by default: it calls every peer that
    /// is away an error, and what matters of it (leadership, membership, its end) is logged by the node.
    pub log: String,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            listen: IpAddr::V4(Ipv4Addr::LOCALHOST),
            replication_listen: None,
            control_port: 7400,
            data_port: 7401,
            join_port: 7402,
            disks: vec![PathBuf::from("disks/0")],
            witness: false,
            failure_domain: Vec::new(),
            journal_mib: 512,
            memory_mib: DEFAULT_MEMORY_MIB,
            checksum_cache_mib: 0,
            data_threads: 1,
            resync_mib_per_second: 200,
            scrub_mib_per_second: AUTOMATIC_SCRUB_MIB,
            beside_guests_mib_per_second: AUTOMATIC_BESIDE_GUESTS_MIB,
            max_packet_bytes: DEFAULT_MTU,
            quic_only: false,
            no_polling: false,
            log: "info,openraft=off".to_owned(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {source}; check that the file exists and may be read")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{path} is not a valid configuration: {why}; correct the file, nothing was changed")]
    Invalid { path: PathBuf, why: String },
    #[error(
        "{} is empty, as a power cut may leave it: start the node once with what it was made with, `weft node run --dir {} \
         --listen ADDRESS --name NAME` and --disk and --domain if it had any (ADDRESS is this machine's among {addresses})",
        path.display(), directory.display()
    )]
    Lost { path: PathBuf, directory: PathBuf, addresses: String },
}

impl NodeConfig {
    /// Reads the file; a missing one means the defaults.
    ///
    /// # Errors
    /// When the file cannot be read, has an unknown key, or a value is out of bounds.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = match weft_local::text::read(path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) if e.kind() == std::io::ErrorKind::InvalidData => {
                return Err(ConfigError::Invalid { path: path.to_owned(), why: e.to_string() });
            }
            Err(source) => return Err(ConfigError::Unreadable { path: path.to_owned(), source }),
        };
        Self::parse(&text).map_err(|why| ConfigError::Invalid { path: path.to_owned(), why })
    }

    /// # Errors
    /// One sentence that names the key.
    pub fn parse(text: &str) -> Result<Self, String> {
        let config: Self = toml::from_str(text).map_err(|e| in_one_line(text, &e))?;
        config.check()?;
        Ok(config)
    }

    /// # Errors
    /// One sentence that names the key whose value is out of bounds.
    pub fn check(&self) -> Result<(), String> {
        let ports = [("control_port", self.control_port), ("data_port", self.data_port), ("join_port", self.join_port)];
        for (at, (key, port)) in ports.iter().enumerate() {
            if *port == 0 {
                return Err(format!("{key} must not be 0"));
            }
            if let Some((other, _)) = ports[..at].iter().find(|(_, p)| p == port) {
                return Err(format!("{key} and {other} are both {port}"));
            }
        }
        if self.listen.is_unspecified() || self.listen.is_multicast() {
            return Err(format!(
                "listen = {} is not an address that other nodes can reach: write one that `ip -brief address` lists",
                self.listen
            ));
        }
        if let Some(ip) =
            self.replication_listen.filter(|ip| ip.is_unspecified() || ip.is_multicast() || *ip == self.listen)
        {
            return Err(format!(
                "replication_listen = {ip} is not an address on a second network: write one that `ip -brief address` lists, other than listen"
            ));
        }
        if self.disks.is_empty() && !self.witness {
            return Err("disks is empty; name at least one directory".to_owned());
        }
        for (at, disk) in self.disks.iter().enumerate() {
            if self.disks[..at].contains(disk) {
                return Err(format!("disks names {} twice", disk.display()));
            }
        }
        within("journal_mib", self.journal_mib, LEAST_JOURNAL_MIB, 65_536)?;
        within("memory_mib", self.memory_mib, LEAST_MEMORY_MIB, MOST_MEMORY_MIB)?;
        within("checksum_cache_mib", self.checksum_cache_mib, 0, 1 << 20)?;
        self.check_data_threads()?;
        within("resync_mib_per_second", self.resync_mib_per_second, 1, 100_000)?;
        within("scrub_mib_per_second", self.scrub_mib_per_second, 0, 10_000)?;
        within("beside_guests_mib_per_second", self.beside_guests_mib_per_second, 1, 100_000)?;
        within("max_packet_bytes", u32::from(self.max_packet_bytes), 1200, MAX_MTU.into())?;
        for label in self.failure_domain.iter().chain([&self.name]) {
            if label.len() > MAX_LABEL_BYTES || label.chars().any(|c| c.is_control() || c == '/') {
                return Err(format!("{label:?} is no valid name: at most {MAX_LABEL_BYTES} bytes, without '/'"));
            }
        }
        Ok(())
    }

    fn check_data_threads(&self) -> Result<(), String> {
        let threads = self.data_threads;
        within("data_threads", threads.into(), 1, MAX_SHARDS.into())?;
        for index in 1..threads {
            match ShardIndex(index).port(self.data_port) {
                None => {
                    return Err(format!("data_port = {} leaves no ports for {threads} data threads", self.data_port));
                }
                Some(port) if [self.control_port, self.join_port].contains(&port) => {
                    return Err(format!(
                        "data_threads = {threads} needs port {port}: choose another control_port or join_port"
                    ));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// For a new node on a machine with so many cores: a data thread for each disk as far as they go, each with the default memory.
    #[must_use]
    pub fn fitted_to(self, cores: usize) -> Self {
        let threads = self.disks.len().clamp(1, data_threads_for(cores)) as u8;
        Self { data_threads: threads, memory_mib: self.memory_mib * u32::from(threads), ..self }
    }

    /// `None` when the scrub paces itself.
    #[must_use]
    pub fn scrub_bytes_per_second(&self) -> Option<u64> {
        (self.scrub_mib_per_second != AUTOMATIC_SCRUB_MIB).then(|| u64::from(self.scrub_mib_per_second) << 20)
    }

    /// `None` when it follows the guests' latency.
    #[must_use]
    pub fn beside_guests_bytes_per_second(&self) -> Option<u64> {
        let mib = self.beside_guests_mib_per_second;
        (mib != AUTOMATIC_BESIDE_GUESTS_MIB).then(|| u64::from(mib) << 20)
    }

    #[must_use]
    pub const fn control_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.control_port)
    }

    #[must_use]
    pub const fn data_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.data_port)
    }

    #[must_use]
    pub const fn join_address(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.join_port)
    }
}

/// The parser's message, with the line that names the key.
fn in_one_line(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().trim().replace(char::is_control, " ");
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return message };
    let index = before.matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default().trim().replace(char::is_control, " ");
    format!("line {}, `{line}`: {message}", index + 1)
}

/// The default is not written down: the release before refuses so large a value, and may be put back.
const fn is_default_packet(bytes: &u16) -> bool {
    *bytes == DEFAULT_MTU
}

const fn is_zero(value: &u32) -> bool {
    *value == 0
}

const fn is_one(value: &u8) -> bool {
    *value == 1
}

fn within(key: &str, value: u32, least: u32, most: u32) -> Result<(), String> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    Err(format!("{key} = {value} is out of bounds; it may be {least} to {most}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_key_is_refused_by_name_and_line() {
        let why = NodeConfig::parse("listen = \"127.1.0.1\"\njurnal_mib = 64\n").unwrap_err();
        assert!(why.contains("line 2") && why.contains("jurnal_mib"), "{why}");
    }

    #[test]
    fn a_line_that_is_not_valid_is_quoted_with_its_number() {
        for typed in [
            "journal_mib = 1G",
            "journal_mib = \"1 GiB\"",
            "memory_mib: 512",
            "name = “box1”",
            "disks = \"/a\"",
            "[node]",
        ] {
            let why = NodeConfig::parse(&format!("# box\r\n{typed}\r\n")).unwrap_err();
            assert!(why.starts_with(&format!("line 2, `{typed}`: ")) && !why.contains(char::is_control), "{why}");
        }
    }

    #[test]
    fn a_value_out_of_bounds_is_refused_by_key() {
        let why = NodeConfig::parse("journal_mib = 1").unwrap_err();
        assert_eq!(why, "journal_mib = 1 is out of bounds; it may be 64 to 65536");
        let why = NodeConfig::parse("memory_mib = 64").unwrap_err();
        assert_eq!(why, "memory_mib = 64 is out of bounds; it may be 128 to 65536");
        assert!(NodeConfig::parse("control_port = 7401").unwrap_err().contains("both 7401"));
        assert!(NodeConfig::parse("listen = \"0.0.0.0\"").unwrap_err().contains("0.0.0.0"));
        assert!(NodeConfig::parse("disks = [\"a\", \"a\"]").unwrap_err().contains("twice"));
    }

    #[test]
    fn a_new_node_has_a_data_thread_for_four_cores_and_no_more_than_disks() {
        let fitted = |disks: usize, cores| {
            let disks = (0..disks).map(|disk| disk.to_string().into()).collect();
            let config = NodeConfig { disks, ..NodeConfig::default() }.fitted_to(cores);
            (config.data_threads, config.memory_mib)
        };
        assert_eq!(
            [fitted(4, 2), fitted(1, 64), fitted(0, 64), fitted(12, 16)],
            [(1, 256), (1, 256), (1, 256), (4, 1024)]
        );
        // An earlier release refuses the key.
        assert!(!toml::to_string(&NodeConfig::default()).unwrap().contains("data_threads"));
        assert!(NodeConfig::parse("data_threads = 2\njoin_port = 7410").unwrap_err().contains("needs port 7410"));
    }

    #[test]
    fn only_paces_that_differ_from_the_written_defaults_are_fixed() {
        let paces = |text| {
            let config = NodeConfig::parse(text).unwrap();
            (config.scrub_bytes_per_second(), config.beside_guests_bytes_per_second())
        };
        assert_eq!(paces("scrub_mib_per_second = 8\nbeside_guests_mib_per_second = 10"), (None, None));
        assert_eq!(paces("scrub_mib_per_second = 0\nbeside_guests_mib_per_second = 2"), (Some(0), Some(2 << 20)));
    }

    #[test]
    fn what_is_written_reads_back() {
        let config = NodeConfig { journal_mib: 128, memory_mib: 1024, ..NodeConfig::default() };
        assert_eq!(NodeConfig::parse(&toml::to_string(&config).unwrap()), Ok(config));
    }

    #[test]
    fn a_file_saved_on_windows_reads_the_same() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}journal_mib = 64\r\n";
        for saved in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(file.path(), saved).unwrap();
            assert_eq!(NodeConfig::load(file.path()).unwrap().journal_mib, 64);
        }
    }

    #[test]
    fn a_missing_file_means_the_defaults() {
        assert_eq!(NodeConfig::load(Path::new("/nonexistent/node.toml")).unwrap(), NodeConfig::default());
    }
}
