//! A small S3 server on a port of its own, whose answers a test can replace. It checks no signature.

use crate::{Location, S3};
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

pub struct Request {
    pub verb: String,
    pub key: String,
    pub query: String,
    /// In lower case.
    pub headers: BTreeMap<String, String>,
}

pub enum Answer {
    Usual,
    Error(u16, &'static str, &'static str),
    Body(u16, &'static str),
    /// The connection stays open.
    Silence,
    /// Half of the body comes, and the connection stays open.
    Half,
    RangeWith200,
    WholeObject,
}

type Rule = Box<dyn FnMut(&Request) -> Answer + Send>;

#[derive(Clone)]
pub struct Server {
    port: u16,
    objects: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    rule: Arc<Mutex<Rule>>,
}

impl Server {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let rule: Rule = Box::new(|_| Answer::Usual);
        let server = Self {
            port: listener.local_addr().unwrap().port(),
            objects: Arc::default(),
            rule: Arc::new(Mutex::new(rule)),
        };
        let serving = server.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let server = serving.clone();
                std::thread::spawn(move || server.serve(&connection));
            }
        });
        server
    }

    pub fn location(&self) -> Location {
        Location::S3(S3 {
            endpoint: format!("http://127.0.0.1:{}", self.port),
            region: "us-east-1".to_owned(),
            bucket: "shop".to_owned(),
            prefix: String::new(),
            access_key_id: "tester".to_owned(),
            secret_access_key: "tester".to_owned(),
            authorities: None,
        })
    }

    pub fn answer(&self, rule: impl FnMut(&Request) -> Answer + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    fn serve(&self, mut connection: &TcpStream) -> Option<()> {
        let mut from = BufReader::new(connection);
        loop {
            let mut lines = (&mut from).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let first = lines.next()?;
            let headers = lines
                .filter_map(|line| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned())));
            let (verb, target) = first.trim_end_matches(" HTTP/1.1").split_once(" /shop")?;
            let (key, query) = target.split_once('?').unwrap_or((target, ""));
            let query = percent_decode_str(query).decode_utf8_lossy().into_owned();
            let request = Request {
                verb: verb.to_owned(),
                key: key.trim_start_matches('/').to_owned(),
                query,
                headers: headers.collect(),
            };
            let mut body = vec![0; request.headers.get("content-length").map_or(Some(0), |bytes| bytes.parse().ok())?];
            from.read_exact(&mut body).ok()?;
            let answer = self.rule.lock().unwrap()(&request);
            let (status, header, body) = match answer {
                Answer::Silence => continue,
                Answer::Error(status, code, message) => (
                    status,
                    String::new(),
                    format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>").into(),
                ),
                Answer::Body(status, body) => (status, String::new(), body.into()),
                _ => self.usual(&request, body, &answer),
            };
            let about = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT";
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n{header}{about}\r\n\r\n", body.len());
            let sent = if verb == "HEAD" { 0 } else { body.len() >> usize::from(matches!(answer, Answer::Half)) };
            connection.write_all(&[head.as_bytes(), &body[..sent]].concat()).ok()?;
        }
    }

    fn usual(
        &self,
        Request { verb, key, query, headers }: &Request,
        body: Vec<u8>,
        answer: &Answer,
    ) -> (u16, String, Vec<u8>) {
        let (mut objects, plain) =
            (self.objects.lock().unwrap(), |status, body: &[u8]| (status, String::new(), body.to_vec()));
        let range = headers.get("range").filter(|_| !matches!(answer, Answer::WholeObject)).and_then(|range| {
            let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
            Some((first.parse::<usize>().ok()?, last.parse::<usize>().ok()?))
        });
        match (&**verb, objects.get(key), range) {
            _ if query.starts_with("versioning") => plain(200, b"<VersioningConfiguration/>"),
            _ if key.is_empty() => {
                let prefix = query.split('&').find_map(|part| part.strip_prefix("prefix=")).unwrap_or_default();
                let rows = objects.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(name, bytes)| {
                    let now = jiff::Timestamp::now();
                    format!(
                        "<Contents><Key>{name}</Key><Size>{}</Size><LastModified>{now}</LastModified></Contents>",
                        bytes.len()
                    )
                });
                plain(200, format!("<ListBucketResult>{}</ListBucketResult>", rows.collect::<String>()).as_bytes())
            }
            ("PUT", Some(_), _) if headers.contains_key("if-none-match") => plain(412, b""),
            ("PUT", ..) => {
                objects.insert(key.clone(), body);
                plain(200, b"")
            }
            ("DELETE", ..) => {
                objects.remove(key);
                plain(204, b"")
            }
            (_, None, _) => plain(404, b"<Error><Code>NoSuchKey</Code></Error>"),
            (_, Some(bytes), None) => plain(200, bytes),
            (_, Some(bytes), Some((first, last))) => {
                let status = if matches!(answer, Answer::RangeWith200) { 200 } else { 206 };
                (
                    status,
                    format!("Content-Range: bytes {first}-{last}/{}\r\n", bytes.len()),
                    bytes[first..=last].to_vec(),
                )
            }
        }
    }
}
