//! Request rates and latencies of the busiest images, from what the mounts report to the metadata leader.

use serde::Serialize;
use std::collections::BTreeMap;
use weft_admin::{Admin, unexpected};
use weft_command::Outcome;
use weft_proto::admin::{AdminReply, AdminRequest, MountUse, SessionSummary};
use weft_proto::control::{ControlReply, ControlRequest, FileUse};
use weft_proto::namespace::{NamespaceReply, Query};
use weft_proto::waits::{FileWaits, WaitReason};
use weft_types::io_limits::{IoLimits, LIMITS_ATTRIBUTE};
use weft_types::map::VolumeRecord;
use weft_types::{InodeNumber, SessionId, VolumeId};

/// What happens to one image on one host, a second.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Busy {
    pub volume: String,
    pub path: String,
    pub host: String,
    pub mount_point: String,
    pub reads_per_second: f64,
    pub writes_per_second: f64,
    pub syncs_per_second: f64,
    pub read_bytes_per_second: u64,
    pub written_bytes_per_second: u64,
    /// On average; nothing while there is none.
    pub read_ms: Option<f64>,
    pub write_ms: Option<f64>,
    pub sync_ms: Option<f64>,
    /// With the volume's default; `None` when there are none, or the file has another name by now.
    pub limits: Option<IoLimits>,
    /// How many requests have waited on average, by reason.
    pub waiting: BTreeMap<&'static str, u32>,
}

/// The stuck ones first, and then the busiest.
///
/// # Errors
/// When the cluster does not answer.
pub fn busiest(admin: &Admin, max: usize) -> Outcome<Vec<Busy>> {
    let volumes: Vec<VolumeRecord> = admin.volumes()?.into_iter().map(|volume| volume.record).collect();
    let mut busy = activity(admin, &volumes)?;
    busy.truncate(max);
    add_limits(admin, &volumes, &mut busy);
    Ok(busy)
}

/// All images that mounts report, in the order of [`busiest`], without their limits.
///
/// # Errors
/// When the cluster does not answer.
pub fn activity(admin: &Admin, volumes: &[VolumeRecord]) -> Outcome<Vec<Busy>> {
    let uses = match admin.ask(AdminRequest::Use, "read the I/O activity")? {
        AdminReply::Use(uses) => uses,
        other => return Err(unexpected(&other)),
    };
    let sessions = match admin.ask(AdminRequest::ListSessions, "list the mounts")? {
        AdminReply::Sessions(sessions) => sessions,
        other => return Err(unexpected(&other)),
    };
    // A leader of an earlier release has none.
    let waits = match admin.ask(AdminRequest::Waits, "read why requests wait") {
        Ok(AdminReply::Waits(waits)) => waits.into_iter().collect(),
        _ => BTreeMap::new(),
    };
    Ok(judge(&uses, &waits, &sessions, volumes))
}

/// It costs requests for each image.
pub fn add_limits(admin: &Admin, volumes: &[VolumeRecord], busy: &mut [Busy]) {
    for volume in volumes {
        let images: Vec<&mut Busy> = busy.iter_mut().filter(|image| image.volume == volume.name).collect();
        if images.is_empty() {
            continue;
        }
        // The root has the volume's default.
        let paths: Vec<&str> = images.iter().map(|image| image.path.as_str()).chain([""]).collect();
        let mut all = limits_at(admin, volume.id, &paths);
        let default = all.pop().flatten().unwrap_or_default();
        for (image, own) in images.into_iter().zip(all) {
            image.limits = own.map(|own| own.or(default)).filter(|limits| !limits.is_unlimited());
        }
    }
}

/// For each path. The names of one depth are looked up together.
fn limits_at(admin: &Admin, volume: VolumeId, paths: &[&str]) -> Vec<Option<IoLimits>> {
    let ask = |queries: Vec<Query>| -> Vec<Option<NamespaceReply>> {
        let count = queries.len();
        let requests = queries.into_iter().map(|query| ControlRequest::Query { volume, query }).collect();
        let reply_in = |reply| if let ControlReply::Namespace(reply) = reply { reply.ok() } else { None };
        let replies = admin.control_each(requests, "read the limits");
        replies.map_or_else(|_| vec![None; count], |replies| replies.into_iter().map(reply_in).collect())
    };
    let mut inodes = vec![Some(InodeNumber::ROOT); paths.len()];
    for depth in 0.. {
        let lookup = |(at, path): (usize, &&str)| {
            let name = path.split('/').filter(|name| !name.is_empty()).nth(depth)?;
            Some((at, Query::Lookup { parent: inodes[at]?, name: name.into() }))
        };
        let (places, lookups): (Vec<_>, Vec<_>) = paths.iter().enumerate().filter_map(lookup).unzip();
        if lookups.is_empty() {
            break;
        }
        for (at, reply) in places.into_iter().zip(ask(lookups)) {
            inodes[at] =
                if let Some(NamespaceReply::Record(found)) = reply { Some(found.attributes.inode) } else { None };
        }
    }
    let read = |inode: &InodeNumber| Query::GetXattr { inode: *inode, name: LIMITS_ATTRIBUTE.into() };
    let mut values = ask(inodes.iter().flatten().map(read).collect()).into_iter();
    let mut next_limits = || match values.next().flatten() {
        Some(NamespaceReply::Xattr(value)) => IoLimits::decode(&value),
        _ => IoLimits::default(),
    };
    inodes.iter().map(|inode| inode.map(|_| next_limits())).collect()
}

