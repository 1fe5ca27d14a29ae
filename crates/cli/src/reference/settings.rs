//! The reference of what is set outside the command line: `node.toml`, mount options and environment variables.

use super::{code, sentence, table};
use crate::commands::mount::MountOption;
use clap::ValueEnum as _;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use weft_client::{DEFAULT_MEMORY_MIB, MemoryLimit};
use weft_node::config::NodeConfig;
use weft_types::limits::MAX_LABEL_BYTES;

/// Doc comments do not exist at run time, so the descriptions of the keys are read from here.
const NODE_CONFIG_SOURCE: &str = include_str!("../../../node/src/config.rs");
/// The default of a key that has no effect while it is absent.
const UNSET: &str = "none";

const ENVIRONMENT: &[(&str, &str)] = &[
    ("WEFT_CLUSTER", "The default of `--cluster`."),
    (
        "WEFT_LOG",
        "Log filter, for example `debug` or `weft_node=debug,info`. It overrides `log` in `node.toml`. Without it, mounts and the monitor log at `info`, and other commands at `error`.",
    ),
    ("WEFT_LOG_FORMAT", "`text` (the default), or `json` for one JSON object per line."),
    (
        "TMPDIR",
        "Where `weft image import` unpacks or joins an image, and `weft image export` converts one; `/var/tmp` by default.",
    ),
    ("WEFT_NO_POLLING", "With `1`, nodes, mounts and gateways behave as with `no_polling`."),
    (
        "WEFT_ALLOW_VOLATILE",
        "With `1`, a node and the commands that set it up accept storage that a power cut empties and several disks on one file system, `weft backup init` accepts such storage too, and health does not warn of them. For tests only.",
    ),
    ("WEFT_REPOSITORIES", "The default of `weft backup --repositories`."),
    (
        "AWS_ACCESS_KEY_ID",
        "With `AWS_SECRET_ACCESS_KEY`: the default of `weft backup init --keys-file`. No other command reads them.",
    ),
    (
        "WEFT_SSH",
        "The program with which `--freeze` and imports from `ssh://` reach other hosts, in the place of `ssh`.",
    ),
    (
        "WEFT_FREEZE_HOOK",
        "The program that freezes and thaws this host's guests, if it exists; `/etc/weft-freeze-hook` by default.",
    ),
    ("WEFT_FREEZE_STATE", "The file that names this host's frozen guests; `/run/weft-frozen` by default."),
    ("WEFT_ALARM", "Set by the monitor for its `--hook` program: `began` or `over`."),
    ("WEFT_ALARM_TEXT", "Set by the monitor for its `--hook` program: the alarm as one sentence."),
    ("WEFT_MONITOR", "In the environment file of `weft-monitor.service`: the flags of that monitor."),
    (
        "WEFT_WEBHOOK",
        "The default of `weft monitor --webhook`. Other users cannot read it, as they can a flag while the monitor starts.",
    ),
];
/// The crates that this package's commands are made of. Those below them read only variables for tests and for Weft's own processes.
const COMMAND_CRATES: [&str; 7] = ["admin", "cli", "command", "dev", "health", "image", "monitor"];

pub fn node() -> String {
    let mut defaults = node_defaults();
    let rows: Vec<[String; 4]> = node_keys()
        .into_iter()
        .map(|(key, comment)| {
            let default = defaults.remove(key).unwrap_or_else(|| panic!("add `{key}` to `node_defaults`"));
            if default == UNSET {
                let meaning = sentence(&format!("`{key}` of node.toml"), Some(comment));
                return [code(key), default, String::new(), meaning];
            }
            assert_eq!(NodeConfig::parse(&format!("{key} = {default}")), Ok(NodeConfig::default()), "{key}");
            let limits = default.parse().map(|default| accepted_range(key, default)).unwrap_or_default();
            [code(key), code(default), limits, sentence(&format!("`{key}` of node.toml"), Some(comment))]
        })
        .collect();
    assert!(defaults.is_empty(), "these keys were not found in the source of NodeConfig: {:?}", defaults.keys());
    format!(
        "## node.toml\n\n\
         A node reads `node.toml` in its directory when it starts. A missing file or key means the default. The node refuses to start \
         with an unknown key or a value outside its limits, and logs a warning for a setting that cannot take effect.\n\n{}\n\
         The three ports must differ. `listen` cannot be a wildcard or multicast address. `disks` cannot name a directory twice, and \
         can be empty only on a witness. `name` and each entry of `failure_domain` have at most {MAX_LABEL_BYTES} bytes and no `/`.\n",
        table(["key", "default", "limits", "meaning"], rows)
    )
}

