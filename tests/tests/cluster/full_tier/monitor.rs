//! What people and other programs see of a cluster: the page in a browser, metrics, health, alarms (docs/MONITORING.md).

mod privacy;
mod prometheus;
mod truth;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::{end, output, run, said};
use weft_tests::records::while_working;

const PATIENCE: Duration = Duration::from_secs(60);
/// An administrator hears of a dead box within this.
const ALARM: Duration = Duration::from_secs(10);
/// A directory may have any name.
const ODD_NAME: &str = "<img src=x onerror=alert(1)>";
const HOOK: &str = "#!/bin/sh\ncat >> \"$0.said\"\necho >> \"$0.said\"\n";

pub(super) struct Monitor {
    process: Child,
    pub(super) address: String,
}

impl Monitor {
    pub(super) fn start(cluster: &Cluster, words: &[&str]) -> Self {
        let mut command = cluster.weft(&["monitor", "--listen", "127.0.0.1:0"]);
        command.args(words);
        Self::run(command)
    }

    pub(super) fn run(mut command: Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.split('/').nth(2).unwrap_or_else(|| panic!("no address in `{line}`")).to_owned();
        Self { process, address }
    }

    /// The whole answer to a GET.
    pub(super) fn get(&self, path: &str, headers: &str) -> String {
        get(&self.address, path, headers).unwrap()
    }

    pub(super) fn body(&self, path: &str) -> String {
        self.get(path, "").split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    fn shows(&self, metric: &str) {
        wait_until(metric, PATIENCE, || self.body("/metrics").contains(metric));
    }

    /// The page as a browser has drawn it, so many pixels wide.
    fn drawn(&self, files: &Path, width: u32) -> String {
        let mut browser = Command::new("chromium");
        browser
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
            .args(["--virtual-time-budget=8000", "--dump-dom"])
            .arg(format!("--user-data-dir={}", files.join("browser").display()))
            .arg(format!("--window-size={width},900"))
            .arg(format!("http://{}/", self.address));
        String::from_utf8(output(&mut browser).stdout).unwrap()
    }
}

fn get(address: &str, path: &str, headers: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

impl Drop for Monitor {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}

/// A service on the web that takes alarms, after it has given these answers.
fn chat_service(first_answers: &'static [&str]) -> (String, Receiver<String>) {
    let mut first_answers = first_answers.iter();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}/hook", listener.local_addr().unwrap());
    let (sender, posts) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = BufReader::new(stream.unwrap());
            let (mut length, mut line) = (0, String::new());
            while reader.read_line(&mut line).unwrap() > 2 {
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
                line.clear();
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            let refusal = first_answers.next();
            let answer = format!("HTTP/1.1 {}\r\nContent-Length: 0\r\n\r\n", refusal.unwrap_or(&"200 OK"));
            reader.get_mut().write_all(answer.as_bytes()).unwrap();
            if refusal.is_none() && sender.send(String::from_utf8(body).unwrap()).is_err() {
                return;
            }
        }
    });
    (address, posts)
}

/// The disk of the machine that runs the tests may be nearly full, and the monitor rightly tells that too.
fn next_alarm_but_for_room(posts: &Receiver<String>) -> serde_json::Value {
    loop {
        let alarm: serde_json::Value = serde_json::from_str(&posts.recv_timeout(PATIENCE).expect("an alarm")).unwrap();
        if !alarm["about"].as_str().unwrap().starts_with("room of ") {
            return alarm;
        }
    }
}

