//! The replications that VMs inherit from a pattern.
//!
//! A VM gets its replication without the other side, so that health reports it if that side cannot be reached. Guarantees: only an
//! administrator's command turns the direction of a promoted VM.

use super::{Destination, Replication, Role, Site};
use crate::error::{Error, Result};
use crate::path::TreePath;
use crate::pattern::{Job, Origin};
use crate::series::Interval;
use crate::settings::{self, Setting};
use crate::snapshots;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weft_volume::Volume;

#[derive(Serialize, Deserialize)]
struct Pattern(Replication);

impl Setting for Pattern {
    const KIND: &str = "since.pattern.replication";

    fn path(&self) -> &TreePath {
        &self.0.path
    }
}

impl Replication {
    /// # Errors
    /// When the cluster does not answer.
    pub async fn patterns(volume: &Volume) -> Result<Vec<Self>> {
        Ok(settings::all(volume).await?.into_iter().map(|Pattern(replication)| replication).collect())
    }

    /// Stores a pattern, and returns it with whether it has changed.
    ///
    /// # Errors
    /// When its directory is missing, or it has another peer.
    pub async fn add_pattern(
        (here, there): (&Volume, &Volume),
        path: &TreePath,
        every: Interval,
        to: Destination,
    ) -> Result<(Self, bool)> {
        let peer = Site::of(there).await?;
        if peer == Site::of(here).await? {
            return Err(Error::ToItself);
        }
        Job::Replication.covered(here, path).await?;
        let stored = settings::find(here, path).await?.map(|Pattern(stored)| stored);
        if stored.as_ref().is_some_and(|stored| stored.peer != peer) {
            return Err(Error::OtherPeer(path.clone()));
        }
        let pattern = Self {
            path: path.clone(),
            every,
            role: Role::Sends(to),
            peer,
            is_superseded: false,
            bases: Vec::new(),
            origin: Origin::Own,
            is_unannounced: false,
        };
        settings::store_value(here, &Pattern(pattern.clone())).await?;
        let is_changed = stored.as_ref() != Some(&pattern);
        Ok((pattern, is_changed))
    }

    /// Its VMs keep their replications.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn remove_pattern(&self, volume: &Volume) -> Result {
        Job::Replication.end_exemptions(volume, &self.path).await?;
        settings::remove(volume, &Pattern(self.clone())).await
    }

    /// Gives one VM the settings of this pattern on both sides, also after its promotion. Returns whether either side has changed.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub async fn add_vm(&self, sides: (&Volume, &Volume), path: &TreePath) -> Result<bool> {
        let to = self.destination().ok_or_else(|| Error::Receives(path.clone()))?;
        Job::Replication.end_exemption(sides.0, path).await?;
        Self::add_from(Origin::Inherited, sides, path, self.every, to.clone()).await
    }

    /// The same for a VM that the administrator has not named.
    ///
    /// # Errors
    /// Also when the other side has live files at the path that it does not replicate.
    pub async fn add_unnamed_vm(&self, sides: (&Volume, &Volume), path: &TreePath) -> Result<bool> {
        // `weft ha` would no longer start that VM, and the promotion of the pattern would replace it.
        if settings::find::<Self>(sides.1, path).await?.is_none() && snapshots::exists(sides.1, path).await? {
            return Err(Error::PeerHasPath(path.clone()));
        }
        self.add_vm(sides, path).await
    }

    /// Gives each VM that this pattern covers its replication on this side. Returns those of deleted VMs, which are to be ended.
    ///
    /// # Errors
    /// When the pattern's directory is missing, or the cluster does not answer.
    pub async fn hand_down(&self, here: &Volume) -> Result<Vec<Self>> {
        let below = Self::all(here).await?.into_iter().filter(|one| one.path.matches(&self.path));
        let mut stored: BTreeMap<TreePath, Self> = below.map(|one| (one.path.clone(), one)).collect();
        let is_due = |old: &Option<Self>| {
            old.as_ref().is_none_or(|old| {
                old.is_inherited_sender() && !old.is_superseded && (old.every, &old.role) != (self.every, &self.role)
            })
        };
        for path in Job::Replication.covered(here, &self.path).await? {
            if !is_due(&stored.remove(&path)) {
                continue;
            }
            // An administrator may have changed the VM's replication since the listing.
            let old = settings::find(here, &path).await?;
            if is_due(&old) {
                let bases = old.map(|old| old.bases).unwrap_or_default();
                let new = Self { path, bases, origin: Origin::Inherited, is_unannounced: true, ..self.clone() };
                settings::store(here, &new).await?;
            }
        }
        Ok(stored.into_values().filter(Self::is_inherited_sender).collect())
    }

    #[must_use]
    pub fn is_inherited_sender(&self) -> bool {
        self.origin == Origin::Inherited && self.destination().is_some()
    }

    /// Tells the other side of a replication that a pattern has made or changed.
    ///
    /// # Errors
    /// As [`Self::add_unnamed_vm`].
    pub async fn announce(&self, (here, there): (&Volume, &Volume)) -> Result {
        if !self.is_unannounced {
            return Ok(());
        }
        self.add_unnamed_vm((here, there), &self.path).await.map(drop)
    }

    /// For a deleted VM: ends the replication on the other side, which would otherwise report it as late. The copies stay.
    ///
    /// # Errors
    /// As [`Self::remove`].
    pub async fn end_receiving(&self, (here, there): (&Volume, &Volume)) -> Result {
        let this = Site::of(here).await?;
        let theirs = settings::find::<Self>(there, &self.path).await?;
        let Some(theirs) = theirs.filter(|theirs| theirs.role == Role::Receives && theirs.peer == this) else {
            return Ok(());
        };
        // A pattern from a fail-back must not send the outdated live files of that side.
        if snapshots::exists(there, &self.path).await? {
            Job::Replication.exempt(there, &self.path).await?;
        }
        theirs.remove(there).await
    }
}