/// The fields of `NodeConfig`, each with its doc comment.
fn node_keys() -> Vec<(&'static str, String)> {
    let lines = NODE_CONFIG_SOURCE.lines().skip_while(|line| *line != "pub struct NodeConfig {").skip(1);
    let (mut keys, mut comment) = (Vec::new(), String::new());
    for line in lines.take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment += text;
        } else if let Some((name, _)) = line.split_once(": ").filter(|_| !line.starts_with(['#', '/'])) {
            keys.push((name.rsplit(' ').next().unwrap(), std::mem::take(&mut comment)));
        }
    }
    keys
}

/// As TOML values.
fn node_defaults() -> BTreeMap<String, String> {
    let config = NodeConfig::default();
    let written = toml::to_string(&config).unwrap();
    // These are left out of the file while they have their defaults.
    let text = format!(
        "{written}max_packet_bytes = {}\nquic_only = {}\nno_polling = {}\nchecksum_cache_mib = {}\ndata_threads = {}\nreplication_listen = {UNSET}",
        config.max_packet_bytes, config.quic_only, config.no_polling, config.checksum_cache_mib, config.data_threads
    );
    text.lines()
        .filter_map(|line| line.split_once(" = "))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Bisects with the node's own parser, so the page cannot disagree with it.
fn accepted_range(key: &str, default: i64) -> String {
    let last_accepted = |mut refused: i64| {
        let mut accepted = default;
        while accepted.abs_diff(refused) > 1 {
            let middle = accepted + (refused - accepted) / 2;
            match NodeConfig::parse(&format!("{key} = {middle}")) {
                Ok(_) => accepted = middle,
                Err(_) => refused = middle,
            }
        }
        accepted
    };
    format!("{} to {}", last_accepted(-1), last_accepted(i64::MAX))
}

pub fn mount_options() -> String {
    let rows = MountOption::value_variants().iter().filter_map(MountOption::to_possible_value).map(|option| {
        let names: Vec<String> = option.get_name_and_aliases().map(code).collect();
        [names.join(", "), sentence(&format!("mount option `{}`", option.get_name()), option.get_help())]
    });
    format!(
        "## Mount options\n\n\
         For `weft mount -o`, `mount -t weft -o` and `/etc/fstab`.\n\n{}\n\
         `memory_mib` is {DEFAULT_MEMORY_MIB} by default, and can be {} to {}. It and `fail_after` also take a unit, as in `1G` and `5m`. Options that begin with `x-` are ignored, and any other \
         option is refused. With `mount -t weft` and in `/etc/fstab`, `cluster=DIR` takes the place of `--cluster`.\n",
        table(["option", "meaning"], rows),
        MemoryLimit::LEAST_MIB,
        MemoryLimit::MOST_MIB
    )
}

pub fn environment() -> String {
    for name in COMMAND_CRATES {
        check_variables_are_listed(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src"));
    }
    let rows = ENVIRONMENT.iter().map(|(name, meaning)| [code(name), (*meaning).to_owned()]);
    format!("## Environment variables\n\n{}", table(["variable", "meaning"], rows))
}

fn check_variables_are_listed(path: &Path) {
    if path.file_stem().is_some_and(|name| name == "reference") {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| check_variables_are_listed(&entry.unwrap().path()));
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        // What the compiler reads is no setting of the program.
        let source = fs::read_to_string(path).unwrap().replace("option_env!(\"WEFT_", "option_env!(\"");
        for text in source.split('"').filter(|text| text.starts_with("WEFT_")) {
            let name = text.split_once('=').map_or(text, |(name, _)| name);
            let is_listed = ENVIRONMENT.iter().any(|(listed, _)| *listed == name);
            assert!(is_listed, "{} uses {name}, which has no description in ENVIRONMENT", path.display());
        }
    }
}
