//! The key space of the replicated state. This is the only file that lays out keys.
//!
//! A key is one letter and fixed-width big-endian parts, so that records of one thing lie together and in order:
//!
//! | key | record |
//! |---|---|
//! | `c` | cluster: id, certificate authority |
//! | `k` name | counter |
//! | `n` node | `NodeEntry` |
//! | `d` disk | `DiskRecord` |
//! | `v` volume | `VolumeRecord` |
//! | `w` name | volume id |
//! | `u` volume | `VolumeUsageRecord`: inode and object counters |
//! | `p` volume index | `PgRecord` |
//! | `s` session | `SessionRecord` |
//! | `l` session | `RequestWindow` |
//! | `r` session request | remembered reply |
//! | `o` session inode | (nothing): the session has the inode open |
//! | `j` volume inode session | (nothing): the same, by inode |
//! | `m` session inode | `NoticeRecord`: what the session has to be told |
//! | `i` volume inode | `InodeRecord` |
//! | `e` volume directory name | `EntryRecord` |
//! | `f` volume directory cookie | name and inode: the order of readdir |
//! | `x` volume inode name | extended attribute |
//! | `q` volume object | `ReclaimItem` |
//! | `z` volume inode | `SizeRecovery` |
//! | `t` token hash | `TokenRecord` |
//! | `g` number | `Event`; with version byte 3, its `EventKind` follows |
//! | `b` volume inode | `InodeLocks`: byte-range locks held and waited for |
//! | `h` session owner inode request | (nothing): this owner waits for a lock there |
//! | `a` session | `LockUse`: how many locks and waits the session has |
//! | `y` volume inode | `PastCuts` of the file's object |
//! | `P` volume index | `PgId`: a stale replica of the group was forced, and has yet to hear what it missed |
//! | `N` number | volume and inode that lost its last name a moment ago, in this order |
//! | `W` volume index | `Leaving`: the member that leaves the group as soon as enough others are level |
//! | `K` volume inode session | `Keeper`: the session has a deleted file open |
//! | `R` volume index | `Recovery`: the group's last loss that sessions may make good |
//! | `I` key | `IdentityRecord`: a client's or administrator's key |
//! | `S` key | `Succession`: when the key was made, and which one took its place |
//! | `L` member | `ListedMember`: only these keys of the member open anything |
//! | `A` | `OtherAuthority`: the certificate authority that takes the cluster's place, or the one before |
//! | `T` token hash | `Rights`: what whoever joins with the token may use; none: everything |
//! | `D` disk | `DiskId`: replicas leave the disk, and none come |
//! | `M` node | `NodeId`: the node is in maintenance: nobody takes its place while it is away |
//! | `B` | `Balancing`: whether replicas move by themselves to where there is room |
//! | `Y` volume object | `Layer` |
//! | `U` volume lower upper | (nothing): the second object lies on the first |
//! | `F`, `O` volume object | `ReclaimItem`: a layer is folded into this one, or this one is lifted; this one is pruned |
//! | `Q`, `G` volume object | volume and object: it is pruned again later; it is to leave the lineages |
//! | `1` volume index disk | number of the departure by which the replica became stale |
//! | `2` volume object | the number of the last departure before the layer was made |
//! | `3` volume object | the ctime and mtime of the file above when the layer was last pruned |
//! | `4` volume object | the deleted layer into which this one was being lifted |
//! | `5` volume | `QuotaRecord` |
//! | `6` volume | volume and `VolumePolicy` |
//! | `7` disk | disk and `DiskTraits` |
//! | `Z` volume name | `Snapshot` |
//! | `C` volume | how many snapshots it has |
//! | `E` volume inode | (nothing): the inode belongs to a snapshot |
//! | `X` volume inode | where the first chunk ends: the file never had room behind it |
//! | `H` volume | `Hold` |
//! | `0` volume 0 | `Idle`: what the hold covers and no session has open |
//! | `0` volume 1 | `Progress`: the held snapshot's open files are sealed, and the rest is being copied |
//! | `0` volume 2 | the files that the held snapshot leaves out, each with its path |
//! | `J` volume blocks root inode | `Note`: what a check found of the file |
//! | `#` volume | `TrashRecord` |
//! | `$` volume number | inode and size of a file in the trash, in the order of deletion |
//! | `%` volume inode | `Deletion`: where a file was that can be undeleted |
//! | `&` volume inode | `FormerParent`: a directory that such files were in |
//! | `(` volume record | `Pins` of a protected VM |
//! | `)` volume inode record | `Pin`: the same, by pinned inode |
//! | `*` volume inode | the last sessions whose QEMU wrote to the file, each with its `WriteLock` |
//! | `*` volume inode 1 | the last QEMU that wrote to the file, and the write locks that it has taken since |
//! | `+` class place | the number of an event, by its class and its place there |
//! | `,` volume name | a setting of a job; without a name, their number and bytes |
//! | `-` volume inode | the path of a file with many layers, or the names in the snapshot with this directory |
//! | `.` volume number | the hour of the cluster's life in which this file came into the trash |
//! | `/` volume inode | the files of this `FormerParent` that have left the trash last |
//! | `:` volume | `Flattening` |
//! | `;` member | (nothing): it had no key left when the next certificate authority was announced |
//! | `kmonitors` | the monitors that have a receiver for alarms, each with the hour in which it was last recorded |
//! | `kbursts` | the latest events that later ones like them are combined with |
//! | `kunclassed` | the number of the last event that has no class |
//! | `kquarantine` | whether quarantine is on; it is without this key |
//! | `krecovery` | `RecoveryRecord`: the last recovery of the metadata |
//! | `V` session | (nothing): the session did not pause when it was last asked to |

