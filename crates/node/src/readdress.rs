//! Tells a stopped node its new address, and where to look for the others.
//!
//! The node then asks all of them to register it, which is how voters without a leader find one another. Guarantees: the metadata are not touched,
//! and the node keeps the former addresses until it has the new map. Must not know: how people write addresses.

use crate::identity::{IdentityError, NodeIdentity};
use crate::place::Place;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use toml_edit::DocumentMut;
use weft_local::files::Readers;
use weft_raft::{OpenError, check_store};
use weft_store::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum ReaddressError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the node in {} runs: stop it first; nothing was changed", .0.display())]
    Runs(PathBuf),
    #[error("{}: {source}", path.display())]
    Configuration { path: PathBuf, source: io::Error },
}

/// The name under which the node joined, unless somebody has changed it since.
#[must_use]
pub fn name_of(place: &Place) -> String {
    crate::setup::name_of(place)
}

/// `listen` is `None` when this node stays where it is. `moved` are the new control addresses of all nodes that move.
///
/// # Errors
/// When the directory holds no node, the node runs, or a file cannot be written. The command can be repeated.
pub fn readdress(place: &Place, listen: Option<IpAddr>, moved: &[SocketAddr]) -> Result<(), ReaddressError> {
    let mut identity = NodeIdentity::load(&place.layout)?;
    // Its ports tell nothing: the machine may no longer have the former address.
    if let Err(OpenError::Store(StoreError::Locked { .. })) =
        check_store(&place.layout.raft(), identity.cluster, identity.node)
    {
        return Err(ReaddressError::Runs(place.layout.directory().to_owned()));
    }
    identity.control_addresses.retain(|address| !moved.contains(address));
    identity.control_addresses.splice(0..0, moved.iter().copied());
    identity.save(&place.layout)?;
    let Some(listen) = listen else { return Ok(()) };
    set_listen(place, listen)
        .map_err(|source| ReaddressError::Configuration { path: place.config_file.clone(), source })
}

/// Comments and other settings stay.
fn set_listen(place: &Place, listen: IpAddr) -> io::Result<()> {
    let text = match weft_local::text::read(&place.config_file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let mut configuration: DocumentMut = text.parse().map_err(io::Error::other)?;
    let mut value = toml_edit::Value::from(listen.to_string());
    if let Some(former) = configuration.get("listen").and_then(toml_edit::Item::as_value) {
        *value.decor_mut() = former.decor().clone();
    }
    configuration["listen"] = toml_edit::Item::Value(value);
    weft_local::files::replace(&place.config_file, configuration.to_string().as_bytes(), Readers::Everybody)
}
