//! How a command creates, changes and deletes a service.
//!
//! Guarantees: one command at a time changes the services of a volume; a LUN's number is recorded, and its image is labelled and claimed,
//! before a gateway can serve it.

use crate::claims;
use crate::luns::{self, History};
use crate::service::{Service, Unit};
use crate::store::{self, ServiceFile};
use std::time::Duration;
use weft_client::{Access, Client, FileHandle, LockOutcome, LockRequest, OpenContents};
use weft_proto::namespace::{Credentials, LockWait, NO_NAME, NewInode, XattrMode};
use weft_proto::snapshots::GATEWAYS_DIRECTORY;
use weft_types::limits::MAX_XATTR_VALUE_BYTES;
use weft_types::{ErrorKind, InodeNumber, LockKind, LockOwner, LockRange};

/// No service has a name that begins with a dot.
const LOCK_FILE: &[u8] = b".lock";
const LOCK_PATIENCE: Duration = Duration::from_secs(30);

/// The services of a volume, locked until the session ends.
pub struct Writing<'a> {
    client: &'a Client,
    directory: InodeNumber,
    _lock: FileHandle,
}

async fn find_or_make(
    client: &Client,
    parent: InodeNumber,
    name: &[u8],
    new: NewInode,
) -> Result<InodeNumber, ErrorKind> {
    let mode = if new == NewInode::Directory { 0o700 } else { 0o600 };
    match client.create(parent, name, new, mode, Credentials::default()).await {
        Err(ErrorKind::Exists) => client.lookup(parent, name).await,
        made => made,
    }
    .map(|record| record.attributes.inode)
}

