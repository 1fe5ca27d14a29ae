//! A mounted volume, as programs use it: opens a session with it, ends it, and does everything that needs no open file.
//!
//! Guarantees: a mutation happens once, whatever happens to the metadata leader meanwhile; sizes that only this session
//! knows are part of every answer it gives. Must not know: the map, and how a request finds the leader.

use crate::FileHandle;
use crate::core::NameCache;
use crate::core::retry::timed_out;
use crate::error::ConnectError;
use crate::files::{self, FileTable, cached_query, record_in, record_of, unexpected};
use crate::identity::Identity;
use crate::options::{self, ConnectOptions, OpenContents};
use crate::renewal::Renewal;
use crate::session::Session;
use crate::shell::network::Network;
use crate::shell::quic::QuicNetwork;
use crate::shell::session::{Kernel, MountSession};
use crate::shell::upkeep;
use crate::space::SpaceAndQuota;
use crate::statistics::Statistics;
use futures_util::stream::{self, StreamExt};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest, FileUse};
use weft_proto::namespace::{
    AttributeChange, Credentials, DirectoryEntry, FileRecord, Mutation, NamespaceReply, NewInode, Query, RenameMode,
    XattrMode,
};
use weft_proto::waits::{FileWaits, WaitReason};
use weft_types::access::Access;
use weft_types::limits::MAX_DIRECTORY_PAGE_ENTRIES;
use weft_types::map::VolumeRecord;
use weft_types::{Attributes, BootTime, ClusterId, ErrorKind, InodeNumber, SessionId};

/// Nobody waits for his mount because another one has crashed.
const FORMER_PATIENCE: Duration = Duration::from_secs(2);
/// It is told again soon.
const USE_PATIENCE: Duration = Duration::from_secs(1);
/// How long an ordered end waits for what is still under way.
const CLOSE_PATIENCE: Duration = Duration::from_secs(30);

/// A plain `ls` begins like `ls -l`, and gains nothing by these.
const SURVEYED_ENTRIES: u32 = 256;

/// One page of a directory.
#[derive(Clone, Debug)]
pub struct DirectoryPage {
    pub parent: InodeNumber,
    pub entries: Vec<DirectoryEntry>,
    /// No entries follow.
    pub complete: bool,
}

/// A mounted volume. Clones share the session.
#[derive(Clone)]
pub struct Client {
    pub(crate) session: Rc<MountSession>,
    pub(crate) files: Rc<FileTable<MountSession>>,
    /// What statfs was told last, and when.
    pub(crate) space: Rc<Cell<Option<(BootTime, SpaceAndQuota)>>>,
}

impl Client {
    /// Opens a session. Must run in a `LocalSet` of a single-thread runtime (see [`crate::block_on`]).
    ///
    /// # Errors
    /// When this machine is no client of the cluster, no leader answers, or the volume does not exist.
    pub async fn connect(options: &ConnectOptions, volume: &str, mount_point: &str) -> Result<Self, ConnectError> {
        let identity = Identity::load(&options.identity)?;
        let network = QuicNetwork::bind(&identity, options)?;
        let addresses = identity.control_addresses.clone();
        let kept = Rc::clone(&network) as Rc<dyn Network>;
        let session = MountSession::open(kept, addresses, options, volume, mount_point).await?;
        Ok(Self::of(session, Some(Renewal::new(options.identity.clone(), identity, network))))
    }

