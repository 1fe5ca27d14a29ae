//! Where a repository's objects are, and the five requests for them.
//!
//! Guarantees: a put into a directory is durable; a request that fails for a cause that may pass is repeated for a bounded time; an
//! append-only bucket gets no request that deletes or replaces an object. Must not know: what is in an object.

use crate::directory;
use crate::error::{Error, Result};
use crate::format::{CONFIG, CONFIG_COPY};
use crate::mutants::{Mutant, planted};
use crate::s3::{Objects, Past, Reel, Refusal, S3, Server, element};
use crate::upload::aside;
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::StatusCode;
use jiff::Timestamp;
use object_store::client::HttpError;
use object_store::local::LocalFileSystem;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Until the repository has answered once, a failure is more likely a wrong setting than an outage.
const FIRST_PATIENCE: Duration = Duration::from_secs(8);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
const STALL: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(60);
const PROBE: &str = "probe";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Location {
    Directory(PathBuf),
    S3(S3),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(S3 { endpoint, bucket, prefix, .. }) => write!(f, "s3://{bucket}/{prefix} at {endpoint}"),
        }
    }
}

/// How a command uses a repository.
#[derive(Clone, Copy, Default)]
pub struct Access {
    pub is_append_only: bool,
    /// It reads the versions that a bucket had at this time.
    pub as_of: Option<Timestamp>,
    /// For so long a request is repeated.
    pub patience: Duration,
}

/// What keys were seen to be able to do.
#[derive(Clone, Copy, Serialize, Debug)]
pub struct Powers {
    pub can_delete: bool,
    pub can_overwrite: bool,
    /// `None`: the keys may not ask.
    pub keeps_versions: Option<bool>,
}

#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub name: String,
    pub bytes: u64,
    pub modified_seconds: i64,
}

/// Whether Weft can have written an object of this name. Listings leave all others out.
pub(crate) fn is_own_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    name.split('/').all(|part| !["", ".", ".."].contains(&part) && part.chars().all(is_plain))
}

/// Runs before each request, and may hold it up or fail it.
#[cfg(test)]
pub(crate) type Gate = std::rc::Rc<dyn Fn() -> futures_util::future::LocalBoxFuture<'static, Result>>;

#[derive(Clone)]
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    directory: Option<PathBuf>,
    server: Option<Arc<Server>>,
    past: Option<Arc<Past>>,
    pub access: Access,
    has_answered: Arc<AtomicBool>,
    is_waiting: Arc<AtomicBool>,
    /// The server has none, or the file system has no hard links. Each further attempt would send its object twice.
    lacks_conditional_put: Arc<AtomicBool>,
    /// A repository was opened here.
    had_key: bool,
    #[cfg(test)]
    pub gate: Option<Gate>,
}

impl Bucket {
    pub async fn open(location: &Location, access: Access) -> Result<Self> {
        let mut bucket = match location {
            Location::S3(s3) => {
                let server = Server::new(s3, (access.patience / 4).clamp(STALL.start, STALL.end))?;
                let store = Arc::clone(server.store());
                Self { server: Some(Arc::new(server)), access, ..Self::of(store) }
            }
            Location::Directory(path) if !path.is_dir() => return Err(Error::NoRepository(location.to_string())),
            Location::Directory(path) => {
                let store = LocalFileSystem::new_with_prefix(path)
                    .map_err(|why| failure("open", &location.to_string(), &why))?;
                Self { directory: Some(path.clone()), access, ..Self::of(Arc::new(store.with_fsync(true))) }
            }
        };
        if let Some(as_of) = access.as_of {
            bucket.past = Some(Arc::new(bucket.versions_at(as_of).await?));
        }
        Ok(bucket)
    }

    pub fn of(store: Arc<dyn ObjectStore>) -> Self {
        Self {
            store,
            directory: None,
            server: None,
            past: None,
            access: Access::default(),
            has_answered: Arc::default(),
            is_waiting: Arc::default(),
            lacks_conditional_put: Arc::default(),
            had_key: false,
            #[cfg(test)]
            gate: None,
        }
    }

    pub fn opened(self) -> Self {
        Self { had_key: true, ..self }
    }

    /// Once a directory's disk is unmounted, every object would seem lost, and new ones would fill the disk below the mount point.
    fn check_mounted(&self) -> Result {
        let lacks_key = |top: &PathBuf| [CONFIG, CONFIG_COPY].iter().all(|name| !top.join(name).exists());
        if self.had_key && self.directory.as_ref().is_some_and(lacks_key) && !planted(Mutant::UseUnmountedDirectory) {
            return Err(Error::Vanished);
        }
        Ok(())
    }

