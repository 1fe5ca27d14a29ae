//! Events as the operator reads them: the same event in many placement groups becomes one line.
//!
//! Must not know: who shows them.

use std::collections::{BTreeMap, BTreeSet};
use weft_backup::TreePath;
use weft_proto::admin::{AdminReply, Event};
use weft_proto::events::TypedEvent;
use weft_types::{DiskId, EventKind, NodeId, Severity};

/// Alike and so near to each other, they are one thing that happened.
const TOGETHER_SECONDS: i64 = 60;

/// The events in the answer to `AdminRequest::Events`.
///
/// # Errors
/// The reply, if it is of another sort.
pub fn listed(reply: AdminReply) -> Result<Vec<TypedEvent>, AdminReply> {
    match reply {
        AdminReply::TypedEvents(events) => Ok(events),
        other => Err(other),
    }
}

/// One thing that happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Happened {
    /// Time and number of its last event.
    pub at_seconds: i64,
    pub number: u64,
    pub node: NodeId,
    pub kind: Option<EventKind>,
    pub severity: Option<Severity>,
    pub what: String,
    /// Events of other placement groups that say the same.
    alike: usize,
}

impl Happened {
    fn of(typed: &TypedEvent) -> Self {
        let Event { number, at_seconds, node, .. } = typed.event;
        let what = typed.event.what.split(' ').map(shortened).collect::<Vec<_>>().join(" ");
        Self { at_seconds, number, node, kind: typed.kind, severity: typed.severity(), what, alike: 0 }
    }

    const fn is_of_block(&self) -> bool {
        matches!(self.kind, Some(EventKind::BlockRepaired | EventKind::BlockUnrepairable))
    }

    #[must_use]
    pub fn sentence(&self) -> String {
        let unit = if self.is_of_block() { "block" } else { "group" };
        match self.alike {
            0 => self.what.clone(),
            others if self.kind == Some(EventKind::BackupMade) => {
                format!("{}; {others} more before it, which --since lists", self.what)
            }
            1 => format!("{}; the same in another {unit}", self.what),
            others => format!("{}; the same in {others} other {unit}s", self.what),
        }
    }
}

/// Disks go by the beginning of their ids, as in all lists.
fn shortened(word: &str) -> String {
    let id = word.trim_end_matches([',', ':', ';']);
    let rest = &word[id.len()..];
    if id.parse::<DiskId>().is_ok() {
        format!("{}{rest}", id.chars().take(8).collect::<String>())
    } else {
        word.to_owned()
    }
}

/// What two events have in common that differ only in numbers; `None` for one that is not about a placement group.
fn likeness(typed: &TypedEvent) -> Option<(NodeId, String)> {
    let event = &typed.event;
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<DiskId>().is_err();
    let without_numbers = || event.what.split([' ', ':']).filter(|word| !is_number(word)).collect::<Vec<_>>().join(" ");
    typed.is_of_a_group().then(|| (event.node, without_numbers()))
}

/// Events are sentences, which name a path with or without its volume, and a protected VM by its domain.
#[must_use]
pub fn is_about(what: &str, volume: &str, path: &TreePath) -> bool {
    let of = what.strip_prefix("volume ").and_then(|rest| rest.split_once(':')).map(|(name, _)| name);
    let in_volume = (!path.is_root()).then(|| path.to_string());
    let place = volume.to_owned() + in_volume.as_deref().unwrap_or_default();
    let domain = path.as_ref().file_name().map(|name| format!("VM {}", name.display()));
    let is_part = |c: char| c.is_alphanumeric() || "-_".contains(c);
    let without_volume = in_volume.into_iter().chain(domain).filter(|_| of.is_none_or(|of| of == volume));
    std::iter::once(place).chain(without_volume).any(|name| {
        what.match_indices(&name).any(|(at, _)| {
            let rest = &what[at + name.len()..];
            !what[..at].ends_with(|c| is_part(c) || c == '/')
                && !rest.strip_prefix('.').unwrap_or(rest).starts_with(is_part)
        })
    })
}

/// As [`told_with_each_backup`], but backups that follow each other are one line, so that 500 do not hide a failure.
#[must_use]
pub fn told_once(events: &[TypedEvent]) -> Vec<Happened> {
    let mut told: Vec<Happened> = Vec::new();
    for mut happened in told_with_each_backup(events) {
        let is_backup = |one: &Happened| one.kind == Some(EventKind::BackupMade);
        if let Some(before) = told.pop_if(|before| is_backup(before) && is_backup(&happened)) {
            happened.alike = before.alike + 1;
        }
        told.push(happened);
    }
    told
}

