//! Which number and identifier an image gets as a LUN (design 11.8).
//!
//! Guarantees: an image gets back what it had, also after a rollback or at another site; a copy of it does not; no other disk gets a number
//! that a service has used, unless the administrator chooses it.

use crate::mutants::{Mutant, planted};
use crate::service::{Unit, is_in_snapshot, random};
use serde::{Deserialize, Serialize};
use weft_client::Client;
use weft_iscsi::LunNumber;
use weft_proto::namespace::XattrMode;
use weft_scsi::UnitId;
use weft_types::limits::MAX_XATTR_VALUE_BYTES;
use weft_types::{ErrorKind, InodeNumber};

/// Not below `trusted.weft.`, which streams and backups leave out.
pub const LABEL_ATTRIBUTE: &[u8] = b"trusted.weft-lun";

/// What an image records of being a LUN. Snapshots, clones and backups copy it with the file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Label {
    id: UnitId,
    lun: LunNumber,
    path: String,
    /// The cluster and the volume in which `inode` is the labelled file.
    home: String,
    inode: InodeNumber,
    /// Its mask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    initiators: Vec<String>,
}

/// The label that a file has for itself, and not as the copy of another.
#[derive(Clone, Debug)]
pub struct OwnLabel(Label);

impl OwnLabel {
    #[must_use]
    pub fn of(stored: &[u8], path: &str, inode: InodeNumber) -> Option<Self> {
        let label =
            serde_json::from_slice::<Label>(stored).ok().filter(|label| label.inode == inode || label.path == path)?;
        Some(Self(Label { path: path.to_owned(), ..label }))
    }

    /// What to store on the file that a rollback has put in its place. `None` if that came back as another disk.
    #[must_use]
    pub fn for_successor(self, its_own: Option<&[u8]>, inode: InodeNumber) -> Option<Vec<u8>> {
        let its_own = its_own.and_then(|stored| serde_json::from_slice::<Label>(stored).ok());
        // The file may have got another identifier by `--id` since the snapshot.
        let was_this_file =
            |label: &Label| (&label.home, label.inode, &label.path) == (&self.0.home, self.0.inode, &self.0.path);
        let is_same_disk = its_own.is_none_or(|label| label.id == self.0.id || was_this_file(&label));
        serde_json::to_vec(&Label { inode, ..self.0 }).ok().filter(|_| is_same_disk)
    }
}

/// Inode numbers mean the same files wherever this is the same.
#[must_use]
pub fn home_of(client: &Client) -> String {
    format!("{}/{}", client.cluster(), client.volume().id)
}

async fn label_of(client: &Client, inode: InodeNumber) -> Result<Option<Label>, ErrorKind> {
    match client.get_xattr(inode, LABEL_ATTRIBUTE).await {
        Err(ErrorKind::NoAttribute | ErrorKind::NotFound | ErrorKind::Stale) => Ok(None),
        stored => Ok(serde_json::from_slice(&stored?).ok()),
    }
}

/// # Errors
/// What the cluster refuses.
pub(crate) async fn write_label(client: &Client, unit: &Unit, inode: InodeNumber) -> Result<(), ErrorKind> {
    let Unit { id, lun, path, initiators } = unit.clone();
    let label = Label { id, lun, path, home: home_of(client), inode, initiators };
    if is_in_snapshot(&unit.path) || label_of(client, inode).await?.as_ref() == Some(&label) {
        return Ok(());
    }
    let value = serde_json::to_vec(&label).map_err(|error| ErrorKind::Invalid(error.to_string()))?;
    client.set_xattr(inode, LABEL_ATTRIBUTE, &value, XattrMode::CreateOrReplace).await
}

/// Whether the unit's path leads to the file that was labelled for it.
pub(crate) async fn is_in_place(client: &Client, unit: &Unit) -> Result<bool, ErrorKind> {
    let inode = match client.resolve(&unit.path).await {
        Err(ErrorKind::NotFound | ErrorKind::NotDirectory) => return Ok(false),
        image => image?.attributes.inode,
    };
    let is_its_label = |label: Label| (label.id, label.inode) == (unit.id, inode);
    Ok(is_in_snapshot(&unit.path) || label_of(client, inode).await?.is_some_and(is_its_label))
}

/// What an image's label says about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Past {
    None,
    /// It is that disk: the same file, or what was restored in its place.
    Was(LunNumber, UnitId),
    CopyOf(UnitId),
}