#[test]
fn a_dead_box_is_told_within_ten_seconds_and_what_people_see_says_so() {
    let cluster = Cluster::start();
    let hook = cluster.files().join("hook");
    fs::write(&hook, HOOK).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    let _ = cluster.ok(&["snapshot", "create", "vms", "before-update"]);
    let _ = cluster.ok(&["schedule", "set", "vms", "--every", "1h", "--keep", "3"]);
    let (address, posts) = chat_service(&[]);
    let monitor = Monitor::start(&cluster, &["--hook", hook.to_str().unwrap(), "--webhook", &address]);
    let odd = cluster.files().join(ODD_NAME);
    eprint!("{}", run(cluster.weft(&["mount", "vms"]).arg(&odd).arg("--log").arg(cluster.files().join("odd.log"))));

    wait_until("the cluster to be called healthy", PATIENCE, || monitor.get("/health", "").contains("200 OK"));
    let ((), _) = while_working(&odd.join("busy.raw"), || {
        wait_until("a busy image", PATIENCE, || cluster.ok(&["top"]).contains("vms/busy.raw"));
        wait_until("it in the metrics", PATIENCE, || monitor.get("/metrics", "").contains("weft_mount_writes_total{"));
        wait_until("it on the page", PATIENCE, || monitor.get("/status.json", "").contains("busy.raw"));
        for width in [390, 1280] {
            let page = monitor.drawn(cluster.files(), width);
            assert!(page.contains("data-too-wide=\"false\""), "at {width} pixels it does not fit:\n{page}");
            assert!(page.contains(">0/s</text>") && page.contains("B/s</text>"), "the charts have no axes:\n{page}");
            assert!(page.contains(">before-update<") && page.contains("<span>1 h</span>"), "{page}");
            assert!(page.contains("busy.raw") && page.contains("node-3"), "{page}");
            assert!(
                page.contains("&lt;img src=x") && !page.contains("<img"),
                "a name became a part of the page:\n{page}"
            );
        }
    });
    let metrics = monitor.get("/metrics", "");
    for line in ["weft_up 1.0\n", "weft_healthy 1.0\n", "weft_node_up{node=\"node-2\"} 1.0\n", "# EOF\n"] {
        assert!(metrics.contains(line), "no {line:?} in:\n{metrics}");
    }

    cluster.kill_node(2);
    let killed = Instant::now();
    let alarm = next_alarm_but_for_room(&posts);
    eprintln!("told after {:.1} s: {alarm}", killed.elapsed().as_secs_f64());
    assert!(killed.elapsed() < ALARM);
    assert_eq!((alarm["state"].as_str(), alarm["about"].as_str()), (Some("began"), Some("node node-2")));
    assert_eq!(alarm["node"], "node-2");
    assert!(alarm["text"].as_str().unwrap().contains("Reads and writes continue; 2 copies of everything are left"));
    let told = || fs::read_to_string(hook.with_extension("said")).unwrap_or_default();
    wait_until("the program to be told too", PATIENCE, || told().contains("node-2 is down"));
    let health = monitor.get("/health", "");
    assert!(health.contains("503") && health.contains("NOT healthy") && health.contains("node-2 is down"), "{health}");

    cluster.start_node(2);
    let over = next_alarm_but_for_room(&posts);
    assert_eq!((over["state"].as_str(), over["about"].as_str()), (Some("over"), Some("node node-2")));
    let _ = run(cluster.weft(&["unmount"]).arg(&odd));
}

#[test]
fn a_monitor_tells_only_who_may_know_and_is_told_what_it_needs() {
    let cluster = Cluster::start();
    let password = cluster.files().join("password");
    fs::write(&password, "se:cret\n").unwrap();
    let refused = output(&mut cluster.weft(&["monitor", "--listen", "0.0.0.0:0"]));
    assert_eq!(refused.status.code(), Some(2));
    assert!(said(&refused).contains("name a password with --token-file"), "{}", said(&refused));

    let closed = Monitor::start(&cluster, &["--token-file", password.to_str().unwrap()]);
    let right = "Authorization: Bearer se:cret\r\n";
    wait_until("the cluster to be called healthy", PATIENCE, || closed.get("/health", right).contains("200 OK"));
    for path in ["/", "/metrics", "/status.json"] {
        assert!(closed.get(path, "").starts_with("HTTP/1.1 401"), "{path}");
        assert!(closed.get(path, "Authorization: Bearer other\r\n").starts_with("HTTP/1.1 401"), "{path}");
        assert!(closed.get(path, right).starts_with("HTTP/1.1 200"), "{path}");
    }
    // Whoever balances load hears whether it is well, and not why.
    cluster.kill_node(3);
    // The cluster can be called unhealthy before the node is called dead, and a warning can name a node that lives.
    wait_until("the dead node to be named", PATIENCE, || closed.get("/health", right).contains("node-3 is down"));
    let to_anybody = closed.get("/health", "");
    assert!(to_anybody.contains("503") && !to_anybody.contains("node-3"), "{to_anybody}");

    // A page of another site reaches this machine by a name that it owns itself.
    let open = Monitor::start(&cluster, &[]);
    let mut stream = TcpStream::connect(&open.address).unwrap();
    stream.write_all(b"GET /status.json HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
}

#[test]
fn monitors_follow_a_rotation_of_the_authority_and_a_saved_identity_is_told_what_to_type() {
    let cluster = Cluster::start();
    let (node, own, saved) =
        (cluster.data().join("node-1"), cluster.files().join("own"), cluster.files().join("saved"));
    for (name, identity) in [("watcher", &own), ("in-the-safe", &saved)] {
        let _ = run(cluster
            .weft(&["cluster", "admin", "--name", name])
            .arg("--dir")
            .arg(&node)
            .arg("--admin")
            .arg(identity));
    }
    let as_identity = |identity: &Path| {
        let mut command = Command::new(weft_tests::program::weft_binary());
        command.arg("--cluster").arg(identity);
        command
    };
    let mut of_its_own = as_identity(&own);
    of_its_own.args(["monitor", "--listen", "127.0.0.1:0"]);
    let monitors = [Monitor::start(&cluster, &["--dir", node.to_str().unwrap()]), Monitor::run(of_its_own)];
    let all_say = |words: &str| monitors.iter().all(|monitor| monitor.get("/health", "").contains(words));
    wait_until("the cluster to be called healthy", PATIENCE, || all_say("200 OK"));

    let _ = cluster.ok(&["cluster", "rotate-ca", "--yes"]);
    cluster.kill_node(3);
    wait_until("the dead node to be named", PATIENCE, || all_say("node-3 is down"));
    let says = ["from before `weft cluster rotate-ca`", "weft cluster admin --dir", "weft client join"];
    weft_tests::refusal::fails(as_identity(&saved).args(["volume", "list"]), &says);
}
