//! Which build this program is: for `weft --version`, and for its reports to the cluster.

use std::sync::LazyLock;
use weft_proto::programs::{Commit, Program};
use weft_transport::program;

pub static LONG: LazyLock<String> = LazyLock::new(|| describe(&program::running()));

/// `cargo xtask package` sets the build number, and `build.rs` the commit.
pub fn register() {
    let build = option_env!("WEFT_BUILD").and_then(|build| build.parse().ok());
    let commit = option_env!("WEFT_COMMIT").and_then(|commit| u32::from_str_radix(commit, 16).ok());
    program::set_source(build, commit.map(Commit));
}

/// For the commands that set a machine up, which an operator runs once.
pub fn advise_package() {
    if let Some(advice) = package_advice(env!("CLI_OPT_LEVEL"), weft_node::volatile::is_allowed()) {
        eprintln!("weft: note: {advice}");
    }
}

fn package_advice(opt_level: &str, is_test_cluster: bool) -> Option<&'static str> {
    let advice =
        "this program was built to compile quickly; for real VMs, install the faster one from `cargo xtask package`";
    (opt_level != "3" && !is_test_cluster).then_some(advice)
}

/// Scripts and `weft cluster upgrade` parse the first two lines.
fn describe(program: &Program) -> String {
    let (release, protocol, disks) =
        (env!("CARGO_PKG_VERSION"), weft_proto::PROTOCOL_VERSION, weft_store::FORMAT_VERSION);
    let build = program.build.map(|build| format!("build {build}, ")).unwrap_or_default();
    let commit = program.commit.map_or_else(|| "unknown".to_owned(), |commit| commit.to_string());
    format!("{release}\nprotocol {protocol}, disks {disks}\n{build}commit {commit}, feature level {}", program.features)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_types::FeatureLevel;

    #[test]
    fn only_a_quick_build_that_is_used_in_earnest_advises_the_package() {
        assert!(package_advice("0", false).is_some());
        assert_eq!([package_advice("3", false), package_advice("0", true)], [None, None]);
    }

    #[test]
    fn the_third_line_names_build_commit_and_feature_level() {
        let plain = Program::knowing(FeatureLevel(25));
        let packaged = Program { build: Some(900), commit: Some(Commit(0x0123_abcd)), ..plain };
        assert_eq!(describe(&packaged).lines().nth(2), Some("build 900, commit 0123abcd, feature level 25"));
        assert_eq!(describe(&plain).lines().nth(2), Some("commit unknown, feature level 25"));
    }
}