fn judge(
    uses: &[MountUse],
    waits: &BTreeMap<SessionId, Vec<FileWaits>>,
    sessions: &[SessionSummary],
    volumes: &[VolumeRecord],
) -> Vec<Busy> {
    let of_mount = |mount: &MountUse| {
        let session = sessions.iter().find(|session| session.session == mount.session)?;
        let volume = volumes.iter().find(|volume| volume.id == session.volume).map(|volume| volume.name.clone());
        Some((mount.clone(), session.clone(), volume.unwrap_or_default()))
    };
    let mut busy: Vec<Busy> = uses
        .iter()
        .filter_map(of_mount)
        .flat_map(|(mount, session, volume)| {
            let seconds = f64::from(mount.over_ms.max(1)) / 1000.0;
            mount.files.into_iter().map(move |file| {
                let of_file = waits.get(&mount.session).into_iter().flatten().filter(|waits| waits.path == file.path);
                let waiting = of_file
                    .flat_map(|waits| &waits.requests)
                    .map(|(reason, requests)| (reason.name(), *requests))
                    .collect();
                Busy { waiting, ..rates(&file, seconds, &session, &volume) }
            })
        })
        .collect();
    let requests = |busy: &Busy| busy.reads_per_second + busy.writes_per_second + busy.syncs_per_second;
    let is_stuck = |busy: &Busy| {
        [WaitReason::Group, WaitReason::Metadata].iter().any(|reason| busy.waiting.contains_key(reason.name()))
    };
    busy.sort_by(|a, b| is_stuck(b).cmp(&is_stuck(a)).then(requests(b).total_cmp(&requests(a))));
    busy
}

fn rates(file: &FileUse, seconds: f64, session: &SessionSummary, volume: &str) -> Busy {
    let per_second = |count: u64| (count as f64 / seconds * 10.0).round() / 10.0;
    let average = |us: u64, count: u64| (count > 0).then(|| (us as f64 / count as f64 / 10.0).round() / 100.0);
    Busy {
        volume: volume.to_owned(),
        path: String::from_utf8_lossy(&file.path).into_owned(),
        host: session.host.clone(),
        mount_point: session.mount_point.clone(),
        reads_per_second: per_second(file.reads),
        writes_per_second: per_second(file.writes),
        syncs_per_second: per_second(file.syncs),
        read_bytes_per_second: (file.read_bytes as f64 / seconds) as u64,
        written_bytes_per_second: (file.written_bytes as f64 / seconds) as u64,
        read_ms: average(file.read_us, file.reads),
        write_ms: average(file.write_us, file.writes),
        sync_ms: average(file.sync_us, file.syncs),
        limits: None,
        waiting: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_image_comes_first_with_its_host_and_what_a_request_takes() {
        let session = |id, host: &str| SessionSummary {
            session: SessionId(id),
            volume: VolumeId(1),
            host: host.to_owned(),
            mount_point: "/mnt".to_owned(),
            struck: false,
            silent_ms: None,
        };
        let file = |path: &str, writes| FileUse {
            path: path.into(),
            writes,
            written_bytes: writes * 4096,
            write_us: writes * 1500,
            ..FileUse::default()
        };
        let uses = [
            MountUse { session: SessionId(1), over_ms: 4000, files: vec![file("idle.raw", 4)] },
            MountUse { session: SessionId(2), over_ms: 2000, files: vec![file("busy.raw", 400), file("b", 100)] },
            MountUse { session: SessionId(3), over_ms: 2000, files: vec![file("gone", 900)] },
        ];
        let stuck = FileWaits { path: "idle.raw".into(), requests: vec![(WaitReason::Group, 3)] };
        let first =
            judge(&uses, &[(SessionId(1), vec![stuck])].into(), &[session(1, "hv1"), session(2, "hv2")], &[]).remove(0);
        assert_eq!((first.path.as_str(), first.waiting), ("idle.raw", [("group", 3)].into()));
        let busy = judge(&uses, &BTreeMap::new(), &[session(1, "hv1"), session(2, "hv2")], &[]);
        let seen: Vec<_> = busy.iter().map(|b| (b.path.as_str(), b.host.as_str(), b.writes_per_second)).collect();
        assert_eq!(seen, [("busy.raw", "hv2", 200.0), ("b", "hv2", 50.0), ("idle.raw", "hv1", 1.0)]);
        assert_eq!(busy[0].sync_ms, None);
        assert_eq!((busy[0].written_bytes_per_second, busy[0].write_ms, busy[0].read_ms), (819_200, Some(1.5), None));
    }
}
