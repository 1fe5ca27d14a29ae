//! The metrics, the alerting rules and the dashboard under the real Prometheus.

use super::{Monitor, PATIENCE, get};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use weft_tests::backups::Operator;
use weft_tests::cluster::{Cluster, wait_until};
use weft_tests::program::{end, run};
use weft_tests::records::while_working;
use weft_tests::snapshots::Typist;

/// Free, because the test has a network namespace of its own.
const ADDRESS: &str = "127.0.0.1:9090";
const ODD_NAME: &str = "a \"quoted\" back\\slash";

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cli/package").join(name)
}

fn is_installed() -> bool {
    let found = ["prometheus", "promtool"].iter().all(|name| Command::new(name).arg("--version").output().is_ok());
    if !found {
        weft_types::test_notes::skipped("prometheus is not installed; `cargo xtask test --full` installs it");
    }
    found
}

struct Prometheus(Child);

impl Prometheus {
    fn scraping(monitor: &Monitor, files: &Path) -> Self {
        let (config, rules, target) = (files.join("prometheus.yml"), shipped("prometheus-rules.yml"), &monitor.address);
        let job = format!("{{job_name: weft, scrape_interval: 1s, static_configs: [{{targets: ['{target}']}}]}}");
        fs::write(&config, format!("rule_files: [{rules:?}]\nscrape_configs: [{job}]\n")).unwrap();
        let mut command = Command::new("prometheus");
        command.arg("--config.file").arg(config).arg("--storage.tsdb.path").arg(files.join("prometheus"));
        Self(command.args(["--web.listen-address", ADDRESS, "--log.level", "warn"]).spawn().unwrap())
    }

    /// The series that have a number. None while Prometheus starts.
    fn query(&self, expression: &str) -> Vec<Value> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = get(ADDRESS, &format!("/api/v1/query?query={encoded}"), "").unwrap_or_default();
        assert!(!answer.starts_with("HTTP/1.1 4"), "{expression}: {answer}");
        // A long answer comes in chunks, whose sizes are on lines of their own.
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let json: String = body.split("\r\n").filter(|line| usize::from_str_radix(line, 16).is_err()).collect();
        let json: Value = serde_json::from_str(&json).unwrap_or_default();
        let series = json["data"]["result"].as_array().into_iter().flatten();
        series.filter(|one| one["value"][1] != "NaN").cloned().collect()
    }

    fn finds(&self, expression: &str) {
        wait_until(&format!("a result of {expression}"), PATIENCE, || !self.query(expression).is_empty());
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

#[test]
fn each_alerting_rule_fires_when_it_should_and_only_then() {
    if !is_installed() {
        return;
    }
    let (rules, tests) = (shipped("prometheus-rules.yml"), shipped("prometheus-rules.test.yml"));
    let _ = run(Command::new("promtool").args(["check", "rules"]).arg(&rules));
    let _ = run(Command::new("promtool").args(["test", "rules"]).arg(&tests));
    let (rules, tests) = (fs::read_to_string(rules).unwrap(), fs::read_to_string(tests).unwrap());
    for name in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.matches(&format!("alertname: {name}\n")).count() >= 2, "{name} lacks a test");
    }
}

#[test]
fn prometheus_scrapes_a_cluster_and_answers_every_query_of_the_dashboard() {
    if !is_installed() {
        return;
    }
    let cluster = Cluster::start();
    let _ = Typist::when_ready(cluster.data());
    let (files, place) = (cluster.files(), format!("vms/{ODD_NAME}"));
    fs::create_dir(cluster.mount().join(ODD_NAME)).unwrap();
    let identity = cluster.data().join("admin");
    for words in [
        &["volume", "create", "copy", "--replica", "1", "--groups", "4"][..],
        &["schedule", "set", &place, "--every", "1h", "--keep", "3"],
        &["schedule", "run"],
        &["replicate", "add", &place, "--to", identity.to_str().unwrap(), "--to-volume", "copy"],
        &["replicate", "run", "vms"],
        &["volume", "set", "vms", "--quota", "1GiB"],
        &["gateway", "create", "nbd", "tool", "vms", "--socket"],
    ] {
        let _ = cluster.ok(words);
    }
    let operator = Operator::init(cluster.data(), &files.join("repositories"), files.join("bucket").to_str().unwrap());
    for line in ["schedule offsite vms --every 1h --keep 3", "run", "verify offsite", "run"] {
        operator.ok(line);
    }
    let monitor = Monitor::start(&cluster, &["--hook", "/bin/true"]);
    let prometheus = Prometheus::scraping(&monitor, files);

    let dashboard: Value = serde_json::from_slice(&fs::read(shipped("grafana-dashboard.json")).unwrap()).unwrap();
    let ((), _) = while_working(&cluster.mount().join("busy.raw"), || {
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap();
                prometheus.finds(&query.replace("$job", "weft").replace("$__rate_interval", "1m"));
            }
        }
    });
    assert_eq!(prometheus.query("weft_schedule_ok == 1")[0]["metric"]["path"], place);
    prometheus.finds(r#"weft_alarm{about="copies of copy", path="copy", severity="warning"}"#);
    prometheus.finds(r#"weft_node_write_duration_seconds_bucket{le="+Inf"} == ignoring (le) weft_node_writes_total"#);
    let rules = fs::read_to_string(shipped("prometheus-rules.yml")).unwrap();
    let words = rules.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("weft_")).for_each(|metric| prometheus.finds(metric));

    fs::write(files.join("metrics"), monitor.body("/metrics")).unwrap();
    let _ = run(Command::new("promtool").args(["check", "metrics"]).stdin(File::open(files.join("metrics")).unwrap()));
}
