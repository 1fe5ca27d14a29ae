//! The CHAP secrets and the TLS key of a service. They lie in root's files on each gateway, because every host that mounts the volume can
//! read its services.

use crate::service::{Protocol, Service};
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use weft_iscsi::{Credentials, Secrets};

/// It has a directory for each service.
pub const SECRETS_DIRECTORY: &str = "/etc/weft/gateway";
/// 96 bits, as RFC 7143 asks for. Windows takes no fewer.
const MIN_SECRET_BYTES: usize = 12;

const WARN_OF_EXPIRY_SECONDS: i64 = 14 * 86_400;

/// Shows whether two gateways admit the same clients. Every host can read it, so 16 bits are all that it tells of a secret.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Fingerprint(u16);

impl Fingerprint {
    fn of(text: &str) -> Self {
        let hash = blake3::hash(text.as_bytes());
        Self(u16::from_be_bytes([hash.as_bytes()[0], hash.as_bytes()[1]]))
    }
}

pub struct Examined {
    pub fingerprint: Fingerprint,
    /// A certificate expires soon, or has expired.
    pub flaw: Option<String>,
}

/// Reads the secrets that the service needs, if it needs any.
pub fn examine(service: &Service, directory: &Path) -> Result<Option<Examined>, String> {
    match service.protocol {
        Protocol::Nbd { tls: true, .. } => {
            tls(directory)?;
            let [authority, own] = ["ca-cert.pem", "server-cert.pem"].map(|name| directory.join(name));
            let certificates = read(&authority)?.split_whitespace().collect::<String>();
            Ok(Some(Examined {
                fingerprint: Fingerprint::of(&certificates),
                flaw: expiry(&own).or_else(|| expiry(&authority)),
            }))
        }
        Protocol::Iscsi { chap: true, .. } => {
            let Secrets { initiator, target } = chap(directory)?;
            let all: Vec<_> = [initiator].into_iter().chain(target).map(|one| (one.user, one.secret)).collect();
            Ok(Some(Examined { fingerprint: Fingerprint::of(&format!("{all:?}")), flaw: None }))
        }
        _ => Ok(None),
    }
}

fn expiry(path: &Path) -> Option<String> {
    let first = CertificateDer::from_pem_slice(read(path).ok()?.as_bytes()).ok()?;
    let end = x509_parser::parse_x509_certificate(&first).ok()?.1.validity().not_after;
    let left_seconds = end.timestamp() - x509_parser::time::ASN1Time::now().timestamp();
    let verb = if left_seconds < 0 { "expired" } else { "expires" };
    (left_seconds < WARN_OF_EXPIRY_SECONDS)
        .then(|| format!("{} {verb} on {end}: renew it, and move the service", path.display()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChapFile {
    user: String,
    secret: String,
    target_user: Option<String>,
    target_secret: Option<String>,
}

fn read(path: &Path) -> Result<String, String> {
    weft_local::text::read(path)
        .map_err(|error| format!("could not read {}: {error}; GATEWAYS.md says what it has to hold", path.display()))
}

fn read_private(path: &Path) -> Result<String, String> {
    if path.metadata().is_ok_and(|file| file.mode() & 0o077 != 0) {
        return Err(format!("other users can read {0}: run `chmod 600 {0}`", path.display()));
    }
    read(path)
}

pub fn chap(directory: &Path) -> Result<Secrets, String> {
    let path = directory.join("chap.toml");
    let wrong = |why: &str| format!("{} is not valid: {why}", path.display());
    // The parser's own message would quote the line with the secret.
    let text = read_private(&path)?;
    let file: ChapFile = toml::from_str(&text).map_err(|error| {
        let before = error.span().filter(|span| span.end > 0).and_then(|span| text.get(..span.start));
        let place = before.map(|before| format!("see line {}; ", before.split('\n').count())).unwrap_or_default();
        wrong(&format!("{place}write user = \"NAME\" and secret = \"SECRET\", each on a line"))
    })?;
    if file.user.is_empty() || file.target_user.as_deref() == Some("") {
        return Err(wrong("a user's name is empty, so no client could log in"));
    }
    if [Some(&file.secret), file.target_secret.as_ref()]
        .into_iter()
        .flatten()
        .any(|secret| secret.len() < MIN_SECRET_BYTES)
    {
        return Err(wrong(&format!("a secret needs at least {MIN_SECRET_BYTES} characters")));
    }
    let target = match (file.target_user, file.target_secret) {
        (None, None) => None,
        (Some(user), Some(secret)) if secret != file.secret => Some(Credentials { user, secret }),
        _ => return Err(wrong("mutual CHAP needs target_user, and a target_secret that differs from secret")),
    };
    Ok(Secrets { initiator: Credentials { user: file.user, secret: file.secret }, target })
}

/// The files have the names that QEMU and libnbd use. Every client needs a certificate of the authority.
pub fn tls(directory: &Path) -> Result<TlsAcceptor, String> {
    let wrong =
        |name: &str, why: &dyn std::fmt::Display| format!("{} is not valid: {why}", directory.join(name).display());
    let certificates = |name: &str| {
        let text = read(&directory.join(name))?;
        CertificateDer::pem_slice_iter(text.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| wrong(name, &error))
    };
    let [authority, certificate, key] = ["ca-cert.pem", "server-cert.pem", "server-key.pem"];
    let (provider, mut roots) =
        (Arc::new(rustls::crypto::aws_lc_rs::default_provider()), rustls::RootCertStore::empty());
    roots.add_parsable_certificates(certificates(authority)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
        .build()
        .map_err(|error| wrong(authority, &error))?;
    let private = PrivateKeyDer::from_pem_slice(read_private(&directory.join(key))?.as_bytes())
        .map_err(|error| wrong(key, &error))?;
    let builder = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let config = builder
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(certificate)?, private)
        .map_err(|error| wrong(certificate, &error))?;
    Ok(Arc::new(config).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_file_from_windows_is_read_and_no_refusal_quotes_the_secret() {
        let directory = tempfile::tempdir().unwrap();
        let with = |text: &str, mode| {
            let path = directory.path().join("chap.toml");
            fs::write(&path, text).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode))).unwrap();
            chap(directory.path()).map(|secrets| secrets.initiator.secret)
        };
        let good = "\u{feff}user = \"host\"\r\nsecret = \"swordfish-123\"\r\n";
        assert_eq!(with(good, 0o600).unwrap(), "swordfish-123");
        let same_twice = format!("{good}target_user = \"san\"\ntarget_secret = \"swordfish-123\"");
        for (text, mode, says) in [
            (good, 0o644, "chmod 600"),
            ("user = host\nsecret = swordfish-123", 0o600, "each on a line"),
            ("user = \"host\"\nsecret = swordfish-123", 0o600, "line 2"),
            ("user = \"\"\nsecret = \"swordfish-123\"", 0o600, "name is empty"),
            ("user = \"host\"\nsecret = \"swordfish\"", 0o600, "at least 12"),
            (&same_twice, 0o600, "differs"),
        ] {
            let refusal = with(text, mode).unwrap_err();
            assert!(refusal.contains(says) && !refusal.contains("swordfish"), "{refusal}");
        }
    }
}
