//! Going on with a directory of `weft dev` that is not as it was left: copied or moved, or without its `dev.json`, which a
//! power cut could take from earlier versions.
//!
//! Guarantees: everything is where the directory stands now; processes and mounts of another place are none of ours, so
//! nothing here stops, signals or unmounts them. Must not know: how anything is started.

use crate::state::{Layout, MAX_NODES, State};
use rustix::fs::stat;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use weft_node::config::NodeConfig;
use weft_node::identity::NodeIdentity;
use weft_node::layout::NodeLayout;

/// A directory, whatever its path is at the moment. A copy has another one, a directory that was renamed has the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DirectoryId {
    device: u64,
    inode: u64,
}

impl DirectoryId {
    /// `None` when there is no such directory.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        stat(path).ok().map(|found| Self { device: found.st_dev, inode: found.st_ino })
    }
}

/// Makes what was read of `dev.json` true of the directory that it lies in.
pub fn settle(layout: &Layout, state: &mut State) {
    let is_ours = was_written_here(layout, state);
    for node in &mut state.nodes {
        let here = layout.node(node.number);
        (node.directory, node.disk, node.log) = (here.directory, here.disk, here.log);
        node.process = node.process.filter(|_| is_ours);
    }
    state.mounts.retain(|_| is_ours);
    for mount in &mut state.mounts {
        mount.log = layout.mount(mount.client, mount.mount_point.clone()).log;
    }
}

fn was_written_here(layout: &Layout, state: &State) -> bool {
    let here = DirectoryId::of(&layout.root);
    match state.place {
        Some(place) => Some(place) == here,
        // Earlier versions tell only paths.
        None => {
            state.nodes.first().and_then(|node| node.directory.parent()).is_some_and(|was| DirectoryId::of(was) == here)
        }
    }
}

/// The state of a cluster whose nodes are all there, and only `dev.json` is not. `None` when no node is.
#[must_use]
pub fn remake(layout: &Layout) -> Option<State> {
    let is_member = |number: &u8| NodeIdentity::load(&NodeLayout::new(&layout.node(*number).directory)).is_ok();
    let nodes = (1..=MAX_NODES).take_while(is_member).count();
    let nodes = u8::try_from(nodes).ok().filter(|count| *count > 0)?;
    let config = |number| fs::read_to_string(NodeLayout::new(&layout.node(number).directory).config_file()).ok();
    let memory_mib = (1..=nodes)
        .filter_map(config)
        .filter(|text| !weft_local::files::is_blank(text.as_bytes()))
        .find_map(|text| NodeConfig::parse(&text).ok())
        .map_or_else(crate::state::default_memory_mib, |config| config.memory_mib);
    Some(State::new(layout, nodes, memory_mib))
}

/// Whether all its nodes have been live once: the first mount comes after them.
#[must_use]
pub fn was_complete(layout: &Layout) -> bool {
    layout.client(1).exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;
    use weft_command::process::ProcessName;
    use weft_types::{ClusterId, Incarnation, NodeId};

    fn this_process() -> Option<ProcessName> {
        ProcessName::of(i32::try_from(std::process::id()).unwrap())
    }

    /// A cluster of three that runs, as far as its state tells.
    fn running(root: &Path) -> Layout {
        fs::create_dir_all(root).unwrap();
        let layout = Layout::new(root).unwrap();
        layout.create(3, 512).unwrap();
        layout
            .change(|state| {
                state.nodes[1].process = this_process();
                state.mounts.push(layout.mount(1, PathBuf::from("/mnt/of/the/old/place")));
                Ok(())
            })
            .unwrap();
        layout
    }

    #[test]
    fn a_copy_leaves_the_processes_of_the_old_place_alone_and_a_renamed_directory_keeps_its_own() {
        let files = tempfile::tempdir().unwrap();
        let old = running(&files.path().join("old"));
        assert!(old.load().unwrap().nodes[1].is_running());
        let copy = Layout::new(&files.path().join("copy")).unwrap();
        fs::create_dir(&copy.root).unwrap();
        fs::copy(old.state_file(), copy.state_file()).unwrap();
        let state = copy.load().unwrap();
        assert!(state.mounts.is_empty() && state.nodes.iter().all(|node| node.process.is_none()));
        assert_eq!(state.nodes[1].directory, copy.root.join("node-2"));
        assert_eq!(state.nodes[1].disk, copy.root.join("node-2/disks/0"));
        // Renamed while it runs.
        let moved = Layout::new(&files.path().join("moved")).unwrap();
        fs::rename(&old.root, &moved.root).unwrap();
        let state = moved.load().unwrap();
        assert!(state.nodes[1].is_running() && state.nodes[1].log.starts_with(&moved.root));
        assert_eq!(state.mounts.len(), 1);
    }

    #[test]
    fn what_earlier_versions_wrote_goes_on_where_it_was_and_where_it_was_copied_to() {
        let files = tempfile::tempdir().unwrap();
        let old = running(&files.path().join("old"));
        let text = fs::read_to_string(old.state_file()).unwrap();
        let mut written: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert!(written.as_object_mut().unwrap().remove("place").is_some());
        fs::write(old.state_file(), written.to_string()).unwrap();
        assert!(old.load().unwrap().nodes[1].is_running());
        let copy = Layout::new(&files.path().join("copy")).unwrap();
        fs::create_dir(&copy.root).unwrap();
        fs::write(copy.state_file(), written.to_string()).unwrap();
        assert!(!copy.load().unwrap().nodes[1].is_running());
    }

    #[test]
    fn a_state_that_a_power_cut_emptied_is_made_anew_from_the_nodes() {
        let files = tempfile::tempdir().unwrap();
        let layout = running(&files.path().join("data"));
        fs::write(layout.state_file(), "").unwrap();
        let why = layout.load().unwrap_err().to_string();
        assert!(why.contains("no development cluster"), "{why}");
        for number in 1..=3 {
            let node = NodeLayout::new(&layout.node(number).directory);
            fs::create_dir_all(node.identity()).unwrap();
            let control_addresses = vec![layout.node(number).control_address];
            let (cluster, node_id, incarnation) = (ClusterId(1), NodeId(number.into()), Incarnation(1));
            NodeIdentity { cluster, node: node_id, incarnation, control_addresses }.save(&node).unwrap();
        }
        fs::write(NodeLayout::new(&layout.node(1).directory).config_file(), "").unwrap();
        fs::write(NodeLayout::new(&layout.node(2).directory).config_file(), "memory_mib = 512").unwrap();
        let state = layout.load().unwrap();
        assert_eq!((state.nodes.len(), state.memory_mib, state.volume.as_str()), (3, 512, "vms"));
        fs::remove_file(layout.state_file()).unwrap();
        assert_eq!(layout.load().unwrap().nodes.len(), 3);
    }
}