impl<'a> Writing<'a> {
    /// # Errors
    /// What the cluster refuses; `Busy` when another command does not end.
    pub async fn begin(client: &'a Client) -> Result<Self, ErrorKind> {
        let directory =
            find_or_make(client, InodeNumber::ROOT, GATEWAYS_DIRECTORY.as_bytes(), NewInode::Directory).await?;
        let file = find_or_make(client, directory, LOCK_FILE, NewInode::Regular).await?;
        let lock = client.open(file, Access::Read, OpenContents::Keep).await?;
        let request = LockRequest {
            owner: LockOwner(0),
            range: LockRange::WHOLE_FILE,
            kind: LockKind::Exclusive,
            process_id: std::process::id(),
            wait: LockWait::Yes,
        };
        match lock.lock(request, tokio::time::sleep(LOCK_PATIENCE)).await? {
            LockOutcome::Locked => Ok(Self { client, directory, _lock: lock }),
            _ => Err(ErrorKind::Busy("another `weft gateway` command changes this volume's services".to_owned())),
        }
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn history(&self, name: &str) -> Result<History, ErrorKind> {
        store::history(self.client, self.directory, name).await
    }

    async fn store_history(&self, name: &str, history: &History) -> Result<(), ErrorKind> {
        if *history == self.history(name).await? {
            return Ok(());
        }
        let attribute = format!("{}{name}", History::ATTRIBUTE_PREFIX);
        let value = serde_json::to_vec(history).map_err(|error| ErrorKind::Invalid(error.to_string()))?;
        let set = || self.client.set_xattr(self.directory, attribute.as_bytes(), &value, XattrMode::CreateOrReplace);
        match set().await {
            Err(ErrorKind::NoSpace) => self.forget_deleted().await.and(set().await),
            stored => stored,
        }
    }

    /// The histories of deleted services have filled the directory's attributes.
    async fn forget_deleted(&self) -> Result<(), ErrorKind> {
        for attribute in self.client.list_xattrs(self.directory).await? {
            if let Some(name) = attribute.strip_prefix(History::ATTRIBUTE_PREFIX.as_bytes())
                && self.client.lookup(self.directory, name).await == Err(ErrorKind::NotFound)
            {
                self.client.remove_xattr(self.directory, &attribute).await?;
            }
        }
        Ok(())
    }

    /// A service of an earlier release has neither a history nor labels, so those of `before` are written too.
    async fn record_units(
        &self,
        name: &str,
        mut history: History,
        before: Option<&Service>,
        service: &Service,
    ) -> Result<(), ErrorKind> {
        if serde_json::to_vec(service).is_ok_and(|stored| stored.len() > MAX_XATTR_VALUE_BYTES) {
            return Err(ErrorKind::Invalid(
                "its paths and lists of initiators exceed 64 KiB: split the service".to_owned(),
            ));
        }
        let removed = before.into_iter().flat_map(Service::units).filter(|unit| !service.units().contains(unit));
        for unit in removed.chain(service.units()) {
            history.record(std::slice::from_ref(unit));
            match self.client.resolve(&unit.path).await {
                Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => {}
                image => luns::write_label(self.client, unit, image?.attributes.inode).await?,
            }
        }
        self.store_history(name, &history).await
    }

    /// The file gets its name, its definition and its claims in one step.
    ///
    /// # Errors
    /// `Exists`, and what else the cluster refuses.
    pub async fn create(&self, name: &str, service: &Service, history: History) -> Result<(), ErrorKind> {
        let client = self.client;
        self.record_units(name, history, None, service).await?;
        let (draft, open) =
            client.create_file(self.directory, NO_NAME, 0o600, Credentials::default(), Access::Read).await?;
        let file = ServiceFile::new(client, draft.attributes.inode);
        file.write(service).await?;
        claims::store(client, &file, &[service]).await?;
        client.link(file.inode, self.directory, name.as_bytes()).await?;
        open.close().await?;
        if let Err(error) = self.check_in_place(&[], service).await {
            client.unlink(self.directory, name.as_bytes()).await?;
            return Err(error);
        }
        Ok(())
    }

    /// A new LUN's image can be deleted or replaced until it is claimed.
    async fn check_in_place(&self, before: &[Unit], service: &Service) -> Result<(), ErrorKind> {
        for unit in service.units().iter().filter(|unit| before.iter().all(|known| known.path != unit.path)) {
            if !luns::is_in_place(self.client, unit).await? {
                return Err(ErrorKind::Refused(format!("{:?} was deleted or replaced meanwhile", unit.path)));
            }
        }
        Ok(())
    }

    /// # Errors
    /// What the cluster refuses.
    pub async fn change(
        &self,
        name: &str,
        file: &ServiceFile,
        before: &Service,
        service: &Service,
    ) -> Result<(), ErrorKind> {
        self.record_units(name, self.history(name).await?, Some(before), service).await?;
        claims::store(self.client, file, &[before, service]).await?;
        if let Err(error) = self.check_in_place(before.units(), service).await {
            return claims::store(self.client, file, &[before]).await.and(Err(error));
        }
        file.write(service).await?;
        claims::store(self.client, file, &[service]).await?;
        for gone in before.units().iter().filter(|unit| service.units().iter().all(|kept| kept.id != unit.id)) {
            file.remove(&weft_iscsi::reservations_attribute(gone.id)).await?;
        }
        Ok(())
    }

    /// `service` is `None` when this release cannot read it.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn delete(&self, name: &str, file: &ServiceFile, service: Option<&Service>) -> Result<(), ErrorKind> {
        if let Some(service) = service {
            self.record_units(name, self.history(name).await?, None, service).await?;
        }
        // While a service claims an export, no file that it has locked can be deleted, and its owner has locked this one.
        let attempt = async || {
            claims::store(self.client, file, &[]).await?;
            self.client.unlink(self.directory, name.as_bytes()).await
        };
        let deleted = match attempt().await {
            // The owner restores the claims every few seconds.
            Err(ErrorKind::Busy(_)) => attempt().await,
            deleted => deleted,
        };
        if deleted.is_err() {
            claims::store(self.client, file, service.as_slice()).await?;
        }
        deleted
    }
}
