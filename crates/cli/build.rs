//! Passes the checkout's commit and the level of optimisation to `src/version.rs`.

use std::path::Path;
use std::process::Command;

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=CLI_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    // The full tier records its passes by the program's hash, which a commit of documents must not change.
    let is_for_tests = std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    // Sources that were unpacked inside another repository must not take its commit.
    if is_for_tests || rev_parse(&["--show-prefix"]).as_deref() != Some("crates/cli/") {
        return;
    }
    let watched = ["HEAD", "logs/HEAD"].into_iter().filter_map(|name| rev_parse(&["--git-path", name]));
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    if let Some(commit) = rev_parse(&["HEAD"]) {
        println!("cargo::rustc-env=WEFT_COMMIT={commit:.8}");
    }
}
