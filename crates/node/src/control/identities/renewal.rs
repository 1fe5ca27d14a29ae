//! Renewal of this node's key before it expires, and of its certificate when the authority is rotated (decisions 0042, 0043).
//!
//! Guarantees: new credentials are durable before they are used; an open connection continues until one side rejects it.

use crate::bridge::ToData;
use crate::control::cluster::maps::Maps;
use crate::control::cluster::peers::Peers;
use crate::control::data_link::DataLink;
use crate::control::leader::route::{Retry, Route};
use crate::control::local_node::LocalNode;
use crate::identity::credentials_file;
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::until_multiple_of;
use weft_meta::read;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_raft::MetaGroup;
use weft_transport::ca::MemberKey;
use weft_transport::join::JoinServer;
use weft_transport::{Credentials, Endpoint};
use weft_types::limits::KEY_RENEWED_AFTER_HOURS;

const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// While the authority is exchanged the leader wants to hear how far everybody is.
const TELL_INTERVAL: Duration = Duration::from_secs(1);
/// The nodes of one deployment have keys of one age, and a fault in a renewal must not hit all of them at once. So they take turns, a day apart.
const RENEWAL_DAYS: u64 = 30;

/// The endpoint and the join server present the certificate.
pub(crate) struct Renewal {
    pub(crate) endpoint: Endpoint,
    pub(crate) join_server: Rc<JoinServer>,
    pub(crate) local: Rc<LocalNode>,
    pub(crate) group: MetaGroup,
    pub(crate) peers: Rc<Peers>,
    pub(crate) maps: Rc<Maps>,
    pub(crate) data: Rc<DataLink>,
    pub(crate) route: Rc<Route>,
}

impl Renewal {
    pub(crate) async fn follow(self) {
        let mut maps = self.maps.watch();
        loop {
            let wanted = maps.borrow_and_update().authorities.clone();
            let has = self.local.credentials().authority_ids();
            let changes_authority = wanted.len() > 1 || !wanted.is_empty() && wanted != has;
            let outcome = if self.local.incarnation().is_none() {
                Ok(())
            } else if changes_authority {
                self.renew(wanted != has).await
            } else if self.is_old() {
                self.change_key().await
            } else {
                Ok(())
            };
            if let Err(why) = outcome {
                tracing::warn!(%why, "this node's certificate was not renewed; it is tried again");
            }
            if changes_authority {
                tokio::time::sleep(TELL_INTERVAL).await;
            } else if tokio::time::timeout(until_multiple_of(TELL_INTERVAL), maps.changed())
                .await
                .is_ok_and(|changed| changed.is_err())
            {
                return;
            }
        }
    }

    fn is_old(&self) -> bool {
        let key = self.local.credentials().key();
        let due_hours = KEY_RENEWED_AFTER_HOURS + self.local.id.0 % RENEWAL_DAYS * 24;
        // Should the state not read, others end the node.
        self.group.read(|view| read::key_age(view, key)).is_ok_and(|hours| hours >= due_hours)
    }

    async fn renew(&self, install: bool) -> Result<(), String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let now = self.local.credentials().clone();
        let signing_request = now.signing_request().map_err(|error| text(&error))?;
        let request = ControlRequest::RenewCertificate { signing_request, trusts: now.authority_ids() };
        let (certificate, authorities) = self.ask_for_certificate(request).await?;
        if !install {
            return Ok(());
        }
        let renewed = now.renewed(&certificate, &authorities).map_err(|error| text(&error))?;
        self.install(renewed).await?;
        tracing::info!("this node has a new certificate");
        Ok(())
    }

    /// The one from before is good for as long as somebody may know no other.
    async fn change_key(&self) -> Result<(), String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let now = self.local.credentials().clone();
        let key = MemberKey::generate().map_err(|error| text(&error))?;
        let signing_request = key.signing_request().map_err(|error| text(&error))?;
        let (certificate, authorities) =
            self.ask_for_certificate(ControlRequest::AnotherKey { signing_request }).await?;
        let authorities: Vec<&[u8]> = authorities.iter().map(Vec::as_slice).collect();
        let next = key.into_credentials_after(&now, &certificate, &authorities).map_err(|error| text(&error))?;
        self.install(next).await?;
        // The key from before ends when somebody has seen this one.
        self.peers.dial_anew();
        tracing::info!("this node has a new key");
        Ok(())
    }

    async fn ask_for_certificate(&self, request: ControlRequest) -> Result<(Vec<u8>, Vec<Vec<u8>>), String> {
        match self.route.ask_leader(request, ASK_TIMEOUT, Retry::Always).await? {
            ControlReply::CertificateRenewed { certificate, authorities } => Ok((certificate, authorities)),
            ControlReply::Refused(why) => Err(why.to_string()),
            other => Err(format!("unexpected answer {other:?}")),
        }
    }

    async fn install(&self, credentials: Credentials) -> Result<(), String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        credentials.save(&credentials_file(&self.local.layout)).map_err(|error| text(&error))?;
        self.endpoint.renew(&credentials).map_err(|error| text(&error))?;
        if let Some(second) = &self.peers.second {
            second.renew(&credentials).map_err(|error| text(&error))?;
        }
        self.join_server.renew(&credentials).map_err(|error| text(&error))?;
        self.local.set_credentials(credentials.clone());
        self.data.send(ToData::Credentials(Box::new(credentials))).await;
        Ok(())
    }
}