/// In the order in which each thing happened last.
#[must_use]
pub fn told_with_each_backup(events: &[TypedEvent]) -> Vec<Happened> {
    let mut told: Vec<Happened> = Vec::new();
    let mut last_of: BTreeMap<(NodeId, String), usize> = BTreeMap::new();
    let mut counted = BTreeSet::new();
    for typed in events {
        let group =
            typed.event.what.split([' ', ':', ',']).find(|word| word.contains('.') && word.parse::<f64>().is_ok());
        let (event, likeness) = (&typed.event, likeness(typed));
        let before =
            likeness.as_ref().and_then(|likeness| last_of.get(likeness)).and_then(|at| Some((*at, told.get_mut(*at)?)));
        if let Some((at, same)) = before.filter(|(_, same)| event.at_seconds - same.at_seconds <= TOGETHER_SECONDS) {
            (same.at_seconds, same.number) = (event.at_seconds, event.number);
            same.alike += usize::from(same.is_of_block() || group.is_none() || counted.insert((at, group)));
            continue;
        }
        last_of.extend(likeness.map(|likeness| (likeness, told.len())));
        counted.insert((told.len(), group));
        told.push(Happened::of(typed));
    }
    told.sort_by_key(|happened| happened.number);
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: &str = "b3df3423-f47d-6514-8706-f6dd2be118e3";

    fn event(number: u64, at_seconds: i64, what: &str) -> TypedEvent {
        TypedEvent::without_kind(Event { number, at_seconds, node: NodeId(3), what: what.to_owned() })
    }

    fn of_kind(kind: EventKind, event: TypedEvent) -> TypedEvent {
        TypedEvent { kind: Some(kind), ..event }
    }

    #[test]
    fn an_event_is_about_a_vm_only_if_it_names_that_one() {
        let is_about_web = |what| is_about(what, "vms", &TreePath::from_path("web".as_ref()).unwrap());
        for what in ["deletes vms/web/disk.raw", "volume vms: /web was backed up", "VM web is down", "deletes vms/web."]
        {
            assert!(is_about_web(what), "{what}");
        }
        for what in [
            "deletes vms/web-test/disk.raw",
            "deletes fast/web",
            "volume fast: /web was backed up",
            "deletes vms/web.raw",
            "VM web2 is down",
            "/old/web",
        ] {
            assert!(!is_about_web(what), "{what}");
        }
    }

    #[test]
    fn backups_in_a_row_are_one_line_unless_each_is_asked_for() {
        let backup = |number| of_kind(EventKind::BackupMade, event(number, 0, "made"));
        let events = [backup(1), event(2, 0, "failed"), backup(3), backup(4), backup(5)];
        let said: Vec<_> = told_once(&events).iter().map(Happened::sentence).collect();
        assert_eq!(said, ["made", "failed", "made; 2 more before it, which --since lists"]);
        assert_eq!(told_with_each_backup(&events).len(), 5);
    }

    #[test]
    fn repairs_are_counted_in_blocks() {
        let (kind, what) = (Some(EventKind::BlockRepaired), "repaired".to_owned());
        let repairs = Happened { at_seconds: 0, number: 1, node: NodeId(1), kind, severity: None, what, alike: 1023 };
        assert_eq!(repairs.sentence(), "repaired; the same in 1023 other blocks");
    }

    #[test]
    fn what_happened_to_many_groups_is_told_once() {
        let left = |number, at, group| {
            of_kind(
                EventKind::ReplicaOutOfSync,
                event(number, at, &format!("placement group {group}: disk {DISK} left the in-sync set")),
            )
        };
        let copied = |number, group, bytes| {
            let what = format!("group {group} on disk {DISK}: resync of {DISK} is complete: {bytes} bytes copied");
            of_kind(EventKind::ResyncCompleted, event(number, 9, &what))
        };
        let events = [
            of_kind(EventKind::NodeDead, event(1, 0, "node 3 (box3) is dead: its lease lapsed")),
            left(2, 0, "1.0"),
            left(3, 1, "1.17"),
            copied(4, "1.0", 0),
            copied(5, "1.17", 4096),
            event(6, 10, "client-hv1 joins"),
            event(7, 11, "client-hv1 joins"),
            left(8, 500, "1.0"),
        ];
        let told = told_once(&events);
        let said: Vec<_> = told.iter().map(|told| (told.number, told.severity, told.sentence())).collect();
        let say = |number, severity, text: &str| (number, severity, text.to_owned());
        assert_eq!(
            said,
            [
                say(1, Some(Severity::Warning), "node 3 (box3) is dead: its lease lapsed"),
                say(
                    3,
                    Some(Severity::Warning),
                    "placement group 1.0: disk b3df3423 left the in-sync set; the same in another group"
                ),
                say(
                    5,
                    None,
                    "group 1.0 on disk b3df3423: resync of b3df3423 is complete: 0 bytes copied; the same in another group"
                ),
                say(6, None, "client-hv1 joins"),
                say(7, None, "client-hv1 joins"),
                say(8, Some(Severity::Warning), "placement group 1.0: disk b3df3423 left the in-sync set"),
            ]
        );
    }

    #[test]
    fn the_kind_of_an_event_decides_how_it_is_shown() {
        let lost = |number, group| TypedEvent {
            kind: Some(EventKind::WritesMayBeLost),
            ..event(number, 0, &format!("other words about {group}"))
        };
        let told = told_once(&[lost(1, "1.0"), lost(2, "1.17"), lost(3, "1.0"), lost(4, "1.17")]);
        let said: Vec<_> = told.iter().map(|told| (told.kind, told.severity, told.sentence())).collect();
        let text = "other words about 1.0; the same in another group".to_owned();
        assert_eq!(said, [(Some(EventKind::WritesMayBeLost), Some(Severity::Problem), text)]);
    }
}
