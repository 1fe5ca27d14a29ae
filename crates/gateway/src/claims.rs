//! Keeps a service's claims in step with its definition. The metadata state machine then protects what is claimed (design 11.8).

use crate::service::{Protocol, Service};
use crate::store::ServiceFile;
use std::collections::BTreeSet;
use weft_client::Client;
use weft_export::claims::inodes_along;
use weft_proto::claims::{self, CLAIMS_ATTRIBUTE, Claim, Role};
use weft_proto::namespace::XattrMode;
use weft_types::ErrorKind;

/// A path that does not exist has none. NBD has none either: it finds and locks an image for each connection.
async fn of(client: &Client, service: &Service) -> Result<BTreeSet<Claim>, ErrorKind> {
    let mut ends: Vec<(&str, Role)> = service.units().iter().map(|unit| (unit.path.as_str(), Role::Lun)).collect();
    if let Protocol::Nfs { path, .. } = &service.protocol {
        ends.push((path, service.writable_export().map_or(Role::Directory, |_| Role::Export)));
    }
    let mut claims = BTreeSet::new();
    for (path, role) in ends {
        let mut along = match inodes_along(client, path).await {
            Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => continue,
            along => along?,
        };
        claims.extend(along.pop().map(|inode| Claim { role, inode }));
        claims.extend(along.into_iter().skip(1).map(|inode| Claim { role: Role::Directory, inode }));
    }
    Ok(claims)
}

/// Claims what any of these definitions needs, and nothing else.
pub async fn store(client: &Client, file: &ServiceFile, definitions: &[&Service]) -> Result<(), ErrorKind> {
    let mut all = BTreeSet::new();
    for service in definitions {
        all.extend(of(client, service).await?);
    }
    let wanted = claims::encode(all);
    match client.get_xattr(file.inode, CLAIMS_ATTRIBUTE).await {
        Ok(stored) if stored == wanted => Ok(()),
        Err(ErrorKind::NoAttribute) if wanted.is_empty() => Ok(()),
        _ => client.set_xattr(file.inode, CLAIMS_ATTRIBUTE, &wanted, XattrMode::CreateOrReplace).await,
    }
}
