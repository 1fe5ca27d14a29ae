//! A node's directory and its configuration: what every entry point is given.

use crate::config::{ConfigError, NodeConfig};
use crate::identity::NodeIdentity;
use crate::layout::NodeLayout;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub struct Place {
    pub layout: NodeLayout,
    pub config: NodeConfig,
    /// Where the configuration is, or would be.
    pub config_file: PathBuf,
}

impl Place {
    /// Reads the configuration: the given file, which has to exist, or `node.toml` in the directory if there is one.
    ///
    /// # Errors
    /// When it cannot be read, has an unknown key, a value is out of bounds, or a power cut took what was in it.
    pub fn open(directory: &Path, config_file: Option<&Path>) -> Result<Self, ConfigError> {
        let layout = NodeLayout::new(directory);
        let config = match config_file {
            Some(path) if !path.exists() => {
                let source = std::io::ErrorKind::NotFound.into();
                return Err(ConfigError::Unreadable { path: path.to_owned(), source });
            }
            Some(path) => NodeConfig::load(path)?,
            None => {
                check_not_lost(&layout)?;
                NodeConfig::load(&layout.config_file())?
            }
        };
        let config_file = config_file.map_or_else(|| layout.config_file(), Path::to_path_buf);
        Ok(Self { layout, config, config_file })
    }

    /// The directories of the disks. A witness has none.
    pub fn disks(&self) -> impl Iterator<Item = PathBuf> {
        self.config.disks.iter().filter(|_| !self.config.witness).map(|disk| self.layout.disk(disk))
    }
}

/// An empty file means the defaults, with which a member that stood elsewhere would come up as a stranger.
fn check_not_lost(layout: &NodeLayout) -> Result<(), ConfigError> {
    let path = layout.config_file();
    let is_blank = std::fs::read(&path).is_ok_and(|contents| weft_local::files::is_blank(&contents));
    let Ok(identity) = NodeIdentity::load(layout) else { return Ok(()) };
    if !is_blank || identity.control_addresses.contains(&NodeConfig::default().control_address()) {
        return Ok(());
    }
    let addresses: Vec<String> = identity.control_addresses.iter().map(|address| address.ip().to_string()).collect();
    let (directory, addresses) = (layout.directory().to_owned(), addresses.join(", "));
    Err(ConfigError::Lost { path, directory, addresses })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::{ClusterId, Incarnation, NodeId};

    #[test]
    fn a_member_whose_configuration_was_lost_is_refused_unless_it_had_the_defaults() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node.toml");
        std::fs::write(&file, "").unwrap();
        assert_eq!(Place::open(directory.path(), None).unwrap().config, NodeConfig::default());
        let member = |address: &str| {
            let layout = NodeLayout::new(directory.path());
            std::fs::create_dir_all(layout.identity()).unwrap();
            let control_addresses = vec![address.parse().unwrap()];
            let (cluster, node, incarnation) = (ClusterId(1), NodeId(1), Incarnation(1));
            NodeIdentity { cluster, node, incarnation, control_addresses }.save(&layout).unwrap();
            Place::open(directory.path(), None)
        };
        assert!(member("127.0.0.1:7400").is_ok());
        let why = member("10.0.0.7:7400").unwrap_err().to_string();
        assert!(why.contains("node.toml is empty") && why.contains("--listen") && why.contains("10.0.0.7"), "{why}");
        std::fs::write(&file, "listen = \"10.0.0.7\"").unwrap();
        assert!(member("10.0.0.7:7400").is_ok());
    }
}
