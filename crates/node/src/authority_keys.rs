//! The private keys of the certificate authority outside the metadata: plain in `identity/`, and sealed with the node's key on each data disk.
//!
//! Guarantees: a data disk alone yields no key; a recovery finds the keys with the node's `identity/`, also with a copy of it from before
//! they were saved there. Everything here blocks. Must not know: when the keys change.

use crate::identity::credentials_file;
use crate::layout::NodeLayout;
use crate::place::Place;
use std::path::Path;
use std::{fs, io};
use weft_local::files::Readers;
use weft_meta::authority::Signer;
use weft_meta::recovery::Step;
use weft_transport::Credentials;
use weft_transport::ca::Authority;
use weft_types::ClusterId;
use weft_types::codec::{decode, encode};

const PLAIN_FILE: &str = "authority-keys";
pub(crate) const SEALED_FILE: &str = "authority-keys.sealed";

/// Saves the keys in `identity/`, and returns what the data disks get.
pub(crate) fn save(layout: &NodeLayout, signers: &[Signer]) -> io::Result<Vec<u8>> {
    let (path, plain) = (layout.identity().join(PLAIN_FILE), encode(&signers).map_err(io::Error::other)?);
    if fs::read(&path).ok().as_ref() != Some(&plain) {
        weft_local::files::replace(&path, &plain, Readers::OwnerOnly)?;
    }
    let credentials = Credentials::load(&credentials_file(layout)).map_err(io::Error::other)?;
    credentials.seal(&plain).ok_or_else(|| io::Error::other("the keys could not be sealed"))
}

/// All keys that this node has saved and can read. `backup` may lie on a disk that the configuration no longer names.
pub(crate) fn find(place: &Place, backup: Option<&Path>) -> Vec<Signer> {
    let credentials = Credentials::load(&credentials_file(&place.layout)).ok();
    let disks = place.disks().chain(backup.and_then(Path::parent).map(Path::to_owned));
    let unsealed = disks.filter_map(|disk| credentials.as_ref()?.unseal(&fs::read(disk.join(SEALED_FILE)).ok()?));
    let files = fs::read(place.layout.identity().join(PLAIN_FILE)).into_iter().chain(unsealed);
    files.flat_map(|bytes| decode::<Vec<Signer>>(&bytes).unwrap_or_default()).collect()
}

/// The step that gives `wanted` their keys. `None` if the key of the one that signs is not among `known`.
pub(crate) fn restored(wanted: &[Signer], known: &[Signer]) -> Option<Step> {
    let with_key =
        |one: &Signer| known.iter().find(|it| it.certificate == one.certificate && !it.key.is_empty()).cloned();
    Some(Step::RestoreAuthority { signer: with_key(wanted.first()?)?, announced: wanted.get(1).and_then(with_key) })
}

pub(crate) fn new_authority(cluster: ClusterId) -> Result<Step, String> {
    let authority =
        Authority::create(cluster).map_err(|error| format!("no certificate authority could be made: {error}"))?;
    let signer = Signer { certificate: authority.certificate().to_vec(), key: authority.key().to_vec() };
    Ok(Step::RestoreAuthority { signer, announced: None })
}
