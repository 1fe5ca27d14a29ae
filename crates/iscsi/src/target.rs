//! A target: its units, and the one session that each initiator port may have.

use crate::chap::Challenge;
use crate::login::{Established, Login, Policy, Progress, Purpose};
use crate::lun::{Lun, LunNumber};
use crate::mutants::{Mutant, planted};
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
use weft_scsi::{Command, Nexus, Sense, UnitId, pages};

/// One address of the target, which is a portal group of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Portal {
    pub address: SocketAddr,
    pub group: u16,
}

/// A LUN as the service defines it.
pub struct Offer {
    pub id: UnitId,
    /// The initiators that see it. Empty means all.
    pub initiators: Vec<String>,
    /// `None` while its image cannot be opened.
    pub lun: Option<Rc<Lun>>,
}

impl Offer {
    fn is_seen_by(&self, nexus: &Nexus) -> bool {
        let is_named = self.initiators.iter().any(|name| name == nexus.initiator_name());
        (self.initiators.is_empty() || is_named || planted(Mutant::IgnoreMask))
            && (self.lun.is_some() || !planted(Mutant::UnopenedIsGone))
    }
}

pub struct Target {
    pub(crate) client: Client,
    pub(crate) policy: Policy,
    pub(crate) portals: Vec<Portal>,
    offers: BTreeMap<LunNumber, Offer>,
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
            self.target.luns().for_each(|lun| lun.unit.borrow_mut().detach(&self.nexus));
        }
    }
}

impl Target {
    #[must_use]
    pub fn new(client: Client, policy: Policy, portals: Vec<Portal>, offers: BTreeMap<LunNumber, Offer>) -> Rc<Self> {
        Rc::new(Self {
            client,
            policy,
            portals,
            offers,
            sessions: RefCell::default(),
            last_handle: Cell::new(0),
            transfers: Budget::of_service(),
        })
    }

    /// Those whose images are open.
    pub fn luns(&self) -> impl Iterator<Item = &Rc<Lun>> {
        self.offers.values().filter_map(|offer| offer.lun.as_ref())
    }

    #[must_use]
    pub fn lun(&self, number: LunNumber) -> Option<&Rc<Lun>> {
        self.offers.get(&number)?.lun.as_ref()
    }

    pub(crate) fn offers_to(&self, nexus: &Nexus) -> impl Iterator<Item = (LunNumber, &Offer)> {
        self.offers.iter().filter(move |(_, offer)| offer.is_seen_by(nexus)).map(|(number, offer)| (*number, offer))
    }

    pub(crate) fn offer_to(&self, nexus: &Nexus, number: LunNumber) -> Option<&Offer> {
        self.offers.get(&number).filter(|offer| offer.is_seen_by(nexus))
    }

    /// Serves one connection to its end.
    ///
    /// # Errors
    /// When the connection fails, the login is refused, or the initiator breaks the protocol.
    pub async fn serve(self: &Rc<Self>, mut socket: Socket, portal_group: u16, budget: Budget) -> io::Result<()> {
        let mut input = Input::new(socket.clone());
        let established =
            tokio::time::timeout(CLIENT_PATIENCE, self.log_in(&mut input, &mut socket, portal_group)).await??;
        socket.set_client_name(established.nexus.initiator_name());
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
        self.luns().for_each(|lun| lun.unit.borrow_mut().attach(nexus));
        Attachment { target: self, nexus: nexus.clone(), end }
    }

    /// For a cold reset, whose own session ends when it has sent its response.
    pub(crate) fn end_sessions_but(&self, own: &Nexus) {
        self.sessions.borrow().iter().filter(|(nexus, _)| *nexus != own).for_each(|(_, end)| end.notify_one());
    }

    /// REPORT LUNS, and every command to a LUN without an open image.
    pub(crate) fn answer(&self, command: &Command, nexus: &Nexus, offer: Option<&Offer>) -> Result<Vec<u8>, Sense> {
        match *command {
            Command::Ask { question: Question::Luns { only_well_known }, .. } => {
                Ok(pages::luns(self.offers_to(nexus).filter(|_| !only_well_known).map(|(number, _)| number.0)))
            }
            Command::Ask { question: Question::Inquiry { page }, .. } => {
                let port = Port { target: &self.policy.target, number: nexus.target_port };
                inquiry::answer(page, offer.map(|offer| offer.id), port)
            }
            Command::Ask { question: Question::Sense { .. }, .. } => Ok(sense_without_image(offer).encode().to_vec()),
            _ => Err(sense_without_image(offer)),
        }
    }
}

pub(crate) const fn sense_without_image(offer: Option<&Offer>) -> Sense {
    if offer.is_some() { Sense::BECOMING_READY } else { Sense::NO_SUCH_UNIT }
}
