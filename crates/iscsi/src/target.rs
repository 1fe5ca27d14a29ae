//! A target: its units, and the one session that each initiator port may have.

use crate::chap::Challenge;
use crate::login::{Established, Login, Policy, Progress, Purpose};
use crate::lun::{Lun, LunNumber};
use crate::pdu::{Framing, Pdu};
use crate::session;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use weft_client::Client;
use weft_export::{Budget, CLIENT_PATIENCE, Input, Socket, violation};
use weft_scsi::command::Question;
use weft_scsi::inquiry::{self, Port};
use weft_scsi::{Command, Nexus, Sense, pages};

/// One address of the target, which is a portal group of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Portal {
    pub address: SocketAddr,
    pub group: u16,
}

pub struct Target {
    pub(crate) client: Client,
    pub(crate) policy: Policy,
    pub(crate) portals: Vec<Portal>,
    luns: BTreeMap<LunNumber, Rc<Lun>>,
    /// Each with what ends its connection.
    sessions: RefCell<BTreeMap<Nexus, Rc<Notify>>>,
    last_handle: Cell<u16>,
    /// For data that are read, or that the target asks for. Commands wait for it, and the reader of a connection never does.
    pub(crate) transfers: Budget,
}

pub(crate) async fn read_pdu(input: &mut Input, framing: Framing) -> io::Result<Pdu> {
    let header = input.begin().await?;
    let rest = input.take(framing.rest_bytes(&header).map_err(violation)?).await?;
    framing.decode(header, rest).map_err(violation)
}

/// A session with the units, until it is dropped or another one of its initiator port replaces it.
struct Attachment<'a> {
    target: &'a Target,
    nexus: Nexus,
    end: Rc<Notify>,
}

impl Drop for Attachment<'_> {
    fn drop(&mut self) {
        let mut sessions = self.target.sessions.borrow_mut();
        if sessions.get(&self.nexus).is_some_and(|end| Rc::ptr_eq(end, &self.end)) {
            sessions.remove(&self.nexus);
            self.target.luns.values().for_each(|lun| lun.unit.borrow_mut().detach(&self.nexus));
        }
    }
}

impl Target {
    #[must_use]
    pub fn new(client: Client, policy: Policy, portals: Vec<Portal>, luns: BTreeMap<LunNumber, Rc<Lun>>) -> Rc<Self> {
        Rc::new(Self {
            client,
            policy,
            portals,
            luns,
            sessions: RefCell::default(),
            last_handle: Cell::new(0),
            transfers: Budget::of_service(),
        })
    }

    #[must_use]
    pub const fn luns(&self) -> &BTreeMap<LunNumber, Rc<Lun>> {
        &self.luns
    }

    /// Serves one connection to its end.
    ///
    /// # Errors
    /// When the connection fails, the login is refused, or the initiator breaks the protocol.
    pub async fn serve(self: &Rc<Self>, mut socket: Socket, portal_group: u16, budget: Budget) -> io::Result<()> {
        let mut input = Input::new(socket.clone());
        let established =
            tokio::time::timeout(CLIENT_PATIENCE, self.log_in(&mut input, &mut socket, portal_group)).await??;
        if established.purpose == Purpose::Discovery {
            return session::run(self, established, input, socket, budget).await;
        }
        let attachment = self.attach(&established.nexus);
        tracing::info!(initiator = established.nexus.initiator, "an initiator has logged in");
        tokio::select! {
            biased;
            () = attachment.end.notified() => Ok(()),
            outcome = session::run(self, established, input, socket, budget) => outcome,
        }
    }

    async fn log_in(&self, input: &mut Input, socket: &mut Socket, portal_group: u16) -> io::Result<Established> {
        let mut random = [0; 17];
        rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty())?;
        let [id, bytes @ ..] = random;
        let mut login = Login::new(&self.policy, portal_group, Challenge { id, bytes });
        self.last_handle.set(self.last_handle.get().checked_add(1).unwrap_or(1));
        let handle = self.last_handle.get();
        loop {
            let (response, progress) = login.step(&read_pdu(input, Framing::LOGIN).await?, handle);
            socket.write_all(&Framing::LOGIN.encode(response).concat()).await?;
            match progress {
                Progress::GoesOn => {}
                Progress::Established(established) => return Ok(established),
                Progress::Refused(why) => return Err(violation(format!("the login was refused: {why}"))),
            }
        }
    }

    fn attach(&self, nexus: &Nexus) -> Attachment<'_> {
        let end = Rc::new(Notify::new());
        if let Some(former) = self.sessions.borrow_mut().insert(nexus.clone(), Rc::clone(&end)) {
            former.notify_one();
        }
        self.luns.values().for_each(|lun| lun.unit.borrow_mut().attach(nexus));
        Attachment { target: self, nexus: nexus.clone(), end }
    }

    /// For a cold reset, whose own session ends when it has sent its response.
    pub(crate) fn end_sessions_but(&self, own: &Nexus) {
        self.sessions.borrow().iter().filter(|(nexus, _)| *nexus != own).for_each(|(_, end)| end.notify_one());
    }

    /// REPORT LUNS, and every command to a LUN without a unit.
    pub(crate) fn answer(&self, command: &Command, nexus: &Nexus) -> Result<Vec<u8>, Sense> {
        match *command {
            Command::Ask { question: Question::Luns { only_well_known }, .. } => {
                Ok(pages::luns(self.luns.keys().filter(|_| !only_well_known).map(|number| number.0)))
            }
            Command::Ask { question: Question::Inquiry { page }, .. } => {
                inquiry::answer(page, None, Port { target: &self.policy.target, number: nexus.target_port })
            }
            Command::Ask { question: Question::Sense { .. }, .. } => Ok(Sense::NO_SUCH_UNIT.encode().to_vec()),
            _ => Err(Sense::NO_SUCH_UNIT),
        }
    }
}
