//! Finds the user of this machine who has opened a TCP connection. Source: the kernel's `networking/proc_net_tcp.rst`.

use std::net::{IpAddr, SocketAddr};

/// Whether the connection comes from root, or from the user who runs the monitor.
pub fn is_trusted(peer: SocketAddr, own: SocketAddr) -> bool {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().flat_map(std::fs::read_to_string);
    let user = tables.filter_map(|table| user_in(&table, peer, own)).next();
    user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw())
}

fn user_in(table: &str, peer: SocketAddr, own: SocketAddr) -> Option<u32> {
    let is = |field, wanted: SocketAddr| address(field) == Some((wanted.ip().to_canonical(), wanted.port()));
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A socket that its owner has closed has no inode, and is listed as root's.
        [_, from, to, _, _, _, _, user, _, inode, ..] if is(from, peer) && is(to, own) && inode != "0" => {
            user.parse().ok()
        }
        _ => None,
    })
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn address(field: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = field.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..words.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let address =
        <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    Some((address.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_is_trusted_only_while_its_owner_has_it_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        let client = TcpStream::connect(own).unwrap();
        let (_served, peer) = listener.accept().unwrap();
        assert!(is_trusted(peer, own));
        drop(client);
        assert!(!is_trusted(peer, own));
    }

    #[test]
    fn the_user_is_that_of_the_clients_end() {
        let table = "0: 0100007F:24FE 0100007F:9C40 01 0:0 00:0 0 0 0 71 1\n\
            1: 0000000000000000FFFF00000100007F:9C40 0000000000000000FFFF00000100007F:24FE 01 0:0 00:0 0 65534 0 72 1";
        let [peer, own] = ["127.0.0.1:40000", "127.0.0.1:9470"].map(|text| text.parse().unwrap());
        assert_eq!(user_in(table, peer, own), Some(65534));
    }
}
