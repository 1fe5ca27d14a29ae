//! What an S3 server means when it refuses a request, and what the operator can do about it.

use super::element;
use crate::error::Error;
use http::StatusCode;
use std::fmt;

#[derive(Debug)]
pub(crate) struct Refusal {
    pub status: StatusCode,
    code: String,
    message: String,
    /// The bucket's, if the server names it.
    region: Option<String>,
    has_body: bool,
}

fn shown(text: &str) -> String {
    let text = text.replace("&apos;", "'").replace("&#39;", "'").replace("&quot;", "\"").replace("&#34;", "\"");
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Refusal {
    pub fn of(head: &http::response::Parts, body: &str) -> Self {
        let header = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        Self {
            status: head.status,
            code: shown(element(body, "Code").unwrap_or_default()),
            message: shown(element(body, "Message").unwrap_or_default().trim_end_matches('.')),
            region: header.or(element(body, "Region")).filter(|region| !region.is_empty()).map(shown),
            has_body: !body.trim().is_empty(),
        }
    }

    /// The object is missing, or is there already. The page of a proxy that has lost its server says neither.
    pub fn is_about_the_object(&self) -> bool {
        match self.status {
            StatusCode::NOT_FOUND => {
                !self.has_body || ["NoSuchKey", "NoSuchVersion", "NotFound"].contains(&&*self.code)
            }
            status => [StatusCode::PRECONDITION_FAILED, StatusCode::NOT_MODIFIED].contains(&status),
        }
    }

    fn is_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE
            || self.code.contains("Quota")
            || ["quota", "cap exceeded"].iter().any(|words| self.message.to_lowercase().contains(words))
    }

    /// Wasabi says so with status 403.
    pub fn is_throttling(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS || ["SlowDown", "RequestRateLimitExceeded"].contains(&&*self.code)
    }

    pub fn may_pass(&self) -> bool {
        let is_of_server = self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED;
        let is_of_proxy = self.status == StatusCode::NOT_FOUND && self.code.is_empty();
        let passing =
            ["RequestTimeout", "ConditionalRequestConflict", "OperationAborted", "IncompleteBody", "BadDigest"];
        let is_passing =
            self.status == StatusCode::REQUEST_TIMEOUT || self.is_throttling() || passing.contains(&&*self.code);
        is_passing || ((is_of_server || is_of_proxy) && !self.is_full())
    }

    pub fn asks_for_checksum(&self) -> bool {
        let said = format!("{} {}", self.code, self.message).to_lowercase().replace('-', "");
        self.status == StatusCode::BAD_REQUEST && (said.contains("contentmd5") || said.contains("xamzchecksum"))
    }

    pub fn error(&self, doing: String) -> Error {
        let hint = match &*self.code {
            _ if self.is_full() && doing.starts_with("write") => return Error::Full,
            "NoSuchBucket" => return Error::store(doing, "the bucket does not exist; create it first"),
            "RequestTimeTooSkewed" => "set this machine's clock".to_owned(),
            "InvalidObjectState" => "move the repository to a storage class that needs no thawing".to_owned(),
            "AuthorizationHeaderMalformed"
            | "PermanentRedirect"
            | "InvalidRegion"
            | "IllegalLocationConstraintException" => {
                let region = self.region.as_deref().unwrap_or("REGION");
                format!("repeat `weft backup init` with --region {region}, and that region's --endpoint")
            }
            _ if self.is_throttling() => "try again later, or with a longer --retry-for".to_owned(),
            _ if [401, 403].contains(&self.status.as_u16()) => return Error::Denied { doing, cause: self.to_string() },
            "" if self.status.is_client_error() || self.status.is_redirection() => {
                "check that --endpoint is the server's S3 address, with the right one of http and https".to_owned()
            }
            _ => return Error::store(doing, self),
        };
        Error::store(doing, format!("{self}; {hint}"))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&*self.code, &*self.message) {
            ("", _) => write!(f, "the server answers {}", self.status),
            (code, "") => f.write_str(code),
            (code, message) => write!(f, "{code}: {message}"),
        }
    }
}

impl std::error::Error for Refusal {}