impl Past {
    /// # Errors
    /// What the cluster refuses.
    pub async fn of(client: &Client, path: &str, inode: InodeNumber) -> Result<Self, ErrorKind> {
        let Some(label) = label_of(client, inode).await?.filter(|_| !is_in_snapshot(path)) else {
            return Ok(Self::None);
        };
        let is_at_home = label.home == home_of(client);
        let original = if is_at_home { label_of(client, label.inode).await? } else { None };
        let has_name = original.is_some() && client.attributes(label.inode).await.is_ok_and(|file| file.links > 0);
        let living = (has_name && original.is_some_and(|original| original.id == label.id)).then_some(label.inode);
        Ok(Self::judge(&label, path, inode, living))
    }

    /// `original` is the file that was labelled, if it still exists here.
    fn judge(label: &Label, path: &str, inode: InodeNumber, original: Option<InodeNumber>) -> Self {
        let is_it = original.map_or(label.path == path, |original| original == inode);
        if is_it || planted(Mutant::CopyKeepsId) { Self::Was(label.lun, label.id) } else { Self::CopyOf(label.id) }
    }
}

/// The last disk at one number.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Used {
    pub lun: LunNumber,
    pub id: UnitId,
    pub path: String,
    /// It goes with the identifier to a copy, and to an image that is restored from before the mask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mask: Vec<String>,
}

/// The numbers that a service has used. It outlives the service, because its hosts reconnect to one that is created again.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct History(pub Vec<Used>);

impl History {
    /// Of the directory of services. The name of the service follows.
    pub const ATTRIBUTE_PREFIX: &str = "trusted.weft.luns.";
    /// 256 such paths fit into an extended attribute. A longer one is not kept.
    const MAX_PATH_BYTES: usize = 150;

    pub fn record(&mut self, units: &[Unit]) {
        self.0.retain(|used| units.iter().all(|unit| unit.lun != used.lun));
        self.0.extend(units.iter().map(|unit| {
            let path = Some(&unit.path).filter(|path| path.len() <= Self::MAX_PATH_BYTES).cloned().unwrap_or_default();
            Used { lun: unit.lun, id: unit.id, path, mask: unit.initiators.clone() }
        }));
        // The images still have their masks in their labels.
        while serde_json::to_vec(self).is_ok_and(|stored| stored.len() > MAX_XATTR_VALUE_BYTES)
            && let Some(oldest) = self.0.iter_mut().find(|used| !used.mask.is_empty())
        {
            oldest.mask.clear();
        }
    }

    /// The mask with which the service last served this disk, if it had one.
    #[must_use]
    pub fn mask_of(&self, id: UnitId) -> Option<&[String]> {
        let last = self.0.iter().rfind(|used| used.id == id && !planted(Mutant::CopyLosesMask))?;
        (!last.mask.is_empty()).then_some(&last.mask)
    }

    /// The other disk that a host may still expect at this unit's number.
    #[must_use]
    pub fn displaced_by(&self, unit: &Unit) -> Option<&Used> {
        self.at(unit.lun).filter(|used| used.id != unit.id)
    }

    fn at(&self, lun: LunNumber) -> Option<&Used> {
        self.0.iter().find(|used| used.lun == lun && !planted(Mutant::ReuseLunNumber))
    }
}

/// An image that is to become a LUN, and what the administrator has chosen for it.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub path: String,
    pub past: Past,
    pub lun: Option<LunNumber>,
    pub id: Option<UnitId>,
    pub initiators: Vec<String>,
    /// The mask in its label.
    pub former_mask: Vec<String>,
}

impl Candidate {
    /// The image as it was last served, with nothing chosen.
    ///
    /// # Errors
    /// What the cluster refuses.
    pub async fn of(client: &Client, path: &str, inode: InodeNumber) -> Result<Self, ErrorKind> {
        let (past, mask) = match Past::of(client, path, inode).await? {
            // It cannot be labelled, but it never changes, and no other file gets its inode.
            _ if is_in_snapshot(path) => {
                let hash = blake3::hash(format!("{} {inode} {path}", home_of(client)).as_bytes());
                (Past::Was(LunNumber(0), UnitId::drawn(std::array::from_fn(|at| hash.as_bytes()[at]))), None)
            }
            past => (past, label_of(client, inode).await?.map(|label| label.initiators)),
        };
        Ok(Self {
            path: path.to_owned(),
            past,
            lun: None,
            id: None,
            initiators: Vec::new(),
            former_mask: mask.unwrap_or_default(),
        })
    }
}