    /// The outer error is that of a test's gate, or of a directory that has disappeared.
    async fn attempts<T>(&self, request: impl AsyncFn() -> object_store::Result<T>) -> Result<object_store::Result<T>> {
        #[cfg(test)]
        if let Some(gate) = &self.gate {
            gate().await?;
        }
        let (mut first_failure, mut pause) = (None, FIRST_PAUSE);
        loop {
            let answer = request().await;
            if answer.is_err() {
                self.check_mounted()?;
            }
            let is_throttled = answer.as_ref().err().and_then(within::<Refusal>).is_some_and(Refusal::is_throttling);
            let has_answered = self.has_answered.fetch_or(answer.is_ok(), Ordering::Relaxed) || is_throttled;
            let Some(why) = answer.as_ref().err().filter(|why| may_pass(why, has_answered)) else {
                self.is_waiting.store(false, Ordering::Relaxed);
                return Ok(answer);
            };
            let patience = if has_answered { self.access.patience } else { self.access.patience.min(FIRST_PATIENCE) };
            let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
            if waited >= patience {
                return Ok(answer);
            }
            if waited >= FIRST_PATIENCE && !self.is_waiting.swap(true, Ordering::Relaxed) {
                let left = jiff::SignedDuration::from_secs((patience - waited).as_secs().cast_signed());
                tracing::error!("the repository does not answer ({}); trying for another {left:#}", cause_of(why));
            }
            tokio::time::sleep(pause.min(patience - waited)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    async fn request<T>(
        &self,
        verb: &str,
        name: &str,
        request: impl AsyncFn() -> object_store::Result<T>,
    ) -> Result<T> {
        self.attempts(request).await?.map_err(|why| failure(verb, name, &why))
    }

    /// # Errors
    /// Unless objects can be deleted and replaced.
    pub fn check_can_destroy(&self) -> Result {
        match self.access {
            Access { as_of: Some(_), .. } => Err(Error::InThePast),
            Access { is_append_only: true, .. } => Err(Error::AppendOnly),
            _ => Ok(()),
        }
    }

    async fn put_as(&self, name: &str, bytes: &Bytes, mode: &PutMode) -> Result<object_store::Result<()>> {
        if self.past.is_some() {
            return Err(Error::InThePast);
        }
        self.check_mounted()?;
        let put = async || {
            let store = self.server.as_ref().map_or(&self.store, |server| server.store());
            store.put_opts(&name.into(), bytes.clone().into(), mode.clone().into()).await.map(drop)
        };
        match (self.attempts(&put).await?, &self.server) {
            (Err(why), Some(server)) if within::<Refusal>(&why).is_some_and(Refusal::asks_for_checksum) => {
                server.send_checksums();
                self.attempts(&put).await
            }
            (answer, _) => Ok(answer),
        }
    }

    /// In an append-only bucket it leaves an object that is there.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result {
        if self.access.is_append_only {
            return self.put_new(name, bytes).await;
        }
        self.put_as(name, &bytes, &PutMode::Overwrite).await?.map_err(|why| failure("write", name, &why))
    }

    /// Leaves an object that is there, if the server can do that.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> Result {
        if !self.lacks_conditional_put.load(Ordering::Relaxed) {
            match self.put_as(name, &bytes, &PutMode::Create).await? {
                Err(object_store::Error::AlreadyExists { .. }) => return Ok(()),
                Err(why) if !may_pass(&why, true) => {}
                answer => return answer.map_err(|why| failure("write", name, &why)),
            }
        }
        if !self.exists(name).await? {
            self.put_as(name, &bytes, &PutMode::Overwrite).await?.map_err(|why| failure("write", name, &why))?;
            self.lacks_conditional_put.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn version_of(&self, name: &str) -> Result<Option<&(String, Listed)>> {
        self.past.as_ref().map(|past| past.get(name).ok_or_else(|| Error::Missing(name.to_owned()))).transpose()
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let version = self.version_of(name)?.map(|(version, _)| version.clone());
        let options = GetOptions { version, range: range.clone().map(Into::into), ..GetOptions::default() };
        let get = async || self.store.get_opts(&name.into(), options.clone()).await?.bytes().await;
        match (self.attempts(get).await?, &self.directory) {
            (Err(why), Some(directory)) if within(&why).is_some_and(directory::is_bad_sector) => {
                let path = directory.join(name);
                match aside(move || directory::salvage(&path, range.unwrap_or(0..u64::MAX))).await? {
                    Err(why) if directory::is_bad_sector(&why) => Err(Error::Damaged(name.to_owned())),
                    salvaged => salvaged.map_err(|why| Error::store(format!("read {name} in the repository"), why)),
                }
            }
            (answer, _) => answer.map_err(|why| failure("read", name, &why)),
        }
    }

    pub async fn get(&self, name: &str) -> Result<Bytes> {
        self.read(name, None).await
    }

    /// An object that ends before the range does is damaged.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        match self.read(name, Some(range.clone())).await {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => Ok(bytes),
            Ok(_) => Err(Error::Damaged(name.to_owned())),
            Err(error) if error.is_damage() => Err(error),
            Err(error) => {
                let brief = Self { access: Access { patience: Duration::ZERO, ..self.access }, ..self.clone() };
                let is_short = brief.size_of(name).await.is_ok_and(|bytes| bytes < range.end);
                Err(if is_short { Error::Damaged(name.to_owned()) } else { error })
            }
        }
    }

    async fn size_of(&self, name: &str) -> Result<u64> {
        if let Some((_, listed)) = self.version_of(name)? {
            return Ok(listed.bytes);
        }
        let look = async || match self.store.head(&name.into()).await {
            // The answer to HEAD has no body, which alone tells throttling from wrong keys.
            Err(why) if within::<Refusal>(&why).is_some_and(|refusal| refusal.status == StatusCode::FORBIDDEN) => {
                self.store.get(&name.into()).await.map(|object| object.meta)
            }
            answer => answer,
        };
        Ok(self.request("look for", name, look).await?.size)
    }

    pub async fn exists(&self, name: &str) -> Result<bool> {
        match self.size_of(name).await {
            Err(Error::Missing(_)) => Ok(false),
            found => found.map(|_| true),
        }
    }

    pub async fn delete(&self, name: &str) -> Result {
        self.check_can_destroy()?;
        match self.request("delete", name, async || self.store.delete(&name.into()).await).await {
            Err(Error::Missing(_)) => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes an object that does no harm if the keys cannot. A prune then does it.
    pub async fn tidy(&self, name: &str) -> Result {
        match self.delete(name).await {
            Err(Error::AppendOnly | Error::InThePast | Error::Denied { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    /// In the order of their names.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>> {
        if let Some(past) = &self.past {
            let prefix = format!("{prefix}/");
            let below = past.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
            return Ok(below.map(|(_, (_, listed))| listed.clone()).collect());
        }
        let mut all = match (&self.server, self.directory.clone()) {
            (Some(server), _) => self.list_pages(server, prefix).await?,
            (_, Some(top)) => {
                let below = prefix.to_owned();
                let found = aside(move || directory::list(&top, below)).await?;
                self.check_mounted()?;
                found.map_err(|why| Error::store(format!("list {prefix} in the repository"), why))?
            }
            _ => {
                let listed = |object: ObjectMeta| Listed {
                    name: object.location.to_string(),
                    bytes: object.size,
                    modified_seconds: object.last_modified.timestamp(),
                };
                let list = async || self.store.list(Some(&prefix.into())).map_ok(listed).try_collect().await;
                self.request("list", prefix, list).await?
            }
        };
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        all.dedup_by(|a, b| a.name == b.name);
        Ok(all)
    }

    async fn list_pages(&self, server: &Server, prefix: &str) -> Result<Vec<Listed>> {
        let mut objects = Objects::new(&server.settings.prefix, prefix);
        loop {
            let page = self.request("list", prefix, async || server.ask(&objects.query()).await).await?;
            if !objects.take(&page).ok_or_else(|| no_listing(prefix, &page))? {
                return Ok(objects.found);
            }
        }
    }

    /// Whether a deleted object goes on taking space. `None`: the keys may not ask.
    pub async fn keeps_versions(&self) -> Result<Option<bool>> {
        let Some(server) = &self.server else { return Ok(Some(false)) };
        match self.attempts(async || server.ask("versioning=").await).await? {
            Ok(xml) => Ok(Some(matches!(element(&xml, "Status"), Some("Enabled" | "Suspended")))),
            Err(why) => {
                match within::<Refusal>(&why).filter(|refusal| !refusal.is_throttling()).map(|refusal| refusal.status) {
                    Some(StatusCode::NOT_IMPLEMENTED) => Ok(Some(false)),
                    Some(status) if status.is_client_error() => Ok(None),
                    _ => Err(failure("ask about", "versioning", &why)),
                }
            }
        }
    }

    /// Whether a bucket has earlier versions of objects below a prefix, as far as the keys may ask.
    pub async fn has_versions_in(&self, prefix: &str) -> bool {
        let Some(server) = &self.server else { return false };
        let top =
            [&server.settings.prefix, prefix].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
        let query = Reel::new(&top, Timestamp::MAX).query() + "&max-keys=1";
        server.ask(&query).await.is_ok_and(|xml| element(&xml, "VersionId").is_some())
    }

    async fn versions_at(&self, as_of: Timestamp) -> Result<Past> {
        let none = || {
            Error::BadLocation("--as-of needs an S3 bucket with versioning, and this repository has none".to_owned())
        };
        let server = self.server.as_ref().ok_or_else(none)?;
        if self.keeps_versions().await? == Some(false) {
            return Err(none());
        }
        let mut reel = Reel::new(&server.settings.prefix, as_of);
        loop {
            let page = self.request("list", "the versions", async || server.ask(&reel.query()).await).await?;
            let unusable =
                || if page.contains("<ListVersionsResult") { no_listing("the versions", &page) } else { none() };
            if !reel.take(&page).ok_or_else(unusable)? {
                return Ok(reel.finish());
            }
        }
    }

    /// Tries them on an object of no use.
    pub async fn powers(&self) -> Result<Powers> {
        let unbound = Self { access: Access { is_append_only: false, ..self.access }, ..self.clone() };
        let is_allowed = |tried: Result| match tried {
            Err(Error::Denied { .. }) => Ok(false),
            tried => tried.map(|()| true),
        };
        self.put_new(PROBE, PROBE.into()).await?;
        let can_overwrite = is_allowed(unbound.put(PROBE, PROBE.into()).await)?;
        let can_delete = is_allowed(unbound.delete(PROBE).await)?;
        Ok(Powers { can_delete, can_overwrite, keeps_versions: self.keeps_versions().await? })
    }

    pub fn exclude_other_prunes(&self) -> Result<Option<File>> {
        self.directory.as_deref().map(directory::exclude_other_prunes).transpose()
    }

    pub fn remove_left_overs(&self, prefix: &str) {
        self.directory.iter().for_each(|top| directory::remove_left_overs(&top.join(prefix)));
    }
}

fn no_listing(of: &str, answer: &str) -> Error {
    let cause = match element(answer, "Code") {
        Some("NoSuchKey") => "the server takes the bucket for an object; write --endpoint without the bucket's name",
        _ => "the answer is no valid listing; check that --endpoint is the server's S3 address",
    };
    Error::store(format!("list {of} in the repository"), cause)
}

fn causes(why: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(why as &dyn std::error::Error), |error| error.source())
}

fn within<E: std::error::Error + 'static>(why: &object_store::Error) -> Option<&E> {
    causes(why).find_map(|cause| cause.downcast_ref())
}

/// The outer errors repeat the request, and only the innermost has the cause.
fn cause_of(why: &object_store::Error) -> String {
    let cause = causes(why).last().map(ToString::to_string).unwrap_or_default();
    cause.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn may_pass(why: &object_store::Error, has_answered: bool) -> bool {
    match within::<Refusal>(why) {
        Some(refusal) => refusal.may_pass(),
        None => within::<HttpError>(why).is_some() && (has_answered || hint_about_tls(&cause_of(why)).is_none()),
    }
}

fn hint_about_tls(cause: &str) -> Option<&'static str> {
    let hints = [
        (
            "CaUsedAsEndEntity",
            "the server's self-signed certificate is marked as an authority; make one with `-addext basicConstraints=CA:FALSE`, \
             and give that to the server and to --ca-file",
        ),
        ("UnknownIssuer", "give --ca-file the certificate of the server's authority, or its self-signed one"),
        ("not valid for name", "write --endpoint with a name that the certificate has as its subjectAltName"),
        ("certificate", "check the server's certificate, --ca-file and this machine's clock"),
        ("InvalidContentType", "the server does not speak TLS at this port; write --endpoint http://HOST:PORT"),
    ];
    hints.into_iter().find(|(sign, _)| cause.contains(sign)).map(|(_, hint)| hint)
}

fn failure(verb: &str, name: &str, why: &object_store::Error) -> Error {
    let (doing, cause) = (format!("{verb} {name} in the repository"), cause_of(why));
    if let Some(refusal) = within::<Refusal>(why) {
        return refusal.error(doing);
    }
    match (why, within::<io::Error>(why).map(io::Error::kind)) {
        (_, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)) => Error::Full,
        (object_store::Error::NotFound { .. }, _) if !["write", "list"].contains(&verb) => {
            Error::Missing(name.to_owned())
        }
        _ if within::<HttpError>(why).is_some() => {
            let hint =
                hint_about_tls(&cause).unwrap_or("check that the server runs, and --endpoint of `weft backup init`");
            Error::store(doing, format!("{cause}; {hint}"))
        }
        _ => Error::store(doing, cause),
    }
}
