//! A VM's record stays what agents and nodes of earlier releases write and read.

use super::*;
use serde_json::{Value, json};
use weft_proto::pins::Holders;

/// The fields of the first release with `weft ha`.
const FIRST: &str = r#"{"wanted":"running","hosts":["hv1","hv2"],"grace_seconds":45,"disks":["web.raw"],
    "owner":{"host":"hv1","session":7},"target":null,"has_started":true,"starts":3,
    "failures":[{"host":"hv2","why":"has crashed"}],"local_bases":["/srv/base"],"uncovered":null}"#;

/// The fields of 0.4.0, none with its default.
const OF_0_4_0: &str = r#"{"wanted":"running","hosts":["hv1"],"grace_seconds":45,"disks":["web.qcow2"],
    "owner":{"host":"hv1","session":7},"target":{"host":"hv2","session":9},"has_started":true,"starts":3,
    "failures":[{"host":"hv2","why":"has crashed"}],"local_bases":["/srv/base"],"uncovered":"a local disk",
    "priority":"high","apart":["db"],
    "footprint":{"memory":{"0":4096,"2048":512},"files":{"tpm":"tpm_state"},"bases":["base"],"tpm_state":"tpm"},
    "halt":"io_error","last_host":"hv1","uuid":"u",
    "layout":[{"device":"vda","top":{"path":"web.qcow2","format":"qcow2"},"bases":[],"end":"open","settings":{}}],
    "copying":"vda","is_at_rest":true,"doubt":"why","renamed_to":"www","is_stalled":false,"shutdown_seconds":60,
    "pending":{"shared":["vda"],"added":[],"removed":["vdb"],"unfollowed":"vdc"},"side_files":["copy"]}"#;

fn holder(host: &str, session: u64) -> Holder {
    Holder { host: host.to_owned(), session: SessionId(session) }
}

#[test]
fn records_of_earlier_releases_open_and_are_stored_with_the_same_fields() {
    for (json, condition) in [(FIRST, Condition::Working), (OF_0_4_0, Condition::Halted(Halt::IoError))] {
        let vm: Vm = serde_json::from_str(json).unwrap();
        assert_eq!(vm.phase, Phase::Started(holder("hv1", 7), condition));
        let stored = serde_json::to_value(&vm).unwrap();
        for (field, value) in serde_json::from_str::<BTreeMap<String, Value>>(json).unwrap() {
            assert_eq!(stored.get(&field), Some(&value), "{field}");
        }
    }
}

#[test]
fn each_phase_is_stored_in_the_fields_of_0_4_0() {
    let (hv1, owner) = (|| holder("hv1", 7), json!({"host": "hv1", "session": 7}));
    for (phase, fields) in [
        (Phase::Unowned { has_run: false }, json!([null, false, null, false])),
        (Phase::Unowned { has_run: true }, json!([null, true, null, false])),
        (Phase::Starting(hv1()), json!([owner, false, null, false])),
        (Phase::Started(hv1(), Condition::Working), json!([owner, true, null, false])),
        (Phase::Started(hv1(), Condition::Stalled), json!([owner, true, null, true])),
        (Phase::Started(hv1(), Condition::Halted(Halt::Crashed)), json!([owner, true, "crashed", false])),
    ] {
        let vm = Vm { phase, ..Vm::new(Vec::new()) };
        let stored = serde_json::to_value(&vm).unwrap();
        assert_eq!(json!(["owner", "has_started", "halt", "is_stalled"].map(|field| &stored[field])), fields);
        assert_eq!(serde_json::from_value::<Vm>(stored).unwrap(), vm);
    }
}

#[test]
fn the_metadata_group_finds_the_holders_in_a_record_at_each_feature_level() {
    let mut vm: Vm = serde_json::from_str(OF_0_4_0).unwrap();
    vm.evidence.known_locks = Some(KnownLocks { session: SessionId(5), up_to: None });
    for target in [vm.target.clone(), None] {
        let json = serde_json::to_string(&Vm { target: target.clone(), ..vm.clone() }).unwrap();
        // Level 30 searches for these bytes.
        assert_eq!(json.contains(r#""target":null"#), target.is_none());
        assert!(json.contains(r#""session":7}"#) && !json.contains(r#""session":5}"#));
        assert_eq!(serde_json::from_str::<Holders>(&json).unwrap(), Holders { owner: Some(holder("hv1", 7)), target });
    }
}
