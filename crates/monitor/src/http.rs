//! Who may ask for what, over HTTP.
//!
//! Guarantees: only GET and HEAD; nothing of the cluster is told without the password where there is one, but whether it is healthy; without one only
//! root's programs on this machine learn the names of files, and no page of another site in its browser; connections are few and end. Must not know: what is shown.

use crate::exposition::Format;
use crate::images::Images;
use crate::memory::Memory;
use crate::metrics::{self, FileNames};
use crate::picture::{Day, Picture};
use crate::vms::Surveyor;
use crate::vms::views::View;
use base64::Engine as _;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::{IpAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Users' log filters name this, so it does not follow the module path.
const LOG_TARGET: &str = "weft::monitor::http";

const MOST_CONNECTIONS: usize = 64;
/// Of a connection, whatever is asked on it.
const LONGEST_CONNECTION: Duration = Duration::from_secs(120);
const LONGEST_HEADER: Duration = Duration::from_secs(10);
/// A browser runs and shows what comes from here, and nothing else.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// One script, so that the page is whole or absent. Each part uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("page/format.js"),
    include_str!("page/view.js"),
    include_str!("page/table.js"),
    include_str!("page/chart.js"),
    include_str!("page/sections.js"),
    include_str!("page/vms.js"),
    include_str!("page/page.js"),
);

struct Door {
    memory: Arc<Mutex<Memory>>,
    images: Images,
    vms: Surveyor,
    /// Its hash: comparing that takes as long whatever is wrong.
    password: Option<blake3::Hash>,
}

/// For ever, unless something fails.
pub fn serve(
    listener: TcpListener,
    memory: &Arc<Mutex<Memory>>,
    (images, vms): (Images, Surveyor),
    password: Option<String>,
) {
    let door = Arc::new(Door {
        memory: Arc::clone(memory),
        images,
        vms,
        password: password.map(|p| blake3::hash(p.as_bytes())),
    });
    let served = listener.set_nonblocking(true).and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(accept(listener, door))
    });
    if let Err(error) = served {
        tracing::error!(target: LOG_TARGET, %error, "the HTTP server has stopped");
    }
}

async fn accept(listener: TcpListener, door: Arc<Door>) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let places = Arc::new(Semaphore::new(MOST_CONNECTIONS));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return Ok(()) };
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Too many files are open, say.
                tracing::warn!(target: LOG_TARGET, %error, "a connection was not accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let is_trusted =
            door.password.is_none() && stream.local_addr().is_ok_and(|own| crate::local_user::is_trusted(peer, own));
        let door = Arc::clone(&door);
        tokio::spawn(async move {
            let service = service_fn(move |request| {
                let answer = door.answer(&request, is_trusted);
                async move { Ok::<_, Infallible>(answer) }
            });
            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(LONGEST_HEADER);
            // How a connection ends concerns nobody.
            let _ =
                tokio::time::timeout(LONGEST_CONNECTION, http.serve_connection(TokioIo::new(stream), service)).await;
            drop(place);
        });
    }
}

