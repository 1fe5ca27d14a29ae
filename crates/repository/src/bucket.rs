//! Where a repository's objects are, and the five requests for them.
//!
//! Guarantees: an S3 client always has an endpoint and keys, so it never asks a cloud's metadata address; a put into a directory is
//! durable; retries are bounded. Must not know: what is in an object.

use crate::error::{Error, Result};
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// For a whole pack, at about half a megabit per second.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const RETRIES: usize = 7;
/// No put of a run that is alive takes this long.
const LEFT_OVER_AFTER: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Location {
    Directory(PathBuf),
    S3(S3),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3 {
    pub endpoint: String,
    pub region: String,
    pub bucket: String,
    pub prefix: String,
    pub access_key_id: String,
    pub secret_access_key: String,
    /// PEM. Trusted beside those of the system.
    pub authorities: Option<String>,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(S3 { endpoint, bucket, prefix, .. }) => write!(f, "s3://{bucket}/{prefix} at {endpoint}"),
        }
    }
}

impl S3 {
    fn client(&self) -> Result<impl ObjectStore + use<>> {
        let bad = |why: &dyn fmt::Display| Error::BadLocation(format!("the S3 settings cannot be used: {why}"));
        // The library panics on what does not fit into a URL or a header.
        let host = ["https://", "http://"].iter().find_map(|scheme| self.endpoint.strip_prefix(scheme));
        if host.is_none_or(|host| host.contains(['@', '?', '#'])) || self.endpoint.parse::<http::Uri>().is_err() {
            return Err(bad(&"write the endpoint as https://HOST or https://HOST:PORT"));
        }
        let is_name =
            |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_name(&self.bucket) || !is_name(&self.region) {
            return Err(bad(&"write the bucket and the region with letters, digits, `-`, `_` and `.`"));
        }
        if [&self.access_key_id, &self.secret_access_key]
            .iter()
            .any(|key| key.is_empty() || !key.chars().all(|c| c.is_ascii_graphic()))
        {
            return Err(bad(&"a key is empty, or has spaces or special characters in it"));
        }
        let mut options =
            ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(self.endpoint.starts_with("http://"));
        if let Some(pem) = &self.authorities {
            let certificates = Certificate::from_pem_bundle(pem.as_bytes()).map_err(|why| bad(&why))?;
            options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let client = AmazonS3Builder::new()
            .with_client_options(options)
            .with_endpoint(self.endpoint.trim_end_matches('/'))
            .with_region(&self.region)
            .with_bucket_name(&self.bucket)
            .with_access_key_id(&self.access_key_id)
            .with_secret_access_key(&self.secret_access_key)
            .with_retry(RetryConfig { max_retries: RETRIES, ..RetryConfig::default() })
            // Not every server has it.
            .with_disable_bulk_delete(true);
        let prefix = object_store::path::Path::parse(&self.prefix).map_err(|why| bad(&why))?;
        Ok(PrefixStore::new(client.build().map_err(|why| bad(&why))?, prefix))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub name: String,
    pub bytes: u64,
    pub modified_seconds: i64,
}

/// Runs before each request, and may hold it up or fail it.
#[cfg(test)]
pub(crate) type Gate = std::rc::Rc<dyn Fn() -> futures_util::future::LocalBoxFuture<'static, Result>>;

#[derive(Clone)]
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    directory: Option<PathBuf>,
    #[cfg(test)]
    pub gate: Option<Gate>,
}

impl Bucket {
    pub fn open(location: &Location) -> Result<Self> {
        Ok(match location {
            Location::S3(s3) => Self::of(Arc::new(s3.client()?)),
            Location::Directory(path) if !path.is_dir() => return Err(Error::NoRepository(location.to_string())),
            Location::Directory(path) => {
                let store = LocalFileSystem::new_with_prefix(path)
                    .map_err(|why| failure("open", &location.to_string(), why))?;
                Self { directory: Some(path.clone()), ..Self::of(Arc::new(store.with_fsync(true))) }
            }
        })
    }

    pub fn of(store: Arc<dyn ObjectStore>) -> Self {
        Self {
            store,
            directory: None,
            #[cfg(test)]
            gate: None,
        }
    }