/// Adds the images. `served` has the identifiers of other services. Returns what the administrator should know.
///
/// # Errors
/// One sentence with what to type.
pub fn add(
    units: &mut Vec<Unit>,
    history: &History,
    served: &[(UnitId, String)],
    mut candidates: Vec<Candidate>,
) -> Result<Vec<String>, String> {
    // Those that have a number come first, or a new image could take it.
    candidates.sort_by_key(|one| (one.lun.is_none(), one.id.is_none() && !matches!(one.past, Past::Was(..))));
    let mut notes = Vec::new();
    for candidate in candidates {
        if units.iter().any(|unit| unit.path == candidate.path) {
            return Err(format!("the service has {} already", candidate.path.escape_debug()));
        }
        let id = choose_id(units, served, &candidate, &mut notes)?;
        let lun = choose_number(units, history, &candidate, id, &mut notes)?;
        let is_labelled = candidate.past == Past::CopyOf(id) || matches!(candidate.past, Past::Was(..));
        let chosen = Some(&candidate.initiators[..]).filter(|chosen| !chosen.is_empty());
        let mask = chosen.or(history.mask_of(id)).or(is_labelled.then_some(&candidate.former_mask));
        units.push(Unit { lun, initiators: mask.unwrap_or_default().to_vec(), path: candidate.path, id });
    }
    units.sort_by_key(|unit| unit.lun);
    Ok(notes)
}

fn choose_id(
    units: &[Unit],
    served: &[(UnitId, String)],
    candidate: &Candidate,
    notes: &mut Vec<String>,
) -> Result<UnitId, String> {
    let user_of = |id| {
        let here = units.iter().find(|unit| unit.id == id).map(|unit| format!("LUN {}", unit.lun.0));
        here.or_else(|| served.iter().find(|(other, _)| *other == id).map(|(_, name)| format!("the service {name}")))
    };
    let path = candidate.path.escape_debug();
    match (candidate.id, candidate.past) {
        (Some(id), _) => {
            return user_of(id).map_or(Ok(id), |user| {
                Err(format!("{user} has naa.{id}, and multipath would take both for one disk: leave out --id"))
            });
        }
        (None, Past::Was(_, id)) if user_of(id).is_none() => return Ok(id),
        (None, Past::Was(_, id) | Past::CopyOf(id)) => notes.push(match user_of(id) {
            Some(user) => format!("{path} is a copy of naa.{id}, which {user} has, so it gets an identifier of its own"),
            None => format!(
                "{path} is a copy of naa.{id}, so it gets an identifier of its own; to replace that disk, remove it and add it with --id naa.{id}"
            ),
        }),
        (None, Past::None) => {}
    }
    let from_path = std::array::from_fn(|at| blake3::hash(candidate.path.as_bytes()).as_bytes()[at]);
    Ok(UnitId::drawn(if planted(Mutant::IdFromPath) { from_path } else { random()? }))
}

