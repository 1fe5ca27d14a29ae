//! The client of an S3 server: its settings, and the requests that the library does not have.
//!
//! Guarantees: a client always has an endpoint and keys, so it never asks a cloud's metadata address.

mod listing;
mod refusal;
mod versions;
mod wire;

pub(crate) use listing::Objects;
pub(crate) use refusal::Refusal;
pub(crate) use versions::{Past, Reel};

use crate::error::{Error, Result};
use object_store::aws::{AmazonS3Builder, AwsAuthorizer, AwsCredential, Checksum};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequestBody};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use wire::{Connected, Wire};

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

pub(crate) struct Server {
    pub settings: S3,
    http: HttpClient,
    plain: Arc<dyn ObjectStore>,
    /// Some servers insist on a checksum header under Object Lock, and others reject it.
    with_checksums: Arc<dyn ObjectStore>,
    needs_checksums: AtomicBool,
}

fn bad(why: &dyn fmt::Display) -> Error {
    Error::BadLocation(format!("the S3 settings cannot be used: {why}"))
}

impl S3 {
    /// The library panics on what does not fit into a URL or a header.
    fn check(&self) -> Result {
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
        Ok(())
    }

    fn connect(&self, stall: Duration) -> Result<Wire> {
        let is_plain = self.endpoint.starts_with("http://");
        let mut options = ClientOptions::new().with_allow_http(is_plain);
        if let Some(pem) = &self.authorities {
            let certificates = Certificate::from_pem_bundle(pem.as_bytes()).map_err(|why| bad(&why))?;
            if certificates.is_empty() {
                return Err(bad(&"--ca-file holds no certificate in PEM format"));
            }
            options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        match Wire::new(&options, stall) {
            Ok(wire) => Ok(wire),
            Err(_) if is_plain || self.authorities.is_some() => {
                Wire::new(&options.with_no_system_certificates(true), stall).map_err(|why| bad(&why))
            }
            Err(_) => {
                Err(bad(&"this machine has no certificate authorities; install ca-certificates, or give --ca-file"))
            }
        }
    }
}

impl Server {
    /// A request fails if it makes no progress for `stall`. None is repeated here.
    pub fn new(settings: &S3, stall: Duration) -> Result<Self> {
        settings.check()?;
        let http = HttpClient::new(settings.connect(stall)?);
        let builder = AmazonS3Builder::new()
            .with_http_connector(Connected(http.clone()))
            .with_endpoint(settings.endpoint.trim_end_matches('/'))
            .with_region(&settings.region)
            .with_bucket_name(&settings.bucket)
            .with_access_key_id(&settings.access_key_id)
            .with_secret_access_key(&settings.secret_access_key)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            // Not every server has it.
            .with_disable_bulk_delete(true);
        let store = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>> {
            let prefix = object_store::path::Path::parse(&settings.prefix).map_err(|why| bad(&why))?;
            Ok(Arc::new(PrefixStore::new(builder.build().map_err(|why| bad(&why))?, prefix)))
        };
        Ok(Self {
            settings: settings.clone(),
            http,
            plain: store(builder.clone())?,
            with_checksums: store(builder.with_checksum_algorithm(Checksum::SHA256))?,
            needs_checksums: AtomicBool::new(false),
        })
    }

    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        if self.needs_checksums.load(Ordering::Relaxed) { &self.with_checksums } else { &self.plain }
    }

    pub fn send_checksums(&self) {
        self.needs_checksums.store(true, Ordering::Relaxed);
    }

    /// The XML that the bucket answers to a query.
    pub async fn ask(&self, query: &str) -> object_store::Result<String> {
        let S3 { endpoint, region, bucket, access_key_id, secret_access_key, .. } = &self.settings;
        let ask = async {
            let request = http::Request::get(format!("{}/{bucket}?{query}", endpoint.trim_end_matches('/')));
            let mut request =
                request.body(HttpRequestBody::empty()).map_err(|why| HttpError::new(HttpErrorKind::Unknown, why))?;
            let keys =
                AwsCredential { key_id: access_key_id.clone(), secret_key: secret_access_key.clone(), token: None };
            let signed = AwsAuthorizer::new(&keys, "s3", region).try_authorize(&mut request, None);
            signed.map_err(|why| HttpError::new(HttpErrorKind::Unknown, why))?;
            self.http.execute(request).await?.into_body().bytes().await
        };
        let answer = ask.await.map_err(|why| object_store::Error::Generic { store: "S3", source: Box::new(why) })?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}

/// The text of the first element with this name.
pub(crate) fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}
