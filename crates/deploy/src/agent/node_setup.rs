//! Makes this server a node, and clears away an attempt that a power loss has interrupted.
//!
//! Guarantees: only what an interrupted deployment made is deleted: it records the directories while they are empty, and a directory that
//! holds anything but a fresh disk's files stays.

use super::run::{run, run_with_input};
use super::{Answer, failed};
use crate::facts::{IDENTITY_DIRECTORY, INSTALLED_PROGRAM, LocalNode, Member, NODE_DIRECTORY};
use crate::mutants::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use weft_admin::identity::{FILES, has_identity};
use weft_local::files::Readers;
use weft_node::config::NodeConfig;
use weft_node::identity::{IdentityError, NodeIdentity};
use weft_node::layout::NodeLayout;

/// In the node's directory, while the node is being made.
const ATTEMPT_FILE: &str = "deploying.json";
/// What formatting puts into a disk's directory (ON-DISK.md).
const FORMATTED: [&str; 9] =
    ["superblock", "state", "lock", "ballast", "journal", "data", "hashes", "index.a", "index.b"];

#[derive(Serialize, Deserialize)]
struct Attempt {
    disks: Vec<PathBuf>,
    writes_identity: bool,
}

fn layout() -> NodeLayout {
    NodeLayout::new(Path::new(NODE_DIRECTORY))
}

fn attempt_file() -> PathBuf {
    Path::new(NODE_DIRECTORY).join(ATTEMPT_FILE)
}

pub(super) fn state() -> LocalNode {
    let layout = layout();
    match (NodeIdentity::load(&layout), NodeConfig::load(&layout.config_file())) {
        (Err(IdentityError::Unfinished { .. }), _) if attempt_file().exists() => LocalNode::Interrupted,
        (Err(IdentityError::Absent(_)), Ok(_)) => LocalNode::None,
        (Ok(node), Ok(config)) => {
            let disks = config.disks.iter().map(|disk| layout.disk(disk));
            let unconverted_disks = disks.filter(|disk| weft_node::data::needs_migration(disk)).collect();
            let cluster = node.cluster.to_string();
            LocalNode::Member(Box::new(Member { cluster, id: node.node, config, unconverted_disks }))
        }
        (_, Err(error)) => LocalNode::Unusable(error.to_string()),
        (Err(error), _) => LocalNode::Unusable(error.to_string()),
    }
}

pub(super) fn make(wanted: NodeConfig, token: Option<&str>) -> Answer<String> {
    let layout = layout();
    let config = merged(wanted, NodeConfig::load(&layout.config_file()).map_err(|error| error.to_string())?);
    let disks: Vec<PathBuf> = config.disks.iter().map(|disk| layout.disk(disk)).collect();
    if let Some(used) = disks.iter().find(|disk| !weft_node::setup::is_empty(disk).unwrap_or(false)) {
        return Err(format!("{} is not empty any more", used.display()));
    }
    weft_admin::node_directory::configure(layout.directory(), &config).map_err(|failure| failure.to_string())?;
    let attempt = Attempt { disks, writes_identity: token.is_none() && !has_identity(Path::new(IDENTITY_DIRECTORY)) };
    let text = serde_json::to_vec(&attempt).map_err(failed("record the attempt"))?;
    weft_local::files::replace(&attempt_file(), &text, Readers::Everybody).map_err(failed("record the attempt"))?;
    let said = match token {
        Some(token) => run_with_input(&[INSTALLED_PROGRAM, "node", "join", "-", "--dir", NODE_DIRECTORY], token),
        None => run(&[INSTALLED_PROGRAM, "cluster", "init", "--dir", NODE_DIRECTORY]),
    };
    if !matches!(state(), LocalNode::Interrupted) {
        weft_local::files::remove(&attempt_file()).map_err(failed("end the attempt"))?;
    }
    said
}

