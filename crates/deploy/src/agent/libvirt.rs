//! This server's libvirt: which domains it defines, and passing a definition on to a new server.

use super::Answer;
use super::run::{run, run_with_input};
use crate::facts::Libvirt;
use std::fs;
use weft_ha::libvirt::URI;

/// From its files, so that a daemon that hangs holds nothing up.
pub(super) fn facts() -> Option<Libvirt> {
    run(&["virsh", "--version"]).ok()?;
    let files = fs::read_dir("/etc/libvirt/qemu").ok()?.flatten();
    let settings = fs::read_to_string("/etc/default/libvirt-guests").unwrap_or_default();
    let on_shutdown = settings.lines().rev().find_map(|line| line.trim().strip_prefix("ON_SHUTDOWN="));
    Some(Libvirt {
        domains: files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".xml")?.to_owned())).collect(),
        has_nft: run(&["nft", "--version"]).is_ok(),
        suspends_guests: on_shutdown.is_some_and(|action| action.contains("suspend")),
    })
}

pub(super) fn definition(name: &str) -> Answer<String> {
    run(&["virsh", "--connect", URI, "dumpxml", "--inactive", "--security-info", "--domain", name])
}

pub(super) fn define(xml: &str) -> Answer<String> {
    let define = |xml: &str| run_with_input(&["virsh", "--connect", URI, "define", "/dev/stdin"], xml);
    define(xml).or_else(|why| weft_ha::xml::for_earlier_libvirt(xml).map_or(Err(why), |plainer| define(&plainer)))
}
