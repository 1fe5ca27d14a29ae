//! A box joins, also at the second try.

use weft_tests::cluster::Cluster;
use weft_tests::host::filter;
use weft_tests::program::{output, run, said};

const JOIN_PORT: [&str; 4] = ["-p", "udp", "--dport", "7402"];

#[test]
fn who_could_not_join_repeats_the_same_command() {
    let cluster = Cluster::start();
    let token = cluster.files().join("token");
    std::fs::write(&token, cluster.ok(&["token", "create", "--role", "node", "--name", "box4"])).unwrap();
    let directory = cluster.files().join("box4");
    let join = || {
        let mut command = cluster.weft(&["node", "join", "--listen", "127.1.0.9", "--name", "box4"]);
        command.arg(format!("@{}", token.display())).arg("--dir").arg(&directory);
        command
    };
    filter("-I", &JOIN_PORT);
    for attempt in 1..=2 {
        let refused = said(&output(&mut join()));
        assert!(refused.contains("its firewall allows UDP"), "attempt {attempt}: {refused}");
    }
    filter("-D", &JOIN_PORT);
    assert!(run(&mut join()).starts_with("joined; "));
    assert!(cluster.ok(&["node", "list"]).contains("box4"));
    let again = said(&output(&mut join()));
    assert!(again.contains("nothing was changed"), "{again}");
}
