//! This machine's key and certificate: another key in time, and a certificate of whom the cluster trusts (decisions 0042, 0043).
//!
//! Guarantees: what is new is saved before it is used. Must not know: why the authority changes.

use crate::identity::{CREDENTIALS_FILE, Identity};
use crate::shell::control::Control;
use crate::shell::quic::QuicNetwork;
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use weft_proto::control::{ControlReply, ControlRequest};
use weft_transport::ca::MemberKey;
use weft_types::limits::KEY_RENEWED_AFTER_HOURS;
use weft_types::{AuthorityId, ErrorKind};

/// One attempt; whoever follows tries again.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// Whoever makes another key waits for its commit.
const KEY_DEADLINE: Duration = Duration::from_secs(10);
/// A file that was written lately holds a young key. The clock that says so may be wrong: then the cluster is asked too often, or
/// a month later.
const YOUNG_HOURS: u32 = 30 * 24;

fn written(directory: &Path) -> Option<SystemTime> {
    std::fs::metadata(directory.join(CREDENTIALS_FILE)).and_then(|file| file.modified()).ok()
}

pub struct Renewal {
    /// Where the identity lies.
    directory: PathBuf,
    identity: RefCell<Identity>,
    network: Rc<QuicNetwork>,
    /// When the file was last written, as of the last look.
    written: Cell<Option<SystemTime>>,
}

impl Renewal {
    pub fn new(directory: PathBuf, identity: Identity, network: Rc<QuicNetwork>) -> Self {
        let written = Cell::new(written(&directory));
        Self { directory, identity: RefCell::new(identity), network, written }
    }

    pub fn identity(&self) -> &RefCell<Identity> {
        &self.identity
    }

    pub fn directory(&self) -> &PathBuf {
        &self.directory
    }

    /// Does the next step towards what the map says, if there is one. Whether nothing is left to do.
    pub async fn follow(&self, control: &Control, wanted: &[AuthorityId]) -> bool {
        let now = self.identity.borrow().credentials.clone();
        let has = now.authority_ids();
        if wanted.len() < 2 && (wanted.is_empty() || wanted == has) {
            return true;
        }
        let Ok(signing_request) = now.signing_request() else { return true };
        let request = ControlRequest::RenewCertificate { signing_request, trusts: has.clone() };
        match control.try_once(request, ASK_DEADLINE).await {
            Ok(ControlReply::CertificateRenewed { certificate, authorities }) if wanted != has => {
                if let Err(why) = self.install(&certificate, &authorities) {
                    tracing::warn!(%why, "this machine's certificate was not renewed");
                }
            }
            Ok(ControlReply::CertificateRenewed { .. }) => {}
            Ok(other) => tracing::warn!(?other, "this machine's certificate was not renewed"),
            Err(why) => tracing::debug!(%why, "this machine's certificate is renewed later"),
        }
        false
    }

