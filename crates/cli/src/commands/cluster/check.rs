//! `weft cluster check`: has the metadata leader compare the metadata with the disks, and shows what it finds (`docs/RECOVERY.md`).

use crate::commands::{Consent, Context, Decision};
use clap::Args;
use serde::Serialize;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::Duration;
use weft_admin::{Admin, unexpected};
use weft_command::{Failure, Outcome, units};
use weft_proto::admin::{AdminReply, AdminRequest};
use weft_proto::check::{CheckAction, CheckFinding, CheckReport, FindingKind, FindingState, UncheckedVolume};

const ASK_AGAIN: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct CheckArguments {
    /// Repair files that are not open, and move orphaned data to lost+found
    #[arg(long, conflicts_with_all = ["free", "accept", "dry_run"])]
    repair: bool,
    /// Delete orphaned data, which belongs to no file
    #[arg(long, conflicts_with = "accept")]
    free: bool,
    /// Unblock the files at or below this path as they are, and stop listing those that were repaired
    #[arg(long, value_name = "VOLUME[/PATH]")]
    accept: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Shown {
    clean: bool,
    files: u64,
    /// Repairs made, objects freed or files unblocked.
    changed: u64,
    unchecked: Vec<UncheckedVolume>,
    findings: Vec<ShownFinding>,
}

#[derive(Serialize)]
struct ShownFinding {
    #[serde(flatten)]
    finding: CheckFinding,
    what: String,
}

/// # Errors
/// When the cluster does not answer; with exit code 1 when a volume is unchecked or a finding is not repaired.
pub fn run(context: Context<'_>, arguments: &CheckArguments) -> Outcome {
    let admin = context.connect()?;
    let (action, report) = if arguments.consent.dry_run {
        let report = ask(&admin, &CheckAction::Report)?;
        check_accept(&admin, arguments, &report)?;
        (action(context, arguments)?, report)
    } else {
        let action = action(context, arguments)?;
        let report = ask(&admin, &action)?;
        (action, report)
    };
    let clean = report.unchecked.is_empty() && report.findings.iter().all(|f| f.state == FindingState::Repaired);
    let findings =
        report.findings.into_iter().map(|finding| ShownFinding { what: explain(&finding), finding }).collect();
    let shown = Shown { clean, files: report.files, changed: report.changed, unchecked: report.unchecked, findings };
    context.audience.show(&shown, |shown| describe(shown, &action))?;
    if clean { Ok(()) } else { Err(Failure::failed("the check could not verify everything: see above")) }
}

/// The leader accepts only a path at or below which the check has named a file.
fn check_accept(admin: &Admin, arguments: &CheckArguments, report: &CheckReport) -> Outcome {
    let Some(place) = &arguments.accept else { return Ok(()) };
    let (volume, path) = place.split_once('/').unwrap_or((place, ""));
    admin.volume(volume)?;
    let path = format!("/{path}");
    let is_named = |finding: &CheckFinding| finding.volume == volume && Path::new(&finding.path).starts_with(&path);
    // The report lacks the findings of a volume that could not be checked.
    if report.findings.iter().any(is_named) || report.unchecked.iter().any(|unchecked| unchecked.volume == volume) {
        return Ok(());
    }
    Err(Failure::input(format!("the check has named no file at or below {volume}{path}: see `weft cluster check`")))
}

fn action(context: Context<'_>, arguments: &CheckArguments) -> Outcome<CheckAction> {
    let (action, what) = match &arguments.accept {
        Some(place) => {
            let (volume, path) = place.split_once('/').unwrap_or((place, ""));
            let what =
                format!("unblocks the files at or below {place}, although parts of them may be old or read as zeros");
            (CheckAction::Accept { volume: volume.to_owned(), path: format!("/{path}") }, what)
        }
        None if arguments.free => (CheckAction::Free, "deletes all data that belongs to no file".to_owned()),
        None if arguments.repair => return Ok(CheckAction::Repair),
        None => return Ok(CheckAction::Report),
    };
    Ok(if arguments.consent.decide_beside_report(context, &what)? == Decision::Proceed {
        action
    } else {
        CheckAction::Report
    })
}

fn ask(admin: &Admin, action: &CheckAction) -> Outcome<CheckReport> {
    let (id, mut findings) = (RandomState::new().hash_one(std::process::id()), Vec::new());
    loop {
        let request = AdminRequest::Check { id, action: action.clone(), skip: findings.len() as u64 };
        match admin.ask(request, "check the metadata")? {
            AdminReply::Check(None) => std::thread::sleep(ASK_AGAIN),
            AdminReply::Check(Some(mut page)) => {
                let is_empty = page.findings.is_empty();
                findings.append(&mut page.findings);
                if is_empty || findings.len() as u64 >= page.total_findings {
                    return Ok(CheckReport { findings, ..page });
                }
            }
            other => return Err(unexpected(&other)),
        }
    }
}

fn explain(finding: &CheckFinding) -> String {
    let size = units::bytes(finding.size_bytes);
    match finding.kind {
        FindingKind::Grown => format!("it had grown, and its data end at {size}"),
        FindingKind::LayersRestored => "a snapshot was taken of it, and its newer data are in a separate layer".into(),
        FindingKind::Truncated => {
            format!("it was truncated, and its data end at {size}; if it had a sparse tail, extend it with truncate")
        }
        FindingKind::Unnamed => format!("{size} of data without a name"),
        FindingKind::LayersUnknown => {
            "snapshots or clones were made that the metadata do not know, so it may lack its newest \
                                       writes; look for them in lost+found"
                .into()
        }
        FindingKind::LayerTruncated => "it was truncated at an unknown size, so truncated data may reappear".into(),
        FindingKind::NoData => {
            "the disks hold none of its own data, or not all: it is sparse or unchanged, or it was deleted".into()
        }
        FindingKind::SnapshotUnverified => "it is intact only if its snapshot was not deleted after the backup".into(),
        FindingKind::Guessed => {
            "its layers were reassembled without verification; they are wrong if it had clones or was truncated".into()
        }
        FindingKind::Deleted => "its data were deleted; if it was rewritten, the new data are in lost+found".into(),
        FindingKind::SnapshotChanged => "its snapshot was deleted, and its data are partly gone".into(),
    }
}

fn describe(shown: &Shown, action: &CheckAction) -> String {
    let mut lines = Vec::new();
    match action {
        CheckAction::Free => lines.push(format!("objects that are being freed: {}", shown.changed)),
        CheckAction::Accept { .. } => lines.push(format!("files unblocked: {}", shown.changed)),
        CheckAction::Report | CheckAction::Repair => {}
    }
    lines.extend(
        shown.unchecked.iter().map(|volume| format!("volume {} is not checked: {}", volume.volume, volume.why)),
    );
    for (state, heading) in [
        (FindingState::Lost, "lost (they fail with EIO: remove them, or delete their snapshot):"),
        (FindingState::Blocked, "blocked (they fail with EIO until `weft cluster check --accept VOLUME/PATH --yes`):"),
        (FindingState::Found, "found (close the files and use --repair; --free deletes data without a name):"),
        (FindingState::Repaired, "repaired:"),
    ] {
        let mut findings = shown.findings.iter().filter(|shown| shown.finding.state == state).peekable();
        lines.extend(findings.peek().map(|_| heading.to_owned()));
        lines.extend(findings.map(|ShownFinding { finding, what }| match finding.inode {
            Some(_) => format!("  {}{}: {what}", finding.volume, finding.path.escape_debug()),
            None => format!("  {}, object {}: {what}", finding.volume, finding.object),
        }));
    }
    let verdict = if shown.clean { "; the metadata agree with the disks" } else { "" };
    lines.push(format!("files checked: {}{verdict}", shown.files));
    lines.join("\n")
}
