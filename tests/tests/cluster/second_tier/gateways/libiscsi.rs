//! The iSCSI target, judged by libiscsi's `iscsi-test-cu` over two paths.
//!
//! The suite counts a skipped case as passed, so every skip has to stand in `libiscsi-skips.txt`, with the reason that the suite gives.

use std::collections::BTreeSet;
use std::process::Command;
use weft_tests::cluster::Cluster;
use weft_tests::gateways::{CHAP_SECRET, CHAP_USER, Gateway, make_image, wait_for_services, write_chap_secrets};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

const SKIPS: &str = include_str!("libiscsi-skips.txt");
/// What ESXi and Windows clusters depend on, without the cases that sleep or repeat a command hundreds of times.
const SHORT: &str = "ALL.CompareAndWrite,ALL.Prin*,ALL.Prout*,ALL.Reserve6.2Initiators,ALL.Unmap.VPD,ALL.WriteSame16.Unmap*,ALL.WriteSame*.ZeroBlocks,ALL.Inquiry,\
                     ALL.GetLBAStatus,ALL.ModeSense6,ALL.Read10,ALL.Write16,ALL.iSCSIResiduals,ALL.iSCSITMF,ALL.MultipathIO.Reset";
/// It asks for the status from the second block of a physical block on, and demands a list that begins at the next physical block.
/// QEMU demands one that begins at the block that was asked for.
const CONTRADICTS_QEMU: &str = "GetLBAStatus.UnmapSingle";

/// `CASE: REASON` for each skip, and the cases that ran.
fn judge(cases: &str) -> (BTreeSet<String>, usize) {
    let cluster = Cluster::start();
    let weft = Typist::when_ready(cluster.data());
    make_image(&cluster, "lun.raw", 128 << 20);
    write_chap_secrets(&cluster, "san");
    weft.ok("gateway create iscsi san vms/lun.raw --listen 127.0.0.1,127.0.0.2 --allow 127.0.0.0/8 --chap");
    let _gateway = Gateway::start(&cluster, "gw", None);
    wait_for_services(&cluster, 0);
    let paths =
        [1, 2].map(|path| format!("iscsi://{CHAP_USER}%{CHAP_SECRET}@127.0.0.{path}/iqn.2026-12.weft.gateway:san/0"));
    let run = output(Command::new("timeout").args(["900", "iscsi-test-cu", "--dataloss", "--test", cases]).args(paths));
    let (text, mut skips, mut count) = (said(&run), BTreeSet::new(), 0);
    let (mut suite, mut case, mut contradictions) = ("", "", 0);
    for line in text.lines() {
        suite = line.strip_prefix("Suite: ").unwrap_or(suite);
        if let Some(begun) = line.strip_prefix("  Test: ") {
            (case, count) = (begun.split(' ').next().unwrap(), count + 1);
        }
        let is_contradiction = format!("{suite}.{case}") == CONTRADICTS_QEMU
            && line.contains("CU_FAIL")
            && line.contains("lba offset in first descriptor");
        contradictions += usize::from(is_contradiction);
        skips.extend(line.split_once("[SKIPPED] ").map(|(_, reason)| format!("{suite}.{case}: {}", reason.trim())));
    }
    // The columns of the summary: total, ran, passed, failed.
    let failed =
        |row: &str| text.split_once("Run Summary")?.1.split_once(row)?.1.split_whitespace().nth(3)?.parse().ok();
    assert_eq!(["suites", "tests", "asserts"].map(failed), [0, contradictions, contradictions].map(Some), "{text}");
    let listed: BTreeSet<String> = SKIPS.lines().map(str::to_owned).collect();
    let unlisted: Vec<&str> = skips.difference(&listed).map(String::as_str).collect();
    assert!(unlisted.is_empty(), "skips that are not listed:\n{}", unlisted.join("\n"));
    let skipping: BTreeSet<_> = skips.iter().filter_map(|skip| skip.split(':').next()).collect();
    eprintln!(
        "iscsi-test-cu: {count} cases, {contradictions} failed as expected, {} skipped wholly or in part",
        skipping.len()
    );
    (skips, count)
}

#[test]
fn the_cases_that_hypervisors_depend_on_pass() {
    assert!(judge(SHORT).1 >= 50);
}

#[test]
#[ignore = "takes minutes"]
fn all_cases_pass_or_are_listed_as_skipped() {
    let (skips, count) = judge("ALL");
    assert!(count >= 200);
    let stale: Vec<&str> =
        SKIPS.lines().filter(|line| !line.is_empty() && !line.starts_with('#') && !skips.contains(*line)).collect();
    assert!(stale.is_empty(), "listed, and not skipped: {stale:#?}");
}