fn choose_number(
    units: &[Unit],
    history: &History,
    candidate: &Candidate,
    id: UnitId,
    notes: &mut Vec<String>,
) -> Result<LunNumber, String> {
    let is_free = |lun: &LunNumber| units.iter().all(|unit| unit.lun != *lun);
    let other_disk_at = |lun: LunNumber| history.at(lun).filter(|used| used.id != id);
    if let Some(lun) = candidate.lun {
        notes.extend(other_disk_at(lun).map(|used| {
            format!(
                "LUN {} was naa.{}: a host that still has that disk will write into {}, so remove it from every host",
                lun.0,
                used.id,
                candidate.path.escape_debug()
            )
        }));
        return Some(lun)
            .filter(is_free)
            .ok_or_else(|| format!("the service has a LUN {}: choose another number", lun.0));
    }
    let labelled = if let Past::Was(lun, was) = candidate.past { (was == id).then_some(lun) } else { None };
    let former = history.0.iter().rev().filter(|used| used.id == id).map(|used| used.lun);
    let mut numbers = former.chain(labelled).chain((0..=u8::MAX).map(LunNumber));
    numbers.find(|lun| is_free(lun) && other_disk_at(*lun).is_none()).ok_or_else(|| {
        "the service has used all 256 numbers: choose one with --lun that no host has as a disk any more".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::plant;

    fn image(path: &str, past: Past) -> Candidate {
        Candidate { path: path.to_owned(), past, lun: None, id: None, initiators: Vec::new(), former_mask: Vec::new() }
    }

    fn added(history: &History, candidates: Vec<Candidate>) -> Vec<Unit> {
        let mut units = Vec::new();
        add(&mut units, history, &[], candidates).unwrap();
        units
    }

    fn holds_but_for(bug: Mutant, holds: impl Fn() -> bool) {
        for planted in [Some(bug), None] {
            plant(planted);
            assert_eq!(holds(), planted.is_none(), "with {planted:?}");
        }
    }

    #[test]
    fn an_image_that_takes_the_path_of_another_gets_its_own_identifier() {
        let id = || added(&History::default(), vec![image("disk.raw", Past::None)])[0].id;
        holds_but_for(Mutant::IdFromPath, || id() != id());
    }

    #[test]
    fn a_number_goes_only_to_the_disk_that_had_it() {
        holds_but_for(Mutant::ReuseLunNumber, || {
            let mut history = History::default();
            let old = added(&history, vec![image("old", Past::None)]);
            history.record(&old);
            assert_eq!(added(&history, vec![image("old", Past::Was(old[0].lun, old[0].id))]), old);
            added(&history, vec![image("new", Past::None)])[0].lun == LunNumber(1)
        });
    }

    #[test]
    fn at_another_site_a_new_image_does_not_take_the_number_of_a_restored_one() {
        let id = UnitId::drawn([1; 16]);
        let images = vec![image("new", Past::None), image("restored", Past::Was(LunNumber(0), id))];
        let units = added(&History::default(), images);
        assert_eq!((units[0].path.as_str(), units[0].id, units[1].lun), ("restored", id, LunNumber(1)));
    }

    #[test]
    fn a_mask_goes_with_the_identifier_to_a_copy_and_to_an_image_from_before_the_mask() {
        let masked = added(
            &History::default(),
            vec![Candidate { initiators: vec!["iqn.one".to_owned()], ..image("a", Past::None) }],
        );
        let (mut history, Unit { lun, id, initiators, .. }) = (History::default(), masked[0].clone());
        history.record(&masked);
        for candidate in [Candidate { id: Some(id), ..image("b", Past::None) }, image("a", Past::Was(lun, id))] {
            holds_but_for(Mutant::CopyLosesMask, || {
                added(&history, vec![candidate.clone()])[0].initiators == initiators
            });
        }
        assert!(added(&history, vec![image("clone", Past::CopyOf(id))])[0].initiators.is_empty());
    }

    #[test]
    fn a_rollback_keeps_an_identifier_that_was_chosen_after_the_snapshot() {
        let label = |id: u8, inode: u64| {
            let (id, inode) = (UnitId::drawn([id; 16]), InodeNumber(inode));
            Label { id, lun: LunNumber(0), path: "a".to_owned(), home: String::new(), inode, initiators: Vec::new() }
        };
        let stored = |label: Label| serde_json::to_vec(&label).unwrap();
        let after = |saved: Label| OwnLabel(label(2, 7)).for_successor(Some(&stored(saved)), InodeNumber(9));
        assert_eq!([after(label(1, 7)), after(label(1, 6))], [Some(stored(label(2, 9))), None]);
    }

    #[test]
    fn no_two_luns_get_one_identifier() {
        let id = UnitId::drawn([1; 16]);
        let (served, restored) = ([(id, "san".to_owned())], image("a", Past::Was(LunNumber(0), id)));
        let mut units = Vec::new();
        let chosen = Candidate { id: Some(id), ..restored.clone() };
        assert!(add(&mut units, &History::default(), &served, vec![chosen]).unwrap_err().contains("service san"));
        assert_eq!(add(&mut units, &History::default(), &served, vec![restored]).unwrap().len(), 1);
        assert_ne!(units[0].id, id);
    }

    #[test]
    fn a_renamed_or_restored_image_is_the_disk_and_a_clone_is_not() {
        let (id, lun, [original, other]) = (UnitId::drawn([1; 16]), LunNumber(3), [7, 8].map(InodeNumber));
        let label =
            Label { id, lun, path: "a".to_owned(), home: String::new(), inode: original, initiators: Vec::new() };
        assert_eq!(Past::judge(&label, "renamed", original, Some(original)), Past::Was(lun, id));
        assert_eq!(Past::judge(&label, "a", other, None), Past::Was(lun, id));
        holds_but_for(Mutant::CopyKeepsId, || {
            [("a", Some(original)), ("clone", None)]
                .iter()
                .all(|(path, living)| Past::judge(&label, path, other, *living) == Past::CopyOf(id))
        });
    }
}
