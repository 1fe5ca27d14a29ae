//! A disk that was removed does not come back by `weft disk add`.

use std::fs;
use weft_tests::cluster::{Cluster, HEAL_PATIENCE, wait_until};
use weft_tests::program::{output, said};
use weft_tests::snapshots::Typist;

#[test]
fn a_removed_disk_is_refused_before_its_node_opens_it() {
    let cluster = Cluster::start_with(&["--nodes", "1"]);
    let (weft, second) = (Typist::when_ready(cluster.data()), cluster.files().join("second"));
    let add = format!("disk add node-1 {}", second.display());
    let id = weft.json(&add)["id"].as_str().unwrap().to_owned();
    weft.ok(&format!("disk remove {id} --yes"));
    wait_until("the node to forget the directory", HEAL_PATIENCE, || {
        said(&output(&mut weft.command(&add))).contains("was removed: empty it first")
    });
    fs::remove_dir_all(&second).unwrap();
    assert_ne!(weft.json(&add)["id"], id);
}