    async fn request<T>(
        &self,
        verb: &str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        #[cfg(test)]
        if let Some(gate) = &self.gate {
            gate().await?;
        }
        request.await.map_err(|why| failure(verb, name, why))
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result {
        self.request("write", name, self.store.put(&name.into(), bytes.into())).await.map(drop)
    }

    /// Leaves an object that is there, if the server can do that.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> Result {
        let (path, mode) = (name.into(), PutMode::Create.into());
        let created = self.request("write", name, self.store.put_opts(&path, bytes.clone().into(), mode)).await;
        if created.is_ok() || self.exists(name).await? { Ok(()) } else { self.put(name, bytes).await }
    }

    pub async fn get(&self, name: &str) -> Result<Bytes> {
        self.request("read", name, async { self.store.get(&name.into()).await?.bytes().await }).await
    }

    /// An object that ends before the range does is damaged.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        match self.request("read", name, self.store.get_range(&name.into(), range.clone())).await {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => Ok(bytes),
            Err(error) if error.is_damage() || self.size_of(name).await? >= range.end => Err(error),
            _ => Err(Error::Damaged(name.to_owned())),
        }
    }

    async fn size_of(&self, name: &str) -> Result<u64> {
        Ok(self.request("look for", name, self.store.head(&name.into())).await?.size)
    }

    pub async fn exists(&self, name: &str) -> Result<bool> {
        match self.size_of(name).await {
            Err(Error::Missing(_)) => Ok(false),
            found => found.map(|_| true),
        }
    }

    pub async fn delete(&self, name: &str) -> Result {
        match self.request("delete", name, self.store.delete(&name.into())).await {
            Err(Error::Missing(_)) => Ok(()),
            deleted => deleted,
        }
    }

    /// In the order of their names.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>> {
        let listing = async {
            let listed = self.store.list(Some(&prefix.into())).map_ok(|object| Listed {
                name: object.location.to_string(),
                bytes: object.size,
                modified_seconds: object.last_modified.timestamp(),
            });
            listed.try_collect::<Vec<_>>().await
        };
        let mut all = self.request("list", prefix, listing).await?;
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// A sweep relies on listings in the order of names. A directory gives none, so only one prune at a time deletes manifests there.
    pub fn exclude_other_prunes(&self) -> Result<Option<File>> {
        let Some(directory) = &self.directory else { return Ok(None) };
        let lock = File::create(directory.join("prune.lock")).map_err(|why| Error::store("create prune.lock", why))?;
        match rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => Err(Error::PruneRunning),
            locked => locked.map(|()| Some(lock)).map_err(|why| Error::store("lock prune.lock", why)),
        }
    }

    /// In a directory, a killed put leaves a file `NAME#1` that no listing shows, and a swept run leaves its empty directory.
    pub fn remove_left_overs(&self, prefix: &str) {
        self.directory.iter().for_each(|directory| remove_left_overs(&directory.join(prefix)));
    }
}

/// What cannot be removed now is tried again by the next sweep.
fn remove_left_overs(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let is_old = metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LEFT_OVER_AFTER));
        if metadata.is_dir() {
            remove_left_overs(&entry.path());
            let _ = is_old && fs::remove_dir(entry.path()).is_ok();
        } else if is_old && entry.file_name().as_encoded_bytes().contains(&b'#') {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn failure(verb: &str, name: &str, why: object_store::Error) -> Error {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    // The outer errors repeat the request, and only the innermost has the cause.
    let causes = std::iter::successors(Some(&why as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let code = cause.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")).map(|(code, _)| code);
    let cause: String =
        code.unwrap_or(&cause).chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect();
    let doing = format!("{verb} {name} in the repository");
    match why {
        _ if code == Some("NoSuchBucket") => Error::store(doing, "the bucket does not exist; create it first"),
        NotFound { .. } if !["write", "list"].contains(&verb) => Error::Missing(name.to_owned()),
        PermissionDenied { .. } | Unauthenticated { .. } => Error::store(
            doing,
            format!("access is denied ({cause}); check the keys, the region and this machine's clock"),
        ),
        _ => Error::store(doing, cause),
    }
}