    /// For a short session with an identity that its owner renews, such as a node's.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_as(
        identity: &Identity,
        options: &ConnectOptions,
        volume: &str,
        mount_point: &str,
    ) -> Result<Self, ConnectError> {
        let network = QuicNetwork::bind(identity, options)?;
        Self::connect_over(network, identity.control_addresses.clone(), options, volume, mount_point).await
    }

    /// Starts what is done for its files, and for this machine's key.
    pub(crate) fn of(session: Rc<MountSession>, renewal: Option<Renewal>) -> Self {
        if let Some(renewal) = renewal {
            weft_transport::spawn_local(upkeep::follow_authorities(Rc::downgrade(&session), renewal));
        }
        let files = Rc::new(FileTable::new(Rc::clone(&session)));
        files::upkeep::start(&files);
        Self { session, files, space: Rc::default() }
    }

    /// The same over any network; what tests use.
    ///
    /// # Errors
    /// When no leader answers or the volume does not exist.
    pub async fn connect_over(
        network: Rc<dyn Network>,
        control_addresses: Vec<SocketAddr>,
        options: &ConnectOptions,
        volume: &str,
        mount_point: &str,
    ) -> Result<Self, ConnectError> {
        Ok(Self::of(MountSession::open(network, control_addresses, options, volume, mount_point).await?, None))
    }

    #[must_use]
    pub fn volume(&self) -> &VolumeRecord {
        &self.session.volume
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.session.cluster
    }

    #[must_use]
    pub fn session(&self) -> SessionId {
        self.session.id
    }

    /// For a session of this machine whose process is gone for certain. Nothing is wrong if it cannot be said: its lease runs out.
    pub async fn strike_former(&self, session: SessionId) {
        let request = || ControlRequest::StrikeFormer { session };
        match self.session.control.call(Some(FORMER_PATIENCE), request).await {
            Ok(ControlReply::Done) => {
                tracing::info!(%session, "evicted the session of a mount that crashed here")
            }
            other => {
                tracing::debug!(%session, ?other, "the session of a mount that crashed here ends when its lease expires")
            }
        }
    }

    /// Tells what programs did lately, for people who look at the cluster. Whether anybody took it.
    pub async fn tell_use(&self, over_ms: u32, files: Vec<FileUse>) -> bool {
        let request = ControlRequest::TellUse { session: self.session.id, over_ms, files };
        matches!(self.session.control.try_once(request, USE_PATIENCE).await, Ok(ControlReply::Done))
    }

    /// Reports why requests have waited lately.
    pub async fn tell_waits(&self, files: Vec<FileWaits>) {
        drop(
            self.session
                .control
                .try_once(ControlRequest::TellWaits { session: self.session.id, files }, USE_PATIENCE)
                .await,
        );
    }

    #[must_use]
    pub fn scheduler(&self) -> &RefCell<crate::core::Scheduler> {
        self.session.engine.scheduler()
    }

    #[must_use]
    pub fn copy_threads(&self) -> Option<&Rc<crate::shell::copy_threads::CopyThreads>> {
        self.session.engine.copy_threads()
    }

    /// One item for each request that is not answered.
    #[must_use]
    pub fn waiting(&self) -> Vec<(Option<InodeNumber>, WaitReason)> {
        self.session.engine.waiting()
    }

    /// What this machine's identity may do with the volume.
    #[must_use]
    pub fn access(&self) -> Access {
        self.session.access
    }

    /// Whether root of this machine has no more rights on the volume than a user who owns nothing.
    #[must_use]
    pub fn root_is_nobody(&self) -> bool {
        self.session.root_is_nobody
    }

    /// Who caches attributes or pages hears from now on when they are old.
    pub fn serves(&self, kernel: Rc<dyn Kernel>) {
        self.session.serves(kernel);
    }

    /// What a kernel may use without asking.
    #[must_use]
    pub fn names(&self) -> &RefCell<NameCache> {
        self.session.names()
    }

    /// Whether the file is open here, or was a moment ago.
    #[must_use]
    pub fn has_open(&self, inode: InodeNumber) -> bool {
        self.files.has(inode)
    }

    #[must_use]
    pub fn root(&self) -> InodeNumber {
        InodeNumber::ROOT
    }

    /// How long the hops of its requests took.
    #[must_use]
    pub fn statistics(&self) -> &Statistics {
        self.session.engine.statistics()
    }

    /// The session was struck off: everything fails from now on.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.session.engine.is_fenced()
    }

    /// Whether the session's lease runs. Until it ends, no other session gets this one's locks, unless an administrator evicts it.
    #[must_use]
    pub fn is_live(&self) -> bool {
        !self.is_fenced() && self.session.state() == crate::core::SessionState::Live
    }

    /// When the session's lease ends unless it is renewed, by this machine's clock.
    #[must_use]
    pub fn lease_end(&self) -> BootTime {
        self.session.lease_end()
    }

    /// Asks the metadata leader something that changes no file.
    ///
    /// # Errors
    /// What the leader refuses; `TimedOut` after `patience`.
    pub async fn ask_leader(&self, request: ControlRequest, patience: Duration) -> Result<ControlReply, ErrorKind> {
        match self.session.control.call(Some(patience), || request.clone()).await? {
            ControlReply::Refused(why) => Err(why),
            reply => Ok(reply),
        }
    }

    /// Ends when the session is fenced.
    pub async fn until_fenced(&self) {
        self.session.engine.until_fenced().await;
    }

    /// # Errors
    /// `NotFound`, `NotDirectory`, and what every operation may end with: `TimedOut`, `Fenced`, `Io`.
    pub async fn lookup(&self, parent: InodeNumber, name: &[u8]) -> Result<FileRecord, ErrorKind> {
        let record = record_in(cached_query(&*self.session, Query::Lookup { parent, name: name.to_vec() }).await?)?;
        Ok(self.files.shown(record).await)
    }

    /// Follows a path from the root, through directories only.
    ///
    /// # Errors
    /// As `lookup`.
    pub async fn resolve(&self, path: &str) -> Result<FileRecord, ErrorKind> {
        let mut record = record_of(&*self.session, Query::Attributes { inode: InodeNumber::ROOT }).await?;
        for name in path.split('/').filter(|name| !name.is_empty() && *name != ".") {
            record = self.lookup(record.attributes.inode, name.as_bytes()).await?;
        }
        Ok(record)
    }

    /// # Errors
    /// `Stale` or `NotFound` when the inode is gone.
    pub async fn attributes(&self, inode: InodeNumber) -> Result<Attributes, ErrorKind> {
        Ok(self.files.stat(inode).await?.attributes)
    }

    /// chmod, chown, utimens and truncate. A new size takes effect in the placement groups before this returns.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn set_attributes(&self, inode: InodeNumber, change: AttributeChange) -> Result<Attributes, ErrorKind> {
        Ok(self.files.change_and_show(inode, change).await?.attributes)
    }

    /// Makes an inode of any kind; a regular file is not opened.
    ///
    /// # Errors
    /// `Exists`, `NoSpace` and others that the metadata group refuses with.
    pub async fn create(
        &self,
        parent: InodeNumber,
        name: &[u8],
        new: NewInode,
        mode: u16,
        credentials: Credentials,
    ) -> Result<FileRecord, ErrorKind> {
        let mutation = Mutation::Create { parent, name: name.to_vec(), new, mode, credentials, open: false };
        record_in(self.session.mutate(mutation).await?)
    }

    /// Makes a regular file and opens it for writing, in one request.
    ///
    /// # Errors
    /// `Exists`, and others that the metadata group refuses with.
    pub async fn create_file(
        &self,
        parent: InodeNumber,
        name: &[u8],
        mode: u16,
        credentials: Credentials,
        access: options::Access,
    ) -> Result<(FileRecord, FileHandle), ErrorKind> {
        FileHandle::create(&self.files, parent, name, mode, credentials, access).await
    }

    /// Opens a regular file.
    ///
    /// # Errors
    /// `NotFound` or `Stale` when it is gone, `IsDirectory`, and others that the metadata group refuses with.
    pub async fn open(
        &self,
        inode: InodeNumber,
        access: options::Access,
        contents: OpenContents,
    ) -> Result<FileHandle, ErrorKind> {
        FileHandle::open(&self.files, inode, access, contents).await
    }

    /// # Errors
    /// What the metadata group refuses.
    pub async fn link(&self, inode: InodeNumber, parent: InodeNumber, name: &[u8]) -> Result<FileRecord, ErrorKind> {
        let record = match self.session.mutate(Mutation::Link { inode, parent, name: name.to_vec() }).await? {
            NamespaceReply::Done => record_of(&*self.session, Query::Attributes { inode }).await?,
            reply => record_in(reply)?,
        };
        Ok(self.files.shown(record).await)
    }

    /// # Errors
    /// What the metadata group refuses.
    pub async fn unlink(&self, parent: InodeNumber, name: &[u8]) -> Result<(), ErrorKind> {
        self.session.mutate(Mutation::Unlink { parent, name: name.to_vec() }).await.map(drop)
    }

    /// # Errors
    /// What the metadata group refuses.
    pub async fn remove_directory(&self, parent: InodeNumber, name: &[u8]) -> Result<(), ErrorKind> {
        self.session.mutate(Mutation::RemoveDirectory { parent, name: name.to_vec() }).await.map(drop)
    }

    /// # Errors
    /// What the metadata group refuses.
    pub async fn rename(
        &self,
        parent: InodeNumber,
        name: &[u8],
        new_parent: InodeNumber,
        new_name: &[u8],
        mode: RenameMode,
    ) -> Result<(), ErrorKind> {
        let (name, new_name) = (name.to_vec(), new_name.to_vec());
        self.session.mutate(Mutation::Rename { parent, name, new_parent, new_name, mode }).await.map(drop)
    }

    /// # Errors
    /// `Invalid` when the inode is no symbolic link.
    pub async fn read_link(&self, inode: InodeNumber) -> Result<Vec<u8>, ErrorKind> {
        match self.session.query(Query::ReadLink { inode }).await? {
            NamespaceReply::Target(target) => Ok(target),
            other => Err(unexpected(&other)),
        }
    }

    /// Entries after the cookie `after` (0 to begin).
    ///
    /// # Errors
    /// `NotDirectory`, or `Stale` when the directory is gone.
    pub async fn read_directory(
        &self,
        inode: InodeNumber,
        after: u64,
        max_entries: u32,
    ) -> Result<DirectoryPage, ErrorKind> {
        let max_entries = max_entries.min(MAX_DIRECTORY_PAGE_ENTRIES);
        self.page_in(self.session.query(Query::ReadDirectory { inode, after, max_entries }).await?)
    }

    /// The same for a program that is about to ask for the attributes of the entries: they get into the cache.
    ///
    /// # Errors
    /// As `read_directory`.
    pub async fn survey_directory(&self, inode: InodeNumber, after: u64) -> Result<DirectoryPage, ErrorKind> {
        let query = Query::ReadDirectory { inode, after, max_entries: SURVEYED_ENTRIES };
        let page = self.page_in(cached_query(&*self.session, query).await?)?;
        self.files.listed(page.entries.iter().map(|entry| &entry.record));
        Ok(page)
    }

    fn page_in(&self, reply: NamespaceReply) -> Result<DirectoryPage, ErrorKind> {
        match reply {
            NamespaceReply::Directory { parent, mut entries, complete } => {
                for entry in &mut entries {
                    // The kernel takes the size from here: of what this session writes it must not be an old one.
                    self.files.amend_uncounted(&mut entry.record);
                }
                Ok(DirectoryPage { parent, entries, complete })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// # Errors
    /// `NoAttribute` when it is not set.
    pub async fn get_xattr(&self, inode: InodeNumber, name: &[u8]) -> Result<Vec<u8>, ErrorKind> {
        match cached_query(&*self.session, Query::GetXattr { inode, name: name.to_vec() }).await? {
            NamespaceReply::Xattr(value) => Ok(value),
            other => Err(unexpected(&other)),
        }
    }

    /// # Errors
    /// When the inode is gone.
    pub async fn list_xattrs(&self, inode: InodeNumber) -> Result<Vec<Vec<u8>>, ErrorKind> {
        match cached_query(&*self.session, Query::ListXattrs { inode }).await? {
            NamespaceReply::XattrNames(names) => Ok(names),
            other => Err(unexpected(&other)),
        }
    }

    /// The settings of the volume's jobs whose names begin so.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn job_settings(&self, prefix: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, ErrorKind> {
        let mut all = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        loop {
            let after = all.keys().next_back().cloned().unwrap_or_default();
            match self.session.query(Query::JobSettings { prefix: prefix.to_vec(), after }).await? {
                NamespaceReply::JobSettings(page) if page.is_empty() => return Ok(all),
                NamespaceReply::JobSettings(page) => all.extend(page),
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// For each directory from that of a deleted file upwards, the files that have left the trash last.
    ///
    /// # Errors
    /// `TimedOut`.
    pub async fn purged_beside(
        &self,
        inode: InodeNumber,
    ) -> Result<Vec<Vec<weft_proto::trash::PurgedFile>>, ErrorKind> {
        match self.session.query(Query::PurgedBeside { inode }).await? {
            NamespaceReply::Purged(purged) => Ok(purged),
            other => Err(unexpected(&other)),
        }
    }

    /// All extended attributes of an inode, asked for together.
    ///
    /// # Errors
    /// When the inode is gone.
    pub async fn xattrs(&self, inode: InodeNumber) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, ErrorKind> {
        let read = |name: Vec<u8>| async move { (self.get_xattr(inode, &name).await, name) };
        let values = stream::iter(self.list_xattrs(inode).await?).map(read).buffer_unordered(files::QUERIES_AT_ONCE);
        let mut all = BTreeMap::new();
        for (value, name) in values.collect::<Vec<_>>().await {
            match value {
                // Another client has removed it meanwhile.
                Err(ErrorKind::NoAttribute) => {}
                value => drop(all.insert(name, value?)),
            }
        }
        Ok(all)
    }

    /// # Errors
    /// `Exists` or `NoAttribute` as `mode` has it.
    pub async fn set_xattr(
        &self,
        inode: InodeNumber,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
    ) -> Result<(), ErrorKind> {
        let (name, value) = (name.to_vec(), value.to_vec());
        self.session.mutate(Mutation::SetXattr { inode, name, value, mode }).await.map(drop)
    }

    /// # Errors
    /// `NoAttribute` when it is not set.
    pub async fn remove_xattr(&self, inode: InodeNumber, name: &[u8]) -> Result<(), ErrorKind> {
        self.session.mutate(Mutation::RemoveXattr { inode, name: name.to_vec() }).await.map(drop)
    }

    #[must_use]
    pub fn snapshots(&self) -> files::Snapshots<'_, MountSession> {
        files::Snapshots(&self.session)
    }

    #[must_use]
    pub fn listings(&self) -> files::Listings<'_, MountSession> {
        files::Listings(&self.session)
    }

    /// Makes everything durable that was acknowledged, closes every file, ends the session.
    ///
    /// # Errors
    /// When something could not be told to the metadata group in time; the session then ends by its lease.
    pub async fn close(self) -> Result<(), ErrorKind> {
        self.close_after(self.files.close_all()).await
    }

    /// For a session that never opened a file. It has nothing to make durable, so it waits for no placement group.
    ///
    /// # Errors
    /// As `close`.
    pub async fn close_unused(self) -> Result<(), ErrorKind> {
        self.close_after(async { Ok(()) }).await
    }

    async fn close_after(&self, first: impl Future<Output = Result<(), ErrorKind>>) -> Result<(), ErrorKind> {
        let ending = async {
            first.await?;
            self.session.ends();
            let request = ControlRequest::CloseSession { session: self.session.id };
            self.session.control.call(None, || request.clone()).await
        };
        let result = tokio::time::timeout(CLOSE_PATIENCE, ending).await;
        self.session.ends();
        match result {
            Ok(Ok(ControlReply::Refused(error))) => Err(error),
            Ok(result) => result.map(drop),
            Err(_) => Err(timed_out(CLOSE_PATIENCE, "the cluster did not answer while the session was being closed")),
        }
    }
}