use crate::records::TokenHash;
use crate::view::Key;
use weft_types::{
    DiskId, InodeNumber, KeyId, LockOwner, NodeId, ObjectId, PgId, RequestNumber, SessionId, SessionOwner, VolumeId,
};

pub(crate) const CLUSTER: &[u8] = b"c";
pub(crate) const NODES: &[u8] = b"n";
pub(crate) const DISKS: &[u8] = b"d";
pub(crate) const VOLUMES: &[u8] = b"v";
pub(crate) const GROUPS: &[u8] = b"p";
pub(crate) const SESSIONS: &[u8] = b"s";
pub const RECLAIMS: &[u8] = b"q";
pub(crate) const SIZE_RECOVERIES: &[u8] = b"z";
pub(crate) const TOKENS: &[u8] = b"t";
pub(crate) const LOCKS: &[u8] = b"b";

pub(crate) const FORCED: &[u8] = b"P";
pub(crate) const UNNAMED: &[u8] = b"N";
pub(crate) const KEEPERS: &[u8] = b"K";
pub(crate) const RECOVERIES: &[u8] = b"R";
pub(crate) const LEAVING: &[u8] = b"W";
pub(crate) const DRAINED: &[u8] = b"D";
pub(crate) const IN_MAINTENANCE: &[u8] = b"M";
pub(crate) const QUARANTINES: &[u8] = b"8";
pub(crate) const OUTAGES: &[u8] = b"9";
pub(crate) const BALANCING: &[u8] = b"B";
pub(crate) const QUOTAS: &[u8] = b"5";
pub(crate) const TRASHES: &[u8] = b"#";
pub(crate) const POLICIES: &[u8] = b"6";
pub(crate) const DISK_TRAITS: &[u8] = b"7";

pub(crate) const IDENTITIES: &[u8] = b"I";
pub(crate) const SUCCESSIONS: &[u8] = b"S";
pub(crate) const LISTED: &[u8] = b"L";

