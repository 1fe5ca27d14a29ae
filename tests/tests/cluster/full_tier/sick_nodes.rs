//! One node is reverted or hangs, and the others go on (design 3.2).

use std::fs::{self, OpenOptions};
use std::process::Command;
use std::time::Duration;
use weft_tests::cluster::{Cluster, pattern, wait_until};
use weft_tests::program::{output, run, said};

const PATIENCE: Duration = Duration::from_secs(90);
const BYTES: usize = 4 << 20;

fn write(cluster: &Cluster, seed: u64) {
    let path = cluster.mount().join("image");
    fs::write(&path, pattern(seed, 0, BYTES)).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().sync_all().unwrap();
}

fn workers(cluster: &Cluster, nodes: &[u64]) -> Vec<Vec<rustix::process::Pid>> {
    nodes.iter().map(|node| cluster.processes_of_node(*node)).collect()
}

#[test]
fn a_node_that_starts_from_an_earlier_copy_is_refused_and_comes_back_by_the_command_it_names() {
    let cluster = Cluster::start();
    let node = cluster.leader() % 3 + 1;
    let others: Vec<u64> = (1..=3).filter(|other| *other != node).collect();
    let (directory, copy) = (cluster.data().join(format!("node-{node}")), cluster.files().join("copy"));
    write(&cluster, 1);
    cluster.kill_node(node);
    let _ = run(Command::new("cp").args(["-a", "--sparse=always"]).args([&directory, &copy]));
    cluster.start_node(node);
    cluster.wait_healthy();
    write(&cluster, 2);
    cluster.kill_node(node);
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&copy, &directory).unwrap();

    let before = workers(&cluster, &others);
    let start = || {
        output(
            Command::new("timeout")
                .arg("90")
                .arg(weft_tests::program::weft_binary())
                .args(["node", "run", "--dir"])
                .arg(&directory),
        )
    };
    let refused = start();
    let remedy = format!("`weft cluster recover --dir {} --yes`", directory.display());
    assert!(refused.status.code() == Some(78) && said(&refused).contains(&remedy), "{}", said(&refused));
    assert!(said(&start()).contains(&remedy), "it took part at the second start");
    assert!(fs::read(cluster.mount().join("image")).unwrap() == pattern(2, 0, BYTES));
    write(&cluster, 3);
    assert_eq!(workers(&cluster, &others), before, "a healthy node started again");

    let _ = run(cluster.weft(&["cluster", "recover", "--yes"]).arg("--dir").arg(&directory));
    cluster.start_node(node);
    cluster.wait_healthy();
    cluster.assert_replicas_identical();
    assert!(fs::read(cluster.mount().join("image")).unwrap() == pattern(3, 0, BYTES));
}

/// Stops one thread of a node's worker, as a deadlock would. Gives the worker and the thread.
fn freeze(cluster: &Cluster, node: u64, is_meant: impl Fn(i32, i32, &str) -> bool) -> (i32, i32) {
    let threads_of = |process: i32| {
        let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap().map(Result::unwrap);
        let named = threads.map(|thread| {
            let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
            (thread.file_name().to_str().unwrap().parse::<i32>().unwrap(), name.trim().to_owned())
        });
        (process, named.collect::<Vec<_>>())
    };
    let mut processes = cluster.processes_of_node(node).into_iter().map(|pid| threads_of(pid.as_raw_nonzero().get()));
    let (worker, threads) = processes.find(|(_, threads)| threads.iter().any(|(_, name)| name == "weft-data")).unwrap();
    let (thread, _) = threads.into_iter().find(|(thread, name)| is_meant(worker, *thread, name)).unwrap();
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request reads or writes memory.
        assert_eq!(unsafe { libc::ptrace(request, thread, 0usize, 0usize) }, 0, "{}", std::io::Error::last_os_error());
    }
    (worker, thread)
}

#[test]
fn a_worker_whose_data_or_control_thread_stands_still_is_replaced() {
    let cluster = Cluster::start();
    write(&cluster, 1);
    let frozen = [
        freeze(&cluster, 2, |_, _, name| name == "weft-data"),
        freeze(&cluster, 3, |worker, thread, _| thread == worker),
    ];
    wait_until("both workers to be killed", PATIENCE, || {
        for (_, thread) in frozen {
            // SAFETY: the status may be null. The parent learns of the end only after the tracer has.
            unsafe { libc::waitpid(thread, std::ptr::null_mut(), libc::WNOHANG | libc::__WALL) };
        }
        frozen.iter().all(|(worker, _)| !fs::exists(format!("/proc/{worker}")).unwrap())
    });
    cluster.wait_healthy();
    write(&cluster, 2);
    cluster.assert_replicas_identical();
}
