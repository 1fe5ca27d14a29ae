//! What lies between the S3 library and its HTTP client: deadlines, refusals with their causes, and ranges as servers answer them.

use super::refusal::Refusal;
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderValue, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// An upload shows no progress until it is answered. Its deadline assumes this rate at first.
const UPLOAD_BYTES_PER_SECOND: u64 = 512 << 10;
/// The deadline doubles with each upload that misses it, up to this factor.
const MOST_SLOWDOWN: u32 = 64;
const MOST_REFUSAL_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Wire {
    downloads: HttpClient,
    uploads: HttpClient,
    stall: Duration,
    slowdown: AtomicU32,
}

#[derive(Debug)]
pub(super) struct Connected(pub HttpClient);

impl HttpConnector for Connected {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

impl Wire {
    pub fn new(options: &ClientOptions, stall: Duration) -> object_store::Result<Self> {
        let options = options.clone().with_timeout_disabled().with_connect_timeout(stall.min(Duration::from_secs(15)));
        Ok(Self {
            downloads: ReqwestConnector::default().connect(&options.clone().with_read_timeout(stall))?,
            uploads: ReqwestConnector::default().connect(&options)?,
            stall,
            slowdown: AtomicU32::new(1),
        })
    }

    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let usual = self.stall + Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND);
        let (slowdown, began) = (self.slowdown.load(Ordering::Relaxed), Instant::now());
        let whole = async {
            let (head, body) = self.uploads.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, beginning(body, MOST_REFUSAL_BYTES).await?.into()))
        };
        let answer = timeout(usual * slowdown, whole).await;
        if answer.is_err() {
            self.slowdown.fetch_max((slowdown * 2).min(MOST_SLOWDOWN), Ordering::Relaxed);
        } else if usual > self.stall && began.elapsed() < usual / 2 {
            self.slowdown.store(1, Ordering::Relaxed);
        }
        answer.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

#[async_trait::async_trait]
impl HttpService for Wire {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let range = request.headers().get(RANGE).and_then(range_in);
        let is_upload = !request.body().is_empty();
        let response = if is_upload { self.upload(request).await? } else { self.downloads.execute(request).await? };
        match (response.status(), range) {
            (StatusCode::OK, Some(range)) => as_range(response, range).await,
            (status, _) if status.is_success() => Ok(response),
            _ => {
                let (head, body) = response.into_parts();
                let body = beginning(body, MOST_REFUSAL_BYTES).await?;
                let refusal = Refusal::of(&head, &String::from_utf8_lossy(&body));
                if refusal.is_about_the_object() {
                    return Ok(HttpResponse::from_parts(head, body.into()));
                }
                Err(HttpError::new(HttpErrorKind::Unknown, refusal))
            }
        }
    }
}

fn range_in(header: &HeaderValue) -> Option<Range<usize>> {
    let (first, last) = header.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<usize>().ok()?.checked_add(1)?)
}

async fn beginning(body: object_store::client::HttpResponseBody, most_bytes: usize) -> Result<Bytes, HttpError> {
    let (mut pieces, mut bytes) = (body.bytes_stream(), Vec::new());
    while bytes.len() < most_bytes
        && let Some(piece) = pieces.try_next().await?
    {
        bytes.extend_from_slice(&piece[..piece.len().min(most_bytes - bytes.len())]);
    }
    Ok(bytes.into())
}

/// Some servers send the range with status 200, and some send the whole object.
async fn as_range(response: HttpResponse, range: Range<usize>) -> Result<HttpResponse, HttpError> {
    let (mut head, body) = response.into_parts();
    head.status = StatusCode::PARTIAL_CONTENT;
    if head.headers.contains_key(CONTENT_RANGE) {
        return Ok(HttpResponse::from_parts(head, body));
    }
    let (mut pieces, mut part, mut seen) = (body.bytes_stream(), Vec::new(), 0);
    while seen < range.end
        && let Some(piece) = pieces.try_next().await?
    {
        let within = |offset: usize| offset.saturating_sub(seen).min(piece.len());
        part.extend_from_slice(&piece[within(range.start)..within(range.end)]);
        seen += piece.len();
    }
    let last = (range.start + part.len()).saturating_sub(1);
    let covered = HeaderValue::try_from(format!("bytes {}-{last}/{seen}", range.start));
    head.headers.insert(CONTENT_RANGE, covered.map_err(|why| HttpError::new(HttpErrorKind::Decode, why))?);
    head.headers.insert(CONTENT_LENGTH, part.len().into());
    Ok(HttpResponse::from_parts(head, part.into()))
}
