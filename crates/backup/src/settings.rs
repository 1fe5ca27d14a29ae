//! Schedules, replications and backups are kept in the cluster as JSON, under names of extended attributes of the volume's root. So
//! every box sees them, and they go with their volume. Streams leave them out.

use crate::error::{Error, Result, While};
use crate::path::TreePath;
use futures_util::future::try_join_all;
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use weft_proto::job_settings::PREFIX;
use weft_types::{ErrorKind, EventKind};
use weft_volume::{Volume, XattrMode, Xattrs};

const BUSY_EVERY: Duration = Duration::from_secs(30);
const GUEST_STATES: &str = "trusted.weft.guest-states";
const ROOT: &str = "";
const READING: &str = "read the settings of the volume";
const CHANGING: &str = "change the settings of the volume";

pub fn is_setting(name: &[u8]) -> bool {
    name.starts_with(PREFIX.as_bytes())
}

/// A path has at most one schedule and one replication, and a backup for each repository.
pub trait Setting: Serialize + DeserializeOwned {
    const KIND: &str;

    fn path(&self) -> &TreePath;

    /// Tells it from the others of its kind.
    fn tag(&self) -> String {
        self.path().tag()
    }
}

fn name_of<S: Setting>(setting: &S) -> String {
    format!("{PREFIX}{}.{}", S::KIND, setting.tag())
}

/// An attribute of its own, so that a run never writes over what a person has just set.
fn trouble_name<S: Setting>(setting: &S) -> Vec<u8> {
    format!("{PREFIX}trouble.{}.{}", S::KIND, setting.tag()).into_bytes()
}

/// A run that takes no snapshot ends the other trouble, and must not end this one.
fn unfrozen_name<S: Setting>(setting: &S) -> Vec<u8> {
    format!("{PREFIX}unfrozen.{}.{}", S::KIND, setting.tag()).into_bytes()
}

/// When the setting was stored, so that one that never runs becomes late. Earlier releases neither write nor read it.
fn since_name<S: Setting>(setting: &S) -> Vec<u8> {
    format!("{PREFIX}since.{}.{}", S::KIND, setting.tag()).into_bytes()
}

/// When a run that takes long was last seen at work. One for each kind, because the runs of a machine wait for each other.
fn busy_name<S: Setting>() -> Vec<u8> {
    format!("{PREFIX}busy.{}", S::KIND).into_bytes()
}

fn seconds_in(root: &Xattrs, name: &[u8]) -> Option<i64> {
    std::str::from_utf8(root.get(name)?).ok()?.parse().ok()
}

pub fn since_seconds_in(root: &Xattrs, setting: &impl Setting) -> Option<i64> {
    seconds_in(root, &since_name(setting))
}

pub fn is_busy_in<S: Setting>(root: &Xattrs, now: Timestamp) -> bool {
    seconds_in(root, &busy_name::<S>()).is_some_and(|at| at.abs_diff(now.as_second()) <= 4 * BUSY_EVERY.as_secs())
}

/// Shows in these volumes that a run is at work, so that health does not call late what it has yet to finish.
pub async fn while_busy<S: Setting, T>(volumes: &[&Volume], work: impl Future<Output = T>) -> T {
    let signs = async {
        loop {
            tokio::time::sleep(BUSY_EVERY).await;
            let (name, now) = (busy_name::<S>(), Timestamp::now().as_second().to_string());
            for volume in volumes {
                if let Err(error) = volume.set_xattr(ROOT, &name, now.as_bytes(), XattrMode::CreateOrReplace).await {
                    tracing::debug!(%error, "health may call this run late");
                }
            }
        }
    };
    tokio::select! {
        done = work => done,
        never = signs => never,
    }
}

async fn beginning_with(volume: &Volume, prefix: &str) -> Result<Xattrs> {
    volume.job_settings(prefix.as_bytes()).await.doing(READING)
}

pub async fn of_root(volume: &Volume) -> Result<Xattrs> {
    beginning_with(volume, PREFIX).await
}

/// Only what the state of this setting is judged by.
pub async fn state_of<S: Setting>(volume: &Volume, setting: &S) -> Result<Xattrs> {
    let names = [since_name(setting), trouble_name(setting), unfrozen_name(setting), busy_name::<S>()];
    let read = async |name: Vec<u8>| Ok(volume.xattr(ROOT, &name).await?.map(|value| (name, value)));
    let values: std::result::Result<_, ErrorKind> = try_join_all(names.map(read)).await;
    Ok(values.doing(READING)?.into_iter().flatten().collect())
}

pub async fn all<S: Setting>(volume: &Volume) -> Result<Vec<S>> {
    all_in(&beginning_with(volume, &format!("{PREFIX}{}.", S::KIND)).await?)
}

pub fn all_in<S: Setting>(root: &Xattrs) -> Result<Vec<S>> {
    let beginning = format!("{PREFIX}{}.", S::KIND);
    let mut all = Vec::<S>::new();
    for (name, value) in root {
        if name.starts_with(beginning.as_bytes()) {
            let name = name.escape_ascii().to_string();
            all.push(serde_json::from_slice(value).map_err(|cause| Error::BadSetting { name, cause })?);
        }
    }
    all.sort_by(|a, b| a.path().cmp(b.path()));
    Ok(all)
}

