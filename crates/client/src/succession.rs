//! A session that another process goes on with: what the one leaves, and how the next begins.
//!
//! Guarantees: when a session is left nothing of it is under way, everything that was acknowledged is durable, and no number is used
//! twice; as long as the next process has not begun, the one before can go on. Must not know: kernels, and how the two processes talk.

use crate::FileHandle;
use crate::client::Client;
use crate::error::ConnectError;
use crate::files::FileLeft;
use crate::identity::Identity;
use crate::options::ConnectOptions;
use crate::renewal::Renewal;
use crate::shell::control::Control;
use crate::shell::network::Network;
use crate::shell::quic::QuicNetwork;
use crate::shell::session::{Begun, Continued, MountSession, NumbersLeft};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use weft_local::clock::boot_time;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_types::access::Access;
use weft_types::{ErrorKind, MapVersion, RequestNumber, SessionId, SessionKind, VolumeId};

/// A person waits, and guests do not yet.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two looks whether something is under way.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// Which session it is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionName {
    /// As text: whoever reads it may be another release.
    cluster: String,
    session: SessionId,
    volume: VolumeId,
    pub volume_name: String,
    access: Access,
    root_is_nobody: bool,
}

impl Client {
    /// What the next process has to know before this one stops.
    #[must_use]
    pub fn name(&self) -> SessionName {
        SessionName {
            cluster: self.session.cluster.to_string(),
            session: self.session.id,
            volume: self.session.volume.id,
            volume_name: self.session.volume.name.clone(),
            access: self.session.access,
            root_is_nobody: self.session.root_is_nobody,
        }
    }

    /// Makes everything durable that was acknowledged, as far as it is by now: what `rest` then has to do is little.
    ///
    /// # Errors
    /// When the cluster refuses.
    pub async fn prepare_to_rest(&self) -> Result<(), ErrorKind> {
        self.files.bring_home().await
    }

    /// Ends when nothing is under way and everything is durable. From then on the session does nothing by itself, until
    /// [`Self::go_on`]. Nobody must ask anything of it meanwhile.
    ///
    /// # Errors
    /// When the cluster refuses.
    pub async fn rest(&self) -> Result<NumbersLeft, ErrorKind> {
        self.files.set_rest(true);
        loop {
            self.files.bring_home().await?;
            if !self.files.has_errands()
                && let Some(left) = self.session.left()
            {
                return Ok(left);
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// After a rest that nobody made use of.
    pub fn go_on(&self) {
        self.files.set_rest(false);
    }

    /// Another process has the session now: this one lets go of it without a word.
    pub fn leave(&self) {
        self.session.ends();
    }

    /// Goes on with a file that the process before had open.
    ///
    /// # Errors
    /// What the metadata group refuses.
    pub async fn open_after(&self, left: FileLeft) -> Result<FileHandle, ErrorKind> {
        FileHandle::after(&self.files, left).await
    }
}

/// A process that knows the cluster and may go on with a session, and has not begun.
pub struct Successor {
    pub(crate) control: Rc<Control>,
    renewal: Option<Renewal>,
    options: ConnectOptions,
    pub(crate) begun: Begun,
}

impl Successor {
    /// Asks the metadata leader for the session. Nothing changes by it.
    ///
    /// # Errors
    /// When this machine's identity is of another cluster, no leader answers, or the session is not there any more.
    pub async fn prepare(options: &ConnectOptions, name: &SessionName) -> Result<Self, ConnectError> {
        let identity = Identity::load(&options.identity)?;
        if identity.cluster.to_string() != name.cluster {
            return Err(ConnectError::Protocol("the mount belongs to another cluster than this identity".into()));
        }
        let network = QuicNetwork::bind(&identity, options)?;
        let (addresses, kept) = (identity.control_addresses.clone(), Rc::clone(&network) as Rc<dyn Network>);
        let successor = Self::prepare_over(kept, addresses, options, name).await?;
        Ok(Self { renewal: Some(Renewal::new(options.identity.clone(), identity, network)), ..successor })
    }

    /// The same over any network; what tests use.
    ///
    /// # Errors
    /// When no leader answers, or the session is not there any more.
    pub async fn prepare_over(
        network: Rc<dyn Network>,
        control_addresses: Vec<std::net::SocketAddr>,
        options: &ConnectOptions,
        name: &SessionName,
    ) -> Result<Self, ConnectError> {
        let control = Rc::new(Control::new(network, control_addresses, options.fail_after));
        let sent = Cell::new(boot_time());
        let alive = || {
            sent.set(boot_time());
            ControlRequest::SessionHeartbeat { session: name.session, low_water: RequestNumber(0) }
        };
        let silent = |error: ErrorKind| ConnectError::NoLeader(error.to_string());
        match control.call(Some(PATIENCE), alive).await.map_err(silent)? {
            ControlReply::SessionAlive { .. } => {}
            ControlReply::Refused(error) => return Err(ConnectError::Refused(error)),
            other => return Err(ConnectError::Protocol(format!("unexpected answer to a heartbeat: {other:?}"))),
        }
        let map = || ControlRequest::GetMap { volume: Some(name.volume), have: MapVersion(0), wait_ms: 0 };
        let map = match control.call(Some(PATIENCE), map).await.map_err(silent)? {
            ControlReply::Map(map) => *map,
            ControlReply::Refused(error) => return Err(ConnectError::Refused(error)),
            other => return Err(ConnectError::Protocol(format!("unexpected answer to GetMap: {other:?}"))),
        };
        if !map.volumes.iter().any(|record| record.id == name.volume) {
            return Err(ConnectError::NoVolume(name.volume_name.clone()));
        }
        let &SessionName { session: id, volume, access, root_is_nobody, .. } = name;
        let timing = SessionKind::Ordinary.timing();
        let begun = Begun { id, volume, map, access, root_is_nobody, heard: sent.get(), timing };
        Ok(Self { control, renewal: None, options: options.clone(), begun })
    }

    /// Begins. Whoever had the session must not go on.
    ///
    /// # Errors
    /// When the volume was deleted.
    pub fn begin(self, left: &NumbersLeft) -> Result<Client, ConnectError> {
        self.go_on(Continued::HandedOver(left))
    }

    pub(crate) fn go_on(self, before: Continued<'_>) -> Result<Client, ConnectError> {
        let session = MountSession::start(self.control, &self.options, self.begun, Some(before))?;
        Ok(Client::of(session, self.renewal))
    }
}