/// Settings that the administrator has put into `node.toml` beforehand stay, unless the command line gives them.
fn merged(wanted: NodeConfig, prepared: NodeConfig) -> NodeConfig {
    let default = NodeConfig::default();
    NodeConfig {
        name: wanted.name,
        listen: wanted.listen,
        disks: wanted.disks,
        witness: wanted.witness,
        replication_listen: wanted.replication_listen.or(prepared.replication_listen),
        failure_domain: if wanted.failure_domain.is_empty() {
            prepared.failure_domain.clone()
        } else {
            wanted.failure_domain
        },
        journal_mib: if wanted.journal_mib == default.journal_mib { prepared.journal_mib } else { wanted.journal_mib },
        data_threads: wanted.data_threads.max(prepared.data_threads),
        memory_mib: if prepared.memory_mib == default.memory_mib { wanted.memory_mib } else { prepared.memory_mib },
        ..prepared
    }
}

pub(super) fn discard() -> Answer<String> {
    if !matches!(state(), LocalNode::Interrupted) {
        return Err(format!("{NODE_DIRECTORY} has changed since the plan was made"));
    }
    let text = fs::read(attempt_file()).map_err(failed("read the record of the attempt"))?;
    let attempt: Attempt = serde_json::from_slice(&text).map_err(failed("read the record of the attempt"))?;
    for disk in &attempt.disks {
        clear_disk(disk).map_err(failed(format!("clear {}", disk.display())))?;
    }
    let identity =
        FILES.iter().filter(|_| attempt.writes_identity).map(|file| Path::new(IDENTITY_DIRECTORY).join(file));
    // The node's identity directory has the mark of the unfinished setup, so it goes last.
    for path in identity.chain([layout().raft(), layout().identity(), attempt_file()]) {
        remove(&path).map_err(failed(format!("remove {}", path.display())))?;
    }
    Ok(String::new())
}

fn clear_disk(disk: &Path) -> io::Result<()> {
    if weft_node::setup::is_empty(disk)? {
        return Ok(());
    }
    let mut names = fs::read_dir(disk)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != "lost+found");
    let has_data_files = !weft_node::setup::is_empty(&disk.join("data"))?;
    let is_foreign = |name: &&std::ffi::OsString| {
        let name = name.to_string_lossy();
        !FORMATTED.contains(&name.trim_end_matches(".new")) || name == "data" && has_data_files
    };
    match names.iter().find(is_foreign) {
        Some(name) if !planted(Mutant::DiscardForeignFiles) => {
            Err(io::Error::other(format!("it holds {name:?}, which the interrupted run did not write: move that away")))
        }
        _ => names.iter().try_for_each(|name| remove(&disk.join(name))),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    #[test]
    fn only_a_freshly_formatted_disk_is_cleared() {
        let is_cleared = |extra: Option<&str>| {
            let (directory, config) =
                (tempfile::tempdir().unwrap(), NodeConfig { journal_mib: 64, ..Default::default() });
            let store = weft_node::setup::store_config(&config);
            weft_node::data::format_disk(directory.path(), weft_types::ClusterId(1), weft_types::NodeId(1), &store)
                .unwrap();
            extra.inspect(|path| fs::create_dir_all(directory.path().join(path)).unwrap());
            let result = clear_disk(directory.path());
            assert_eq!(result.is_err(), directory.path().join("superblock").exists());
            weft_node::setup::is_empty(directory.path()).unwrap()
        };
        assert!(is_cleared(None));
        assert!(!is_cleared(Some("photos")) && !is_cleared(Some("chunks/1.0")) && !is_cleared(Some("data/1.0")));
        plant(Some(Mutant::DiscardForeignFiles));
        assert!(is_cleared(Some("photos")));
    }

    #[test]
    fn prepared_settings_stay() {
        let prepared = NodeConfig { journal_mib: 128, no_polling: true, name: "old".into(), ..NodeConfig::default() };
        let config = merged(NodeConfig { name: "new".into(), ..NodeConfig::default() }, prepared);
        assert_eq!((config.journal_mib, config.no_polling, config.name.as_str()), (128, true, "new"));
    }
}
