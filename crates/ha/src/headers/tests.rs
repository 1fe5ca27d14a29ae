//! A record lacks the end of its backing chains, as release 0.4.0 left it when a guest ended.

use super::*;
use crate::model::{mount_at, must};
use crate::whereabouts::tests::{ended_disk, live};
use std::task::{Context, Poll, Waker};

/// Of version 3, with another extension before that of the format.
fn header(backing: Option<(&str, &str)>) -> Vec<u8> {
    let mut header = [&b"QFI\xfb\0\0\0\x03"[..], &[0; 92], &104u32.to_be_bytes()].concat();
    let Some((name, format)) = backing else { return header };
    for (kind, data) in [(0x6803_f857u32, "features"), (0xe279_2aca, format), (0, "")] {
        header.extend([&kind.to_be_bytes()[..], &(data.len() as u32).to_be_bytes(), data.as_bytes()].concat());
        header.resize(header.len().next_multiple_of(8), 0);
    }
    let place = [&(header.len() as u64).to_be_bytes()[..], &(name.len() as u32).to_be_bytes()].concat();
    header[8..20].copy_from_slice(&place);
    [header, name.into()].concat()
}

fn complete(vm: &Vm) -> Vm {
    let header_of = async |path: &str| {
        Ok(match path {
            "web/top" => header(Some(("../templates/mid", "qcow2"))),
            "templates/mid" => header(Some(("/mnt/templates/base", "raw"))),
            "templates/base" => header(Some(("forged-by-a-guest", "raw"))),
            "alone" => header(None),
            "moved" => header(Some(("gone", "raw"))),
            "on-local" => header(Some(("/srv/base", "qcow2"))),
            "on-server" => header(Some(("nbd://server/base", "raw"))),
            "old" => {
                [&b"QFI\xfb\0\0\0\x02"[..], &72u64.to_be_bytes(), &5u32.to_be_bytes(), &[0; 52], b"alone"].concat()
            }
            "circle" => header(Some(("circle", "qcow2"))),
            _ => Vec::new(),
        })
    };
    let mounts = [mount_at("/mnt")];
    match std::pin::pin!(completed(vm, (&mounts[0], &mounts), header_of)).poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(next) => next.unwrap(),
        Poll::Pending => unreachable!("nothing waits"),
    }
}

fn stopped(listed: &[&str]) -> Vm {
    Vm::new(Vec::new()).with_layout(live(&[ended_disk("vda", listed)]).layout)
}

pub fn a_record_gets_its_backing_files_back_from_the_headers() -> Result<(), String> {
    let end = |vm: &Vm| vm.layout.as_ref().unwrap().0[0].end;
    for (listed, bases, local_bases, chain_end) in [
        (&["web/top"][..], &["templates/mid", "templates/base"][..], 0, ChainEnd::Complete),
        (&["night", "web/top"], &["web/top", "templates/mid", "templates/base"], 0, ChainEnd::Complete),
        (&["alone"], &[], 0, ChainEnd::Complete),
        (&["on-local"], &["/srv/base"], 1, ChainEnd::Open),
        (&["on-server"], &[], 0, ChainEnd::Open),
        (&["old"], &["alone"], 0, ChainEnd::Open),
        (&["missing"], &[], 0, ChainEnd::Open),
        (&["circle"], &["circle"], 0, ChainEnd::Open),
    ] {
        let next = complete(&stopped(listed));
        let is_right =
            next.footprint.bases.iter().eq(bases.iter().map(Path::new)) && next.local_bases.len() == local_bases;
        must(is_right && end(&next) == chain_end, &format!("{listed:?}: {next:?}"))?;
        must(is_due(&stopped(listed)) && complete(&next) == next, "the record never settles")?;
    }
    Ok(())
}

#[test]
fn a_record_of_release_0_4_0_opens() {
    let json = r#"{"wanted":"stopped","hosts":[],"grace_seconds":30,"disks":["web/top"],"owner":null,"target":null,"has_started":true,
        "starts":1,"failures":[],"local_bases":[],"uncovered":null,"priority":"normal","apart":[],
        "footprint":{"memory":{"0":16},"files":{},"bases":[],"tpm_state":null},"halt":null,"last_host":"hv1","uuid":null,
        "layout":[{"device":"vda","top":{"path":"web/top","format":"qcow2"},"bases":[],"end":"open","settings":{"bus":"virtio"}}],
        "copying":null,"is_at_rest":true,"doubt":null,"renamed_to":null,"is_stalled":false,"shutdown_seconds":null,
        "pending":{"shared":[],"added":[],"removed":[],"unfollowed":null},"side_files":[]}"#;
    let vm: Vm = serde_json::from_str(json).unwrap();
    assert!(is_due(&vm) && vm.evidence.known_locks.is_none());
    assert_eq!(complete(&vm).footprint.bases, ["templates/mid", "templates/base"].map(PathBuf::from));
}

#[test]
fn the_new_base_of_a_rebased_image_is_recorded_beside_the_old_one() {
    let mut vm = stopped(&["web/top", "alone"]);
    vm.layout.as_mut().unwrap().0[0].end = ChainEnd::Complete;
    assert!(is_due(&vm));
    assert_eq!(complete(&vm).footprint.bases, ["alone", "templates/mid", "templates/base"].map(PathBuf::from));
    assert_eq!(complete(&vm).layout, vm.layout);
}

#[test]
fn a_missing_file_that_only_a_header_names_is_not_recorded() {
    let mut vm = stopped(&["moved", "alone"]);
    vm.layout.as_mut().unwrap().0[0].end = ChainEnd::Complete;
    assert_eq!(complete(&vm).footprint.bases, [PathBuf::from("alone")]);
}

#[test]
fn a_truncated_header_names_no_file() {
    let whole = header(Some(("base", "raw")));
    assert_eq!(backing_in(&whole), Some(Backing::File { name: "base", format: Some("raw") }));
    assert!((0..whole.len()).all(|length| backing_in(&whole[..length]).is_none()));
}
