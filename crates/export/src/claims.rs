//! Reads what the services of a volume have claimed (design 11.8).

use weft_client::Client;
use weft_proto::claims::{self, CLAIMS_ATTRIBUTE, MAX_LISTED_SERVICES, Role};
use weft_proto::snapshots::GATEWAYS_DIRECTORY;
use weft_types::{ErrorKind, InodeNumber};

/// The inodes along a path, from the root on.
///
/// # Errors
/// What the cluster refuses.
pub async fn inodes_along(client: &Client, path: &str) -> Result<Vec<InodeNumber>, ErrorKind> {
    let (mut inodes, mut at) = (vec![InodeNumber::ROOT], InodeNumber::ROOT);
    for name in path.split('/').filter(|name| !["", "."].contains(name)) {
        at = client.lookup(at, name.as_bytes()).await?.attributes.inode;
        inodes.push(at);
    }
    Ok(inodes)
}

/// The NFS service whose clients may write to this path.
///
/// # Errors
/// What the cluster refuses.
pub async fn exporter_of(client: &Client, path: &str) -> Result<Option<String>, ErrorKind> {
    let directory = match client.lookup(InodeNumber::ROOT, GATEWAYS_DIRECTORY.as_bytes()).await {
        Err(ErrorKind::NotFound) => return Ok(None),
        found => found?.attributes.inode,
    };
    let along = inodes_along(client, path).await?;
    for service in client.read_directory(directory, 0, MAX_LISTED_SERVICES as u32).await?.entries {
        let stored = match client.get_xattr(service.record.attributes.inode, CLAIMS_ATTRIBUTE).await {
            Err(ErrorKind::NoAttribute | ErrorKind::NotFound | ErrorKind::Stale) => continue,
            stored => stored?,
        };
        if claims::decode(&stored).any(|claim| claim.role == Role::Export && along.contains(&claim.inode)) {
            return Ok(Some(service.name.escape_ascii().to_string()));
        }
    }
    Ok(None)
}