pub async fn find<S: Setting>(volume: &Volume, path: &TreePath) -> Result<Option<S>> {
    Ok(find_tag::<S>(volume, &path.tag()).await?.filter(|setting| setting.path() == path))
}

pub async fn find_tag<S: Setting>(volume: &Volume, tag: &str) -> Result<Option<S>> {
    let name = format!("{PREFIX}{}.{tag}", S::KIND);
    let value = volume.xattr(ROOT, name.as_bytes()).await.doing(READING)?;
    value.map(|value| serde_json::from_slice(&value).map_err(|cause| Error::BadSetting { name, cause })).transpose()
}

pub async fn store(volume: &Volume, setting: &impl Setting) -> Result {
    let now = Timestamp::now().as_second().to_string();
    volume.set_xattr(ROOT, &since_name(setting), now.as_bytes(), XattrMode::CreateOrReplace).await.doing(CHANGING)?;
    // The administrator has acted on it, for example by leaving out --freeze. The next snapshot shows whether that has helped.
    remove_if_there(volume, &unfrozen_name(setting)).await?;
    store_value(volume, setting).await
}

pub async fn store_value(volume: &Volume, setting: &impl Setting) -> Result {
    let name = name_of(setting);
    let value = serde_json::to_vec(setting).map_err(|cause| Error::BadSetting { name: name.clone(), cause })?;
    volume.set_xattr(ROOT, name.as_bytes(), &value, XattrMode::CreateOrReplace).await.doing(CHANGING)
}

pub async fn remove(volume: &Volume, setting: &impl Setting) -> Result {
    remove_if_there(volume, name_of(setting).as_bytes()).await?;
    remove_if_there(volume, &since_name(setting)).await?;
    forget_trouble(volume, setting).await
}

async fn remove_if_there(volume: &Volume, name: &[u8]) -> Result<bool> {
    match volume.remove_xattr(ROOT, name).await {
        Err(ErrorKind::NoAttribute) => Ok(false),
        removed => removed.map(|()| true).doing(CHANGING),
    }
}

fn text_in(root: &Xattrs, name: &[u8]) -> Option<String> {
    root.get(name).map(|value| String::from_utf8_lossy(value).replace(char::is_control, " "))
}

/// What went wrong in the last run, or else with the last snapshot: its freeze, or a file that it lacks.
pub fn trouble_in(root: &Xattrs, setting: &impl Setting) -> Option<String> {
    text_in(root, &trouble_name(setting)).or_else(|| text_in(root, &unfrozen_name(setting)))
}

pub async fn forget_trouble(volume: &Volume, setting: &impl Setting) -> Result {
    remove_if_there(volume, &unfrozen_name(setting)).await?;
    remove_if_there(volume, &trouble_name(setting)).await.map(drop)
}

pub async fn note_freeze(volume: &Volume, setting: &impl Setting, trouble: Option<&str>) -> Result {
    let name = unfrozen_name(setting);
    match trouble {
        _ if text_in(&state_of(volume, setting).await?, &name).as_deref() == trouble => Ok(()),
        Some(trouble) => {
            volume.set_xattr(ROOT, &name, trouble.as_bytes(), XattrMode::CreateOrReplace).await.doing(CHANGING)
        }
        None => remove_if_there(volume, &name).await.map(drop),
    }
}

/// All parts, one after the other.
pub async fn guest_states(volume: &Volume) -> Result<Vec<u8>> {
    Ok(beginning_with(volume, GUEST_STATES).await?.into_values().flatten().collect())
}

pub async fn store_guest_states(volume: &Volume, part: u8, entries: &[u8]) -> Result {
    let name = format!("{GUEST_STATES}.{part}");
    volume.set_xattr(ROOT, name.as_bytes(), entries, XattrMode::CreateOrReplace).await.doing(CHANGING)
}

/// Keeps how a run went. Only a change between good and bad is an event, and of all boxes only the one tells it that made the change.
pub async fn report<S: Setting>(volume: &Volume, setting: &S, now: Option<&str>) -> Result {
    if text_in(&state_of(volume, setting).await?, &trouble_name(setting)).as_deref() == now {
        return Ok(());
    }
    let (name, subject) = (trouble_name(setting), format!("the {} of {}", S::KIND, setting.path()));
    let Some(now) = now else {
        if remove_if_there(volume, &name).await? {
            tell(volume, EventKind::BackupRecovered, &format!("{subject} works again")).await;
        }
        return Ok(());
    };
    match volume.set_xattr(ROOT, &name, now.as_bytes(), XattrMode::Create).await {
        Err(ErrorKind::Exists) => {
            volume.set_xattr(ROOT, &name, now.as_bytes(), XattrMode::CreateOrReplace).await.doing(CHANGING)
        }
        made => {
            made.doing(CHANGING)?;
            tell(volume, EventKind::BackupFailing, &format!("trouble with {subject}: {now}")).await;
            Ok(())
        }
    }
}

/// Most kinds of events need an administrator. For others the work goes on without.
pub async fn tell(volume: &Volume, kind: EventKind, what: &str) {
    if let Err(error) = volume.record_event(kind, what).await {
        tracing::warn!(%error, what, "this message could not be added to the event list");
    }
}