    /// Makes another key when the cluster says that this one is old.
    pub async fn renew_in_time(&self, control: &Control) {
        let is_young =
            |written: SystemTime| written.elapsed().is_ok_and(|age| age < weft_local::clock::key_hour() * YOUNG_HOURS);
        if self.written.get().is_some_and(is_young) {
            return;
        }
        let age = control.try_once(ControlRequest::KeyAge, ASK_DEADLINE).await;
        if !matches!(age, Ok(ControlReply::KeyAge { hours }) if hours >= KEY_RENEWED_AFTER_HOURS) {
            return;
        }
        // Where nothing can be saved each look would leave a key behind that nobody has. The old one is good for as long as it is used.
        let is_kept = self.identity.borrow().credentials.save(&self.directory.join(CREDENTIALS_FILE));
        let changed = match is_kept {
            Ok(()) => self.change_key(control, KEY_DEADLINE).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match changed {
            Ok(()) => tracing::info!("this machine has generated a new key"),
            Err(why) => tracing::warn!(%why, "this machine keeps its old key, and tries again"),
        }
    }

    /// Makes another key for this machine. The one before stays good until it is revoked, or a year old.
    ///
    /// # Errors
    /// When the cluster refuses, or the identity cannot be saved; the old one is as good as before then.
    pub async fn change_key(&self, control: &Control, patience: Duration) -> Result<(), ErrorKind> {
        let text = |error: &dyn std::fmt::Display| ErrorKind::Io(error.to_string());
        let key = MemberKey::generate().map_err(|error| text(&error))?;
        let signing_request = key.signing_request().map_err(|error| text(&error))?;
        let request = || ControlRequest::AnotherKey { signing_request: signing_request.clone() };
        let (certificate, authorities) = match control.call(Some(patience), request).await? {
            ControlReply::CertificateRenewed { certificate, authorities } => (certificate, authorities),
            ControlReply::Refused(why) => return Err(why),
            other => return Err(ErrorKind::Io(format!("unexpected answer {other:?}"))),
        };
        let authorities: Vec<&[u8]> = authorities.iter().map(Vec::as_slice).collect();
        let before = self.identity.borrow().credentials.clone();
        let credentials =
            key.into_credentials_after(&before, &certificate, &authorities).map_err(|error| text(&error))?;
        let renewed = Identity { credentials, ..self.identity.borrow().clone() };
        renewed.save(&self.directory).map_err(|error| text(&error))?;
        self.adopt(renewed).map_err(ErrorKind::Io)
    }

    /// Another command may have given this machine another key, or another certificate.
    pub fn look_at_file(&self) {
        let written = written(&self.directory);
        if self.written.replace(written) == written {
            return;
        }
        let Ok(saved) = Identity::load(&self.directory) else { return };
        let (has, now) = (self.identity.borrow().credentials.key(), saved.credentials.key());
        if saved.cluster != self.identity.borrow().cluster {
            return;
        }
        let trusted = self.identity.borrow().credentials.authority_ids();
        if has == now && saved.credentials.authority_ids().iter().any(|authority| !trusted.contains(authority)) {
            match self.network.renew(&saved.credentials) {
                Ok(()) => self.identity.borrow_mut().credentials = saved.credentials,
                Err(why) => tracing::warn!(%why, "this machine's new certificate is not used yet"),
            }
        } else if has != now {
            match self.adopt(saved) {
                Ok(()) => tracing::info!(key = %now, "this machine has a new key"),
                Err(why) => tracing::warn!(%why, "this machine's new key is not used yet"),
            }
        }
    }

    /// While no leader answers: `weft cluster readdress` may have written where the nodes are now.
    pub fn look_for_addresses(&self, control: &Control) {
        if control.is_searching()
            && let Ok(saved) = Identity::load(&self.directory)
        {
            control.also_try(&saved.control_addresses);
        }
    }

    /// So that the next start finds the cluster, also when none of the nodes is left that this machine joined.
    pub fn save_addresses(&self, control: &Control) {
        if !control.is_searching()
            && let Err(error) = self.identity.borrow_mut().note_addresses(&self.directory, &control.known())
        {
            // An identity that lies where we may not write is still good.
            tracing::debug!(%error, "the addresses of the cluster's nodes were not saved");
        }
    }

    /// From now on, and on all connections.
    fn adopt(&self, identity: Identity) -> Result<(), String> {
        self.network.renew(&identity.credentials).map_err(|error| error.to_string())?;
        self.network.dial_anew();
        *self.identity.borrow_mut() = identity;
        Ok(())
    }

    fn install(&self, certificate: &[u8], authorities: &[Vec<u8>]) -> Result<(), String> {
        let mut renewed = self.identity.borrow().clone();
        renewed.credentials = renewed.credentials.renewed(certificate, authorities).map_err(|e| e.to_string())?;
        renewed.save(&self.directory).map_err(|e| e.to_string())?;
        self.network.renew(&renewed.credentials).map_err(|e| e.to_string())?;
        *self.identity.borrow_mut() = renewed;
        tracing::info!("this machine has a new certificate");
        Ok(())
    }
}
