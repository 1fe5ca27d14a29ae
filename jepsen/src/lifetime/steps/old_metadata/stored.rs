//! What the last checkpoint of a node has stored, as `weft debug chunk` shows it.

use crate::lifetime::report::{Check, Doing, Outcome};
use crate::lifetime::rig::{Cluster, Node};
use rustix::fs::{SeekFrom, seek};
use serde::Deserialize;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

#[derive(Deserialize)]
pub struct Stored {
    pg: Group,
    pub chunk: Chunk,
    location: Location,
    entry: Option<Entry>,
}

#[derive(Deserialize)]
struct Group {
    volume: u64,
    index: u16,
}

#[derive(Deserialize)]
pub struct Chunk {
    pub object: u64,
    pub index: u64,
}

#[derive(Deserialize)]
struct Location {
    blocks: Place,
}

#[derive(Deserialize)]
struct Place {
    path: String,
    offset_bytes: u64,
}

#[derive(Deserialize)]
struct Entry {
    present_blocks: u32,
    bad_blocks: Vec<u16>,
}

/// All chunks of the node's disk, in the order of their objects.
pub fn on(cluster: &Cluster, node: &Node) -> Outcome<Vec<Stored>> {
    let mut all: Vec<Stored> = cluster.wait_for(Check::Command, "`debug chunk`", || {
        let mut command = {
            let machine = node.machine();
            machine.weft(&["debug", "chunk", &machine.data_path(), "--json"])?
        };
        // It ends with 1 when it has found a bad block.
        let answer = cluster.run(&mut command)?;
        Ok(serde_json::from_str(&answer.stdout).map_err(|error| format!("{error}: {}", answer.stderr)))
    })?;
    all.sort_by_key(|stored| stored.chunk.object);
    Ok(all)
}

impl Stored {
    pub fn group(&self) -> String {
        format!("{}.{}", self.pg.volume, self.pg.index)
    }

    pub fn blocks(&self) -> u32 {
        self.entry.as_ref().map_or(0, |entry| entry.present_blocks)
    }

    pub fn is_whole(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.bad_blocks.is_empty())
    }

    fn data_file(&self, node: &Node) -> Outcome<File> {
        let path = Path::new(&node.machine().data_path()).join(&self.location.blocks.path);
        OpenOptions::new().read(true).write(true).open(&path).doing(format_args!("open {}", path.display()))
    }

    pub fn damage_first_block(&self, node: &Node) -> Outcome {
        let file = self.data_file(node)?;
        let written = file.write_all_at(b"a bad sector", self.location.blocks.offset_bytes);
        written.and_then(|()| file.sync_data()).doing("damage a block")
    }

    pub fn begins_with_hole(&self, node: &Node) -> Outcome<bool> {
        let start = self.location.blocks.offset_bytes;
        Ok(seek(self.data_file(node)?, SeekFrom::Hole(start)).doing("look for a hole")? == start)
    }
}
