//! `weft vm`: commands for a whole VM, which is a directory with its disks and its libvirt definition.
//!
//! Guarantees: no domain is defined from a file of the volume, because any host can write that.

pub mod clone;
mod delete;
mod directory;
mod domain;
mod import;
mod list;

use super::Context;
use clap::Subcommand;
use std::ffi::OsString;
use weft_command::Outcome;

const PROGRAM: &str = "weft vm";

#[derive(Subcommand)]
pub enum VmCommand {
    /// List the VMs with their hosts, space, I/O and protection
    List {
        /// Only this volume [default: all volumes]
        volume: Option<String>,
    },
    /// Show one VM with its disks and jobs
    Info {
        /// Directory of the VM
        #[arg(value_name = "VOLUME/PATH")]
        vm: OsString,
    },
    /// Import a VM from a .vmx, OVF or OVA file, and define it in this host's libvirt
    Import(import::Arguments),
    /// Create an instant copy of a VM, with its own name, UUID, MAC addresses and paths
    Clone(clone::Arguments),
    /// End a VM's protection and jobs, and move its files to the trash; its snapshots and backups stay
    Delete(delete::Arguments),
}

/// # Errors
/// As the commands say.
pub fn run(context: Context<'_>, command: &VmCommand) -> Outcome {
    match command {
        VmCommand::List { volume } => list::list(context, volume.as_deref()),
        VmCommand::Info { vm } => list::info(context, vm),
        VmCommand::Import(arguments) => import::run(context, arguments),
        VmCommand::Clone(arguments) => clone::run(context, arguments),
        VmCommand::Delete(arguments) => delete::run(context, arguments),
    }
}
