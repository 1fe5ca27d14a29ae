//! What must hold before a development cluster is started; each failure is one sentence with the remedy.

use crate::start::Sizes;
use crate::state::{Layout, Node, State};
use crate::{Progress, RunOptions};
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While};
use weft_node::config::NodeConfig;
use weft_node::disk_size;
use weft_node::layout::NodeLayout;

/// Of an abstract Unix socket, which like the addresses of the nodes belongs to a network namespace, and goes with its
/// process.
const ADDRESSES_TAKEN: &str = "weft-dev";
/// A node that was killed a moment ago may still be on its way out of the kernel.
const PORT_PATIENCE: Duration = Duration::from_secs(2);

/// A new or empty directory, or one that a development cluster lives in.
///
/// # Errors
/// When something else is in it.
pub fn data_directory(root: &Path) -> Outcome {
    let shown = root.display();
    if let Err(error) = fs::create_dir_all(root) {
        return Err(Failure::input(format!("could not create {shown}: {error}; choose another directory with --dir")));
    }
    let names: Vec<String> = match fs::read_dir(root) {
        Ok(entries) => entries.flatten().map(|e| e.file_name().to_string_lossy().into_owned()).collect(),
        Err(error) => {
            return Err(Failure::input(format!(
                "could not read {shown}: {error}; choose another directory with --dir"
            )));
        }
    };
    let ours = |name: &String| name.ends_with(".lock") || name.starts_with("dev.json") || name == "lost+found";
    if names.iter().any(|n| n == "dev.json") || names.iter().all(ours) || Layout::new(root)?.load().is_ok() {
        return Ok(());
    }
    Err(Failure::input(format!(
        "{shown} is not empty and holds no development cluster: choose another directory with --dir"
    )))
}

/// As many nodes as the directory was made for.
///
/// # Errors
/// When the numbers differ.
pub fn node_count(nodes: usize, asked: u8, root: &Path) -> Outcome {
    if nodes == usize::from(asked) {
        return Ok(());
    }
    Err(Failure::input(format!(
        "the cluster in {} has {nodes} nodes, not {asked}: start it without `--nodes`, or delete it with `weft dev reset`",
        root.display()
    )))
}

/// The disks of all new nodes fit into the file system.
///
/// # Errors
/// When they do not.
pub fn free_space(nodes: &[Node], sizes: Sizes) -> Outcome {
    let of_node =
        |node: &Node| Vec::from_iter((0..sizes.disks).map(|number| node.disk.with_file_name(number.to_string())));
    disk_size::check_new(&nodes.iter().flat_map(of_node).collect::<Vec<_>>(), sizes.journal_mib)
        .map_err(|too_small| Failure::input(too_small.sentence(|mib| format!("add `--journal-mib {mib}`"))))
}

/// Warns of sizes that differ from those with which the cluster was created.
pub fn warn_of_fixed_sizes(state: &State, options: &RunOptions, progress: Progress) {
    let first =
        state.nodes.first().and_then(|node| NodeConfig::load(&NodeLayout::new(&node.directory).config_file()).ok());
    for (flag, asked, fixed) in [
        ("--journal-mib", options.journal_mib, first.as_ref().map(|config| config.journal_mib)),
        ("--disks", options.disks.map(u32::from), first.as_ref().map(|config| config.disks.len() as u32)),
        (
            "--data-threads",
            options.data_threads.map(u32::from),
            first.as_ref().map(|config| config.data_threads.into()),
        ),
        ("--memory-mib", options.memory_mib, Some(state.memory_mib)),
    ] {
        if let Some((asked, fixed)) = asked.zip(fixed).filter(|(asked, fixed)| asked != fixed) {
            progress(&format!(
                "warning: {flag} {asked} has no effect, because this cluster was created with {fixed}; `weft dev reset` deletes it"
            ));
        }
    }
}

/// Nobody else uses the nodes' ports.
///
/// # Errors
/// When one is in use.
pub fn ports(nodes: &[Node]) -> Outcome {
    for address in nodes.iter().flat_map(|n| [n.control_address, n.data_address, n.join_address]) {
        let deadline = Instant::now() + PORT_PATIENCE;
        while port(address).is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        port(address)?;
    }
    Ok(())
}

/// Until the listener is dropped no other development cluster starts here. Its ports may all be free, for its nodes may have
/// been killed; its mounts would take ours for them then, if one was copied from the other.
///
/// # Errors
/// When there is another one.
pub fn claim_addresses() -> Outcome<UnixListener> {
    let name = UnixAddress::from_abstract_name(ADDRESSES_TAKEN).doing("name a socket")?;
    match UnixListener::bind_addr(&name) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            let asked = UnixStream::connect_addr(&name).ok();
            let owner = asked.and_then(|stream| rustix::net::sockopt::socket_peercred(stream).ok());
            let who = owner.map_or_else(String::new, |owner| format!(" (pid {})", owner.pid.as_raw_nonzero()));
            Err(Failure::input(format!(
                "another development cluster{who} runs here, and its nodes have the same addresses: stop it first with \
                 `weft dev stop --dir` and its directory"
            )))
        }
        other => other.doing("claim the addresses of the nodes"),
    }
}

fn port(address: SocketAddr) -> Outcome {
    match UdpSocket::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => Err(Failure::input(format!(
            "UDP port {address} is in use, probably by another development cluster: stop that one first \
             (`ss -ulnp` shows the process)"
        ))),
        Err(error) => {
            Err(Failure::input(format!("UDP port {address} cannot be used: {error}; is the loopback device up?")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let taken = UdpSocket::bind("127.1.9.9:0").unwrap();
        let address = taken.local_addr().unwrap();
        let sentence = port(address).unwrap_err().to_string();
        assert!(sentence.contains(&address.to_string()) && sentence.contains("in use"), "{sentence}");
    }
}