impl Door {
    fn answer(&self, request: &Request<Incoming>, is_trusted: bool) -> Response<Full<Bytes>> {
        let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
        let method = request.method();
        if method != Method::GET && method != Method::HEAD {
            return plain(StatusCode::METHOD_NOT_ALLOWED, "the monitor is read-only; use `weft` to make changes\n");
        }
        let lets_in = match &self.password {
            Some(password) => {
                header(header::AUTHORIZATION).and_then(told).is_some_and(|told| blake3::hash(&told) == *password)
            }
            // A page of another site reaches this address by a name of its own.
            None => header(header::HOST).is_none_or(names_this_machine),
        };
        let path = request.uri().path();
        let file_names = if is_trusted || self.password.is_some() { FileNames::Shown } else { FileNames::Hidden };
        if path == "/health" {
            return self.health(lets_in && file_names == FileNames::Shown);
        }
        if !lets_in {
            return if self.password.is_some() {
                let mut answer =
                    plain(StatusCode::UNAUTHORIZED, "the password is in the file that --token-file names\n");
                let wanted = HeaderValue::from_static("Basic realm=\"Weft\", charset=\"UTF-8\"");
                answer.headers_mut().insert(header::WWW_AUTHENTICATE, wanted);
                answer
            } else {
                plain(
                    StatusCode::FORBIDDEN,
                    "use 127.0.0.1 or localhost in the URL, or set a password with --token-file\n",
                )
            };
        }
        if file_names == FileNames::Hidden && path != "/metrics" {
            return plain(
                StatusCode::FORBIDDEN,
                "only root sees the page, because it names files: connect as root, or set a password with --token-file\n",
            );
        }
        match path {
            "/" => told_as("text/html; charset=utf-8", include_str!("page/index.html")),
            "/page.js" => told_as("text/javascript; charset=utf-8", SCRIPT),
            "/page.css" => told_as("text/css; charset=utf-8", include_str!("page/page.css")),
            "/status.json" => self.look(|memory| json(&Picture::of(memory))),
            "/history.json" => self.look(|memory| json(&Day::of(memory))),
            "/images.json" => json(&*self.images.latest()),
            "/vms.json" => {
                self.vms.want();
                let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
                let only = query.find_map(|(key, value)| (key == "vm").then_some(value));
                self.look(|memory| json(&View::of(memory, only.as_deref())))
            }
            "/metrics" => {
                let format = Format::accepted_by(header(header::ACCEPT));
                self.look(|memory| told_as(format.content_type(), metrics::text(memory, format, file_names)))
            }
            _ => plain(
                StatusCode::NOT_FOUND,
                "there are /, /health, /metrics, /status.json, /vms.json, /images.json and /history.json\n",
            ),
        }
    }

    fn look(&self, show: impl FnOnce(&Memory) -> Response<Full<Bytes>>) -> Response<Full<Bytes>> {
        match self.memory.lock() {
            Ok(memory) => show(&memory),
            Err(_) => plain(StatusCode::INTERNAL_SERVER_ERROR, "the monitor has failed: see its log\n"),
        }
    }

    /// For load balancers and Nagios. Why it is so, only those hear who are let in.
    fn health(&self, lets_in: bool) -> Response<Full<Bytes>> {
        self.look(|memory| {
            let (status, text) = match (memory.is_healthy(), memory.is_as_planned()) {
                (true, _) if memory.is_client => {
                    (StatusCode::OK, "unknown: a client's identity cannot see everything\n")
                }
                (true, _) => (StatusCode::OK, "healthy\n"),
                (false, true) => (StatusCode::OK, "in maintenance\n"),
                (false, false) => (StatusCode::SERVICE_UNAVAILABLE, "NOT healthy\n"),
            };
            let mut text = text.to_owned();
            if lets_in {
                text.extend(memory.open.iter().map(|(finding, _)| format!("- {}\n", finding.what)));
            }
            plain(status, text)
        })
    }
}

/// The password of an `Authorization`: `Bearer PASSWORD`, or `Basic` with any user.
fn told(authorization: &str) -> Option<Vec<u8>> {
    let (scheme, rest) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.trim().as_bytes().to_vec());
    }
    let pair = base64::engine::general_purpose::STANDARD.decode(rest.trim()).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| pair[colon + 1..].to_vec())
}

/// Whether a `Host` is a loopback address or `localhost`. A guest with QEMU's user networking reaches the loopback address as 10.0.2.2.
fn names_this_machine(host: &str) -> bool {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()))
        .map_or(host, |(name, _)| name);
    let name = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn json(value: &impl serde::Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_string(value) {
        Ok(json) => told_as("application/json", json),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut answer = told_as("text/plain; charset=utf-8", text);
    *answer.status_mut() = status;
    answer
}

fn told_as(kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(body.into()));
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    answer.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_comes_in_either_way() {
        // printf 'anybody:se:cret' | base64
        for right in ["Bearer se:cret", "basic YW55Ym9keTpzZTpjcmV0", "bearer  se:cret "] {
            assert_eq!(told(right).as_deref(), Some(&b"se:cret"[..]), "{right}");
        }
        for wrong in ["", "Basic", "Basic !!", "Digest se:cret", "Basic YWJj"] {
            assert_eq!(told(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn without_a_password_only_an_address_is_answered() {
        for host in ["127.0.0.1:9470", "127.0.0.1", "localhost", "LOCALHOST:80", "[::1]:9470", "[::1]"] {
            assert!(names_this_machine(host), "{host}");
        }
        for host in
            ["", "10.0.2.2:9470", "evil.example", "evil.example:9470", "127.0.0.1.evil.example", "localhost.example"]
        {
            assert!(!names_this_machine(host), "{host}");
        }
    }
}
