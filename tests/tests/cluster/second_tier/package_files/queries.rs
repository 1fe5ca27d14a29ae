//! The dashboard and the alerting rules name only metrics and labels that exist. Prometheus answers a wrong name with no data, and no error.

use serde_json::Value;
use std::collections::BTreeSet;
use weft_tests::metrics::{Family, documented, exported, source};

/// Prometheus adds them to each series.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn between<'t>(text: &'t str, open: &'t str, close: &'t str) -> impl Iterator<Item = &'t str> {
    text.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// `shown` are the labels that a legend or a summary prints.
fn check<'t>(families: &[Family], expression: &str, shown: impl Iterator<Item = &'t str>) -> Result<(), String> {
    let bare: String = expression.split('"').step_by(2).collect();
    let grouped = ["by (", "on (", "ignoring ("].into_iter().flat_map(|open| between(&bare, open, ")")).flat_map(words);
    let mut used: BTreeSet<&str> = grouped.collect();
    for label in shown {
        if between(&bare, "by (", ")").next().is_some_and(|kept| !words(kept).any(|word| word == label)) {
            return Err(format!("the aggregation drops {label}"));
        }
        used.insert(label);
    }
    let starts: Vec<usize> = bare.match_indices("weft_").map(|(at, _)| at).collect();
    if starts.is_empty() {
        return Err("it names no metric".to_owned());
    }
    for rest in starts.into_iter().map(|at| &bare[at..]) {
        let name = words(rest).next().unwrap();
        let labels = families.iter().find_map(|family| family.labels_of(name)).ok_or(format!("there is no {name}"))?;
        let matchers = rest[name.len()..].strip_prefix('{').map_or("", |rest| rest.split('}').next().unwrap());
        let mut named = words(matchers).chain(used.iter().copied());
        if let Some(label) = named.find(|label| !labels.contains(label) && !TARGET_LABELS.contains(label)) {
            return Err(format!("{name} has no label {label}"));
        }
    }
    Ok(())
}

#[test]
fn the_manual_lists_exactly_the_metrics_of_the_monitor() {
    assert_eq!(documented().into_iter().map(|family| family.name).collect::<BTreeSet<_>>(), exported());
}

#[test]
fn the_dashboard_and_the_rules_name_only_metrics_and_labels_that_exist() {
    let families = documented();
    let dashboard: Value = serde_json::from_str(&source("crates/cli/package/grafana-dashboard.json")).unwrap();
    for target in dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap())
    {
        let [expression, legend] = ["expr", "legendFormat"].map(|field| target[field].as_str().unwrap());
        assert_eq!(check(&families, expression, between(legend, "{{", "}}")), Ok(()), "{expression}");
    }
    let rules = source("crates/cli/package/prometheus-rules.yml");
    assert!(rules.contains("- alert: "));
    for rule in rules.split("- alert: ").skip(1) {
        let expression = between(rule, "expr: ", "\n").next().unwrap();
        assert_eq!(check(&families, expression, between(rule, "$labels.", " ")), Ok(()), "{expression}");
    }
}

#[test]
fn a_query_with_a_wrong_metric_or_label_is_noticed() {
    for (expression, legend, why) in [
        ("rate(weft_node_reads[1m])", None, "there is no weft_node_reads"),
        ("weft_volume_groups{job=\"a}b\", status!=\"down\"}", None, "weft_volume_groups has no label status"),
        ("max by (disk) (weft_disk_free_bytes)", None, "weft_disk_free_bytes has no label disk"),
        ("weft_mount_up", Some("node"), "weft_mount_up has no label node"),
        ("max by (node) (weft_disk_free_bytes)", Some("path"), "the aggregation drops path"),
    ] {
        assert_eq!(check(&documented(), expression, legend.into_iter()), Err(why.to_owned()));
    }
}
