//! This node's id, addresses, credentials and incarnation.
//!
//! Guarantees: a change of `node.json` is durable before it is visible. Must not know: other nodes, the metadata.

use super::access::authorization::Caller;
use crate::identity::{IdentityError, NodeIdentity};
use crate::layout::NodeLayout;
use std::cell::{Cell, Ref, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use weft_transport::{Credentials, Hello, HelloRole};
use weft_types::{FeatureLevel, Incarnation, NodeId};

pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    pub(crate) layout: NodeLayout,
    pub(crate) control_address: SocketAddr,
    pub(crate) join_address: SocketAddr,
    identity: RefCell<NodeIdentity>,
    credentials: RefCell<Credentials>,
    /// What every new connection of the control endpoint begins with.
    hello: Rc<Cell<Hello>>,
    incarnation: Cell<Option<Incarnation>>,
}

impl LocalNode {
    pub(crate) fn new(
        layout: NodeLayout,
        identity: NodeIdentity,
        credentials: Credentials,
        hello: Rc<Cell<Hello>>,
        control_address: SocketAddr,
        join_address: SocketAddr,
    ) -> Self {
        Self {
            id: identity.node,
            layout,
            control_address,
            join_address,
            identity: RefCell::new(identity),
            credentials: RefCell::new(credentials),
            hello,
            incarnation: Cell::new(None),
        }
    }

    /// The caller of the requests that this node sends to itself.
    pub(crate) fn as_caller(&self) -> Caller {
        let credentials = self.credentials.borrow();
        let (identity, keys) = (credentials.identity().clone(), vec![credentials.key()]);
        Caller { identity, keys, address: None, features: FeatureLevel::KNOWN }
    }

    pub(crate) fn identity(&self) -> Ref<'_, NodeIdentity> {
        self.identity.borrow()
    }

    /// Changes `node.json`, durably.
    ///
    /// # Errors
    /// When it cannot be written; memory is then unchanged.
    pub(crate) fn change_identity(&self, change: impl FnOnce(&mut NodeIdentity)) -> Result<(), IdentityError> {
        let mut changed = self.identity.borrow().clone();
        change(&mut changed);
        if changed != *self.identity.borrow() {
            changed.save(&self.layout)?;
            *self.identity.borrow_mut() = changed;
        }
        Ok(())
    }

    /// Writes a new incarnation to `node.json` without blocking this thread, which also runs Raft. Nothing else changes that file before the node
    /// is registered.
    ///
    /// # Errors
    /// As [`Self::change_identity`].
    pub(crate) async fn save_incarnation(&self, incarnation: Incarnation) -> Result<(), IdentityError> {
        #[cfg(test)]
        while super::tests::cut::holds_incarnation(self.control_address) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        let (mut changed, layout) = (self.identity.borrow().clone(), self.layout.clone());
        changed.incarnation = incarnation;
        let saving = tokio::task::spawn_blocking(move || changed.save(&layout));
        saving.await.map_err(|error| IdentityError::Io { path: self.layout.identity(), source: error.into() })??;
        self.identity.borrow_mut().incarnation = incarnation;
        Ok(())
    }

    pub(crate) fn credentials(&self) -> Ref<'_, Credentials> {
        self.credentials.borrow()
    }

    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        *self.credentials.borrow_mut() = credentials;
    }

    /// New connections name this incarnation from now on.
    pub(crate) fn set_hello(&self, incarnation: Incarnation) {
        let mut hello = self.hello.get();
        hello.role = HelloRole::Node { node: self.id, incarnation };
        self.hello.set(hello);
    }

    /// `None` until this process has registered and has sent its incarnation to the data thread.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation.get()
    }

    pub(crate) fn set_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.set(Some(incarnation));
    }
}