pub(crate) const OTHER_AUTHORITY: &[u8] = b"A";
/// Whole hours in which the cluster had a metadata leader.
pub(crate) const HOUR: &[u8] = b"khour";
pub const MAP_VERSION: &[u8] = b"kmap";
pub(crate) const LAST_NODE: &[u8] = b"knode";
pub(crate) const LAST_INCARNATION: &[u8] = b"kincarnation";
pub(crate) const LAST_VOLUME: &[u8] = b"kvolume";
pub(crate) const LAST_SESSION: &[u8] = b"ksession";
pub(crate) const LAST_EVENT: &[u8] = b"kevent";
pub(crate) const LAST_GUEST_REFUSAL: &[u8] = b"kguestrefusal";
pub(crate) const EVENT_BURSTS: &[u8] = b"kbursts";
pub(crate) const UNCLASSED_EVENTS: &[u8] = b"kunclassed";
pub(crate) const MONITORS: &[u8] = b"kmonitors";
pub(crate) const BLOCKED_MOUNTS: &[u8] = b"kblockedmounts";
pub(crate) const FORGETTABLE: &[u8] = b";";
pub(crate) const LAST_NOTICE: &[u8] = b"knotice";
pub(crate) const LAST_UNNAMED: &[u8] = b"kunnamed";
/// The highest truncate generation that may have been given and is not known here.
pub(crate) const LAST_CUT: &[u8] = b"kcut";
pub(crate) const NOTICES: &[u8] = b"m";
/// The key of the first layer that was left out when layers were last pruned again.
pub(crate) const PRUNE_FROM: &[u8] = b"kprune";
pub(crate) const HOLDS: &[u8] = b"H";
pub(crate) const RECOVERY: &[u8] = b"krecovery";
pub(crate) const QUARANTINE_IS_ON: &[u8] = b"kquarantine";
pub(crate) const LAST_TIDYING: &[u8] = b"ktidying";
pub(crate) const LAST_DEPARTURE: &[u8] = b"kdeparture";

/// What is to be done about a layer that no file has.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(crate) enum Chore {
    Fold = b'F',
    Prune = b'O',
    PruneLater = b'Q',
    Forget = b'G',
}

/// Letters under which a volume's own records lie, each followed by the volume id.
pub(crate) const OF_VOLUME: &[u8] = b"efxizqbjyPKRWTYUFOQGZCEHXJ0123456#$%&()*,-./:";

fn key(letter: u8, parts: &[&[u8]]) -> Key {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|p| p.len()).sum::<usize>());
    key.push(letter);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

