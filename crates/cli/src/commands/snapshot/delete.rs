//! `weft snapshot delete`: snapshots by name or by age. Guarantees: none is deleted unless all that were named can be.

use super::{Row, in_volume};
use crate::commands::{Consent, Context, Decision, dry_run, links};
use crate::moment::Moment;
use crate::place::Place;
use crate::served::Served;
use serde_json::json;
use std::collections::BTreeSet;
use weft_backup::{Error, TreePath, backups, snapshots, usage};
use weft_command::{Failure, Outcome, units};
use weft_volume::{Snapshot, Volume};

#[derive(clap::Args)]
pub struct Arguments {
    /// A volume, a VM or file in it, or a pattern such as 'vms/*'
    #[arg(value_name = "VOLUME[/PATH]")]
    place: std::ffi::OsString,
    /// Names of the snapshots
    #[arg(value_name = "NAME", required_unless_present = "before")]
    names: Vec<String>,
    /// Instead of names: all snapshots of this path or a part of it that were taken before this day or time, in UTC, except protected
    /// and kept ones: now, tuesday, 2026-03-01, or an age such as 7d
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "names")]
    before: Option<Moment>,
    #[command(flatten)]
    consent: Consent,
}

/// Why the snapshot has to stay.
fn objection(volume: &str, snapshot: &Snapshot) -> Option<String> {
    let (name, place) = (&snapshot.name, Place::new(volume, &TreePath::of(snapshot)));
    let why = if snapshot.protected {
        format!("is protected: type `weft snapshot unprotect {volume} {name}` first")
    } else if snapshot.kept_for.iter().any(|keeper| backups::is_keeper(keeper)) {
        format!("is the base of the next backup: wait for that, or type `weft backup remove REPOSITORY {place}`")
    } else if snapshot.kept_for.is_empty() {
        return None;
    } else {
        format!("is the base of a replication's next transfer: wait for that, or type `weft replicate remove {place}`")
    };
    Some(format!("snapshot `{name}` {why}"))
}

/// The oldest first.
async fn choose(volume: &Volume, place: &Place, arguments: &Arguments) -> Outcome<Vec<Snapshot>> {
    let is_of_place = |snapshot: &Snapshot| TreePath::of(snapshot).is_named_by(&place.path);
    let mut chosen = Vec::new();
    for name in BTreeSet::from_iter(&arguments.names) {
        let snapshot = snapshots::find(volume, name).await?;
        let is_of_more = (!is_of_place(&snapshot)).then(|| {
            format!("snapshot `{name}` is of {}: name that", Place::new(&place.volume, &TreePath::of(&snapshot)))
        });
        if let Some(why) = is_of_more.or_else(|| objection(&place.volume, &snapshot)) {
            return Err(Failure::input(why));
        }
        chosen.push(snapshot);
    }
    if let Some(Moment { start, .. }) = arguments.before {
        chosen = snapshots::list(volume).await?;
        let limit = (start.as_second(), start.subsec_nanosecond().unsigned_abs());
        chosen.retain(|snapshot| is_of_place(snapshot) && (snapshot.taken.seconds, snapshot.taken.nanoseconds) < limit);
        for stays in chosen.extract_if(.., |snapshot| objection(&place.volume, snapshot).is_some()) {
            eprintln!("weft: left out: {}", objection(&place.volume, &stays).unwrap_or_default());
        }
    }
    chosen.sort_by_key(|snapshot| snapshot.taken);
    Ok(chosen)
}

fn plan(place: &Place, chosen: &[Snapshot]) -> Option<String> {
    let (oldest, newest) = (chosen.first()?, chosen.last()?);
    let [from, to] = [oldest, newest].map(|snapshot| units::utc(snapshot.taken.seconds));
    let paths = BTreeSet::from_iter(chosen.iter().map(TreePath::of));
    let of = match paths.len() {
        1 => Place::new(&place.volume, &TreePath::of(oldest)).to_string(),
        count => format!("{count} paths in {place}"),
    };
    Some(match chosen.len() {
        1 => format!("deletes snapshot {} of {of}, taken {from} UTC", oldest.name),
        count => {
            format!("deletes {count} snapshots of {of}, from {} of {from} to {} of {to} UTC", oldest.name, newest.name)
        }
    })
}

pub fn run(context: Context<'_>, arguments: &Arguments) -> Outcome {
    let typed = Place::parse(&arguments.place)?;
    in_volume(context, &typed.volume, async |volume| {
        let place = links::follow(volume, &typed).await?;
        let chosen = choose(volume, &place, arguments).await?;
        let Some(what) = plan(&place, &chosen) else {
            snapshots::check_known(volume, &place.path).await?;
            let nothing =
                if arguments.consent.dry_run { json!({ "snapshots": [], "freed_bytes": 0 }) } else { json!([]) };
            return context.audience.show(&nothing, |_| format!("{place} has no such snapshots: nothing to delete"));
        };
        dry_run::check_may_write(volume, &format!("delete snapshot `{}`", chosen[0].name)).await?;
        let served = Served::read(volume).await?;
        chosen.iter().try_for_each(|snapshot| served.check_snapshot_unused(&place.volume, &snapshot.name))?;
        let names = || chosen.iter().map(|snapshot| &snapshot.name);
        if arguments.consent.decide_beside_report(context, &what)? == Decision::OnlySay {
            let counted = async { usage::Counter::new(volume).await?.joint_bytes(&chosen).await }.await;
            let freed_bytes = counted.inspect_err(|why| eprintln!("weft: warning: {why}")).ok();
            let report = json!({ "would_do": what, "snapshots": Vec::from_iter(names()), "freed_bytes": freed_bytes });
            let freed = freed_bytes.map_or_else(|| "an unknown amount".to_owned(), units::bytes);
            return context.audience.show(&report, |_| format!("this would free {freed} per replica"));
        }
        for name in names() {
            volume
                .delete_snapshot(name)
                .await
                .map_err(|cause| Error::of(cause, format!("delete snapshot `{name}`")))?;
        }
        let (rows, lines) =
            (Vec::from_iter(chosen.iter().map(Row::of)), names().map(|name| format!("deleted snapshot {name}")));
        let text = Vec::from_iter(lines).join("\n");
        match &arguments.names[..] {
            [_] => context.audience.show(&rows[0], |_| text.clone()),
            _ => context.audience.show(&rows, |_| text.clone()),
        }
    })
}