pub(crate) fn node(id: NodeId) -> Key {
    key(b'n', &[&id.0.to_be_bytes()])
}
pub(crate) fn disk(id: DiskId) -> Key {
    key(b'd', &[&id.0.to_be_bytes()])
}
pub(crate) fn volume(id: VolumeId) -> Key {
    key(b'v', &[&id.0.to_be_bytes()])
}
pub(crate) fn volume_name(name: &str) -> Key {
    key(b'w', &[name.as_bytes()])
}
pub fn usage(id: VolumeId) -> Key {
    key(b'u', &[&id.0.to_be_bytes()])
}
pub(crate) fn group(id: PgId) -> Key {
    key(b'p', &[&id.volume.0.to_be_bytes(), &id.index.to_be_bytes()])
}
pub(crate) fn groups_of(id: VolumeId) -> Key {
    key(b'p', &[&id.0.to_be_bytes()])
}
pub(crate) fn session(id: SessionId) -> Key {
    key(b's', &[&id.0.to_be_bytes()])
}
pub(crate) fn window(id: SessionId) -> Key {
    key(b'l', &[&id.0.to_be_bytes()])
}
pub(crate) fn reply(id: SessionId, request: RequestNumber) -> Key {
    key(b'r', &[&id.0.to_be_bytes(), &request.0.to_be_bytes()])
}
pub(crate) fn replies_of(id: SessionId) -> Key {
    key(b'r', &[&id.0.to_be_bytes()])
}
pub(crate) fn open(id: SessionId, inode: InodeNumber) -> Key {
    key(b'o', &[&id.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn opens_of(id: SessionId) -> Key {
    key(b'o', &[&id.0.to_be_bytes()])
}
pub(crate) fn opener(volume: VolumeId, inode: InodeNumber, session: SessionId) -> Key {
    key(b'j', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes(), &session.0.to_be_bytes()])
}
pub(crate) fn openers_of(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'j', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
/// A file that was made without a name and may get one.
pub(crate) fn nameless(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'T', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn keeper(volume: VolumeId, inode: InodeNumber, session: SessionId) -> Key {
    key(b'K', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes(), &session.0.to_be_bytes()])
}
pub(crate) fn keepers_of(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'K', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn notice(id: SessionId, inode: InodeNumber) -> Key {
    key(b'm', &[&id.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn is_notice(key: &[u8]) -> bool {
    key.starts_with(b"m") || key.starts_with(HOLDS)
}
pub(crate) fn notices_of(id: SessionId) -> Key {
    key(b'm', &[&id.0.to_be_bytes()])
}
pub fn inode(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'i', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub fn inodes_of(volume: VolumeId) -> Key {
    key(b'i', &[&volume.0.to_be_bytes()])
}
pub fn entry(volume: VolumeId, directory: InodeNumber, name: &[u8]) -> Key {
    key(b'e', &[&volume.0.to_be_bytes(), &directory.0.to_be_bytes(), name])
}
/// The parts of a key made by `inode` or `entry`.
pub(crate) fn inode_or_entry(key: &[u8]) -> Option<(VolumeId, InodeNumber, Option<&[u8]>)> {
    let [letter @ (b'i' | b'e'), parts @ ..] = key else { return None };
    let (volume, parts) = parts.split_first_chunk()?;
    let (inode, name) = parts.split_first_chunk()?;
    Some((
        VolumeId(u32::from_be_bytes(*volume)),
        InodeNumber(u64::from_be_bytes(*inode)),
        (*letter == b'e').then_some(name),
    ))
}
pub(crate) fn cookie(volume: VolumeId, directory: InodeNumber, cookie: u64) -> Key {
    key(b'f', &[&volume.0.to_be_bytes(), &directory.0.to_be_bytes(), &cookie.to_be_bytes()])
}
pub(crate) fn cookies_of(volume: VolumeId, directory: InodeNumber) -> Key {
    key(b'f', &[&volume.0.to_be_bytes(), &directory.0.to_be_bytes()])
}
pub(crate) fn xattr(volume: VolumeId, inode: InodeNumber, name: &[u8]) -> Key {
    key(b'x', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes(), name])
}
pub(crate) fn xattrs_of(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'x', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn reclaim(volume: VolumeId, object: ObjectId) -> Key {
    key(b'q', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}
pub(crate) fn size_recovery(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'z', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn past_cuts(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'y', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn forced(id: PgId) -> Key {
    key(b'P', &[&id.volume.0.to_be_bytes(), &id.index.to_be_bytes()])
}
pub(crate) fn recovery(id: PgId) -> Key {
    key(b'R', &[&id.volume.0.to_be_bytes(), &id.index.to_be_bytes()])
}
pub(crate) fn leaving(id: PgId) -> Key {
    key(b'W', &[&id.volume.0.to_be_bytes(), &id.index.to_be_bytes()])
}
pub(crate) fn drained(id: DiskId) -> Key {
    key(b'D', &[&id.0.to_be_bytes()])
}
pub(crate) fn quarantine(suspect: weft_proto::sickness::Suspect) -> Key {
    match suspect {
        weft_proto::sickness::Suspect::Disk(id) => key(b'8', &[b"d", &id.0.to_be_bytes()]),
        weft_proto::sickness::Suspect::Node(id) => key(b'8', &[b"n", &id.0.to_be_bytes()]),
    }
}
pub(crate) fn outages(id: NodeId) -> Key {
    key(b'9', &[&id.0.to_be_bytes()])
}
pub(crate) fn in_maintenance(id: NodeId) -> Key {
    key(b'M', &[&id.0.to_be_bytes()])
}
pub(crate) fn locks(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'b', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}
pub(crate) fn locks_of(volume: VolumeId) -> Key {
    key(b'b', &[&volume.0.to_be_bytes()])
}
/// Volume and inode of a key made by `locks`.
pub(crate) fn place_of_locks(key: &[u8]) -> Option<(VolumeId, InodeNumber)> {
    let (volume, inode) = key.get(1..)?.split_first_chunk::<4>()?;
    let inode = <[u8; 8]>::try_from(inode).ok()?;
    Some((VolumeId(u32::from_be_bytes(*volume)), InodeNumber(u64::from_be_bytes(inode))))
}
pub(crate) fn lock_wait(session: SessionId, owner: LockOwner, inode: InodeNumber, request: RequestNumber) -> Key {
    let (owner, inode, request) = (owner.0.to_be_bytes(), inode.0.to_be_bytes(), request.0.to_be_bytes());
    key(b'h', &[&session.0.to_be_bytes(), &owner, &inode, &request])
}
pub(crate) fn lock_waits_of_owner(session: SessionId, owner: LockOwner) -> Key {
    key(b'h', &[&session.0.to_be_bytes(), &owner.0.to_be_bytes()])
}
pub(crate) fn lock_use(session: SessionId) -> Key {
    key(b'a', &[&session.0.to_be_bytes()])
}
pub(crate) fn token(hash: &TokenHash) -> Key {
    key(b't', &[hash])
}
pub(crate) fn token_rights(hash: &TokenHash) -> Key {
    key(b'T', &[hash])
}
pub(crate) fn identity(id: KeyId) -> Key {
    key(b'I', &[&id.0.to_be_bytes()])
}
pub(crate) fn succession(id: KeyId) -> Key {
    key(b'S', &[&id.0.to_be_bytes()])
}
pub(crate) fn listed(member: SessionOwner) -> Key {
    key(b'L', &[&member.0.to_be_bytes()])
}
/// Place 0 counts the others.
pub(crate) fn event_place(class: u8, place: u64) -> Key {
    key(b'+', &[&[class], &place.to_be_bytes()])
}
pub fn event(number: u64) -> Key {
    key(b'g', &[&number.to_be_bytes()])
}
pub(crate) fn unnamed(number: u64) -> Key {
    key(b'N', &[&number.to_be_bytes()])
}
pub(crate) fn layer(volume: VolumeId, object: ObjectId) -> Key {
    key(b'Y', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}

pub(crate) fn layers_of(volume: VolumeId) -> Key {
    key(b'Y', &[&volume.0.to_be_bytes()])
}

pub(crate) fn upper(volume: VolumeId, lower: ObjectId, upper: ObjectId) -> Key {
    key(b'U', &[&volume.0.to_be_bytes(), &lower.0.to_be_bytes(), &upper.0.to_be_bytes()])
}

pub(crate) fn uppers_of(volume: VolumeId, lower: ObjectId) -> Key {
    key(b'U', &[&volume.0.to_be_bytes(), &lower.0.to_be_bytes()])
}

pub(crate) fn departure(id: PgId, disk: DiskId) -> Key {
    key(b'1', &[&id.volume.0.to_be_bytes(), &id.index.to_be_bytes(), &disk.0.to_be_bytes()])
}

pub(crate) fn departures_of(volume: VolumeId) -> Key {
    key(b'1', &[&volume.0.to_be_bytes()])
}

pub(crate) fn layer_birth(volume: VolumeId, object: ObjectId) -> Key {
    key(b'2', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}

pub(crate) fn pruned_at(volume: VolumeId, object: ObjectId) -> Key {
    key(b'3', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}

pub(crate) fn abandoned_lift(volume: VolumeId, object: ObjectId) -> Key {
    key(b'4', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}

/// The layer that was folded into this one before a replica was forced.
pub(crate) fn repeated_fold(volume: VolumeId, object: ObjectId) -> Key {
    key(b'4', &[&volume.0.to_be_bytes(), &object.0.to_be_bytes(), b"f"])
}

pub(crate) fn quota(volume: VolumeId) -> Key {
    key(b'5', &[&volume.0.to_be_bytes()])
}

pub(crate) fn policy(volume: VolumeId) -> Key {
    key(b'6', &[&volume.0.to_be_bytes()])
}

pub(crate) fn disk_traits(disk: DiskId) -> Key {
    key(b'7', &[&disk.0.to_be_bytes()])
}

pub(crate) fn chore(chore: Chore, volume: VolumeId, object: ObjectId) -> Key {
    key(chore as u8, &[&volume.0.to_be_bytes(), &object.0.to_be_bytes()])
}

pub(crate) fn chores_of(chore: Chore, volume: VolumeId) -> Key {
    key(chore as u8, &[&volume.0.to_be_bytes()])
}

pub(crate) fn snapshot(volume: VolumeId, name: &str) -> Key {
    key(b'Z', &[&volume.0.to_be_bytes(), name.as_bytes()])
}

pub(crate) fn snapshots_of(volume: VolumeId) -> Key {
    key(b'Z', &[&volume.0.to_be_bytes()])
}

pub(crate) fn snapshot_count(volume: VolumeId) -> Key {
    key(b'C', &[&volume.0.to_be_bytes()])
}

pub(crate) fn frozen(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'E', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn small(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'X', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

/// A file keeps the root of its object until it is emptied.
pub(crate) fn file_note(volume: VolumeId, blocks: bool, object: ObjectId, inode: InodeNumber) -> Key {
    key(b'J', &[&volume.0.to_be_bytes(), &[u8::from(blocks)], &object.root().0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn blocking_notes_of_family(volume: VolumeId, object: ObjectId) -> Key {
    key(b'J', &[&volume.0.to_be_bytes(), &[1], &object.root().0.to_be_bytes()])
}

pub(crate) fn blocking_notes_of(volume: VolumeId) -> Key {
    key(b'J', &[&volume.0.to_be_bytes(), &[1]])
}

pub(crate) fn unpaused(session: SessionId) -> Key {
    key(b'V', &[&session.0.to_be_bytes()])
}

pub(crate) fn hold(volume: VolumeId) -> Key {
    key(b'H', &[&volume.0.to_be_bytes()])
}

pub(crate) fn held_idle(volume: VolumeId) -> Key {
    key(b'0', &[&volume.0.to_be_bytes(), &[0]])
}

pub(crate) fn held_progress(volume: VolumeId) -> Key {
    key(b'0', &[&volume.0.to_be_bytes(), &[1]])
}

pub(crate) fn trash(volume: VolumeId) -> Key {
    key(b'#', &[&volume.0.to_be_bytes()])
}

pub(crate) fn trash_queue(volume: VolumeId) -> Key {
    key(b'$', &[&volume.0.to_be_bytes()])
}

pub(crate) fn in_trash(volume: VolumeId, number: u64) -> Key {
    key(b'$', &[&volume.0.to_be_bytes(), &number.to_be_bytes()])
}

pub(crate) fn deletions_of(volume: VolumeId) -> Key {
    key(b'%', &[&volume.0.to_be_bytes()])
}

pub(crate) fn deletion(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'%', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn former_parent(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'&', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn writers(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'*', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn lock_history(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'*', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes(), &[1]])
}

pub(crate) fn pins(volume: VolumeId, record: InodeNumber) -> Key {
    key(b'(', &[&volume.0.to_be_bytes(), &record.0.to_be_bytes()])
}

pub(crate) fn pins_on(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b')', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn pin(volume: VolumeId, inode: InodeNumber, record: InodeNumber) -> Key {
    key(b')', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes(), &record.0.to_be_bytes()])
}

pub(crate) fn job_setting(volume: VolumeId, name: &[u8]) -> Key {
    key(b',', &[&volume.0.to_be_bytes(), name])
}

pub(crate) fn crowded(volume: VolumeId, inode: InodeNumber) -> Key {
    key(b'-', &[&volume.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

pub(crate) fn crowded_of(volume: VolumeId) -> Key {
    key(b'-', &[&volume.0.to_be_bytes()])
}

pub(crate) fn trash_hour(volume: VolumeId, number: u64) -> Key {
    key(b'.', &[&volume.0.to_be_bytes(), &number.to_be_bytes()])
}

pub(crate) fn purged(volume: VolumeId, directory: InodeNumber) -> Key {
    key(b'/', &[&volume.0.to_be_bytes(), &directory.0.to_be_bytes()])
}

pub(crate) fn flattening(volume: VolumeId) -> Key {
    key(b':', &[&volume.0.to_be_bytes()])
}

pub(crate) fn held_left_out(volume: VolumeId) -> Key {
    key(b'0', &[&volume.0.to_be_bytes(), &[2]])
}

pub(crate) fn forgettable(member: SessionOwner) -> Key {
    key(b';', &[&member.0.to_be_bytes()])
}

pub fn of_volume(letter: u8, volume: VolumeId) -> Key {
    key(letter, &[&volume.0.to_be_bytes()])
}

/// The number that a key ends with.
pub(crate) fn last_u64(key: &[u8]) -> u64 {
    key.iter().rev().take(8).rev().fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// The first key that does not begin with `prefix`.
#[must_use]
pub fn after_prefix(prefix: &[u8]) -> Key {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end;
        }
    }
    // Only a prefix of 0xff bytes comes here; keys begin with a letter, so everything is below this.
    vec![0xff; prefix.len() + 1]
}

/// A key for people: its letter and the rest in hexadecimal.
pub(crate) fn text(key: &[u8]) -> String {
    use std::fmt::Write as _;
    let mut text = String::new();
    if let Some((letter, rest)) = key.split_first() {
        text.push(char::from(*letter));
        text.push(':');
        for byte in rest {
            let _ = write!(text, "{byte:02x}");
        }
    }
    text
}
