//! IP addresses, bracketed IPv6 addresses and host names, with or without a port.
//!
//! Guarantees: a host name is accepted only if it stands for one address. Weft stores that address, so a cluster never depends on DNS.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// An address without a port. Blocks while it resolves a host name.
///
/// # Errors
/// One sentence that says what to write.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    match with_optional_port(text)? {
        (address, None) => Ok(address),
        (address, Some(_)) => Err(format!("this takes no port: write {address}")),
    }
}

/// An address with a port. Blocks while it resolves a host name.
///
/// # Errors
/// One sentence that says what to write.
pub fn socket(text: &str) -> Result<SocketAddr, String> {
    let example = "write ADDRESS:PORT, for example 127.0.0.1:9470, 0.0.0.0:9470 or [::]:9470";
    // A zone, as in [fe80::1%2]:9470, exists only in this form.
    text.parse().or_else(|_| match with_optional_port(text) {
        Ok((address, Some(port))) => Ok(SocketAddr::new(address, port)),
        Ok((_, None)) => Err(format!("the port is missing: {example}")),
        Err(_) if text.trim_start_matches(':').parse::<u16>().is_ok() => {
            Err(format!("the address is missing: {example}"))
        }
        Err(why) => Err(why),
    })
}

/// Blocks while it resolves a host name.
///
/// # Errors
/// One sentence that says what to write.
pub fn with_optional_port(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    read(text.trim(), |name| Ok((name, 0).to_socket_addrs()?.map(|found| found.ip()).collect()))
}

/// An IP address, also in brackets. Resolves nothing.
#[must_use]
pub fn literal(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().ok()
}

/// `IPv4` or `IPv6`.
#[must_use]
pub const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Whether a socket at `local` can send to one of the `nodes`.
///
/// # Errors
/// When all of them are of the other address family; the caller adds what to change.
pub fn check_family(local: IpAddr, nodes: &[SocketAddr]) -> Result<(), String> {
    // The IPv6 wildcard also sends to IPv4 addresses.
    let is_dual = local.is_ipv6() && local.is_unspecified();
    match nodes.first() {
        Some(node) if !is_dual && nodes.iter().all(|node| node.is_ipv4() != local.is_ipv4()) => {
            let (own, theirs) = (family(local), family(node.ip()));
            Err(format!("{local} is an {own} address, but the nodes have {theirs} addresses such as {}", node.ip()))
        }
        _ => Ok(()),
    }
}

fn read(text: &str, resolve: impl Fn(&str) -> io::Result<Vec<IpAddr>>) -> Result<(IpAddr, Option<u16>), String> {
    if let Some(address) = literal(text) {
        return Ok((address, None));
    }
    if let Some(address) = text.split_once('/').and_then(|(address, _)| literal(address)) {
        return Err(format!("this takes no prefix length: write {address}"));
    }
    if let Some((_, rest)) = text.split_once("://") {
        let address = rest.split('/').next().unwrap_or_default().escape_debug();
        return Err(format!("this takes an address, not a URL: write {address}"));
    }
    let wrong = || {
        let text = text.escape_debug();
        format!("`{text}` is not an IP address or a host name: write for example 10.0.0.1 or fd00::1")
    };
    if text.contains('%') {
        return Err(format!("{}; link-local addresses are not supported", wrong()));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port.parse().map_err(|_| wrong())?)),
        None => (text, None),
    };
    match literal(host) {
        // Without brackets, the last group of a mistyped IPv6 address would pass for a port.
        Some(address) if address.is_ipv4() || host.starts_with('[') => Ok((address, port)),
        None if is_host_name(host) => Ok((only_address(host, resolve(host))?, port)),
        _ => Err(wrong()),
    }
}

/// The resolver would read `10.1` as 10.0.0.1, and `10.0.0.010` as 10.0.0.8.
fn is_host_name(text: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let is_number = |label: &str| label.chars().all(|c| c.is_ascii_digit()) || label.to_lowercase().starts_with("0x");
    let labels = || text.strip_suffix('.').unwrap_or(text).split('.');
    labels().all(is_label) && !labels().next_back().is_some_and(is_number)
}

fn only_address(name: &str, resolved: io::Result<Vec<IpAddr>>) -> Result<IpAddr, String> {
    let mut found = resolved.unwrap_or_default();
    found.sort_unstable();
    found.dedup();
    let advice = "write the IP address instead (`ip -brief address` lists those of a machine)";
    let Some(&first) = found.first() else { return Err(format!("the host name `{name}` does not resolve: {advice}")) };
    if name.eq_ignore_ascii_case("localhost") {
        return Ok(first);
    }
    // Debian's /etc/hosts maps a machine's own name to 127.0.1.1.
    found.retain(|address| !address.is_loopback());
    match found[..] {
        [] => Err(format!("`{name}` resolves to {first}, which other machines cannot reach: {advice}")),
        [only] => Ok(only),
        _ => {
            let all: Vec<String> = found.iter().map(ToString::to_string).collect();
            Err(format!("`{name}` has several addresses: write one of {}", all.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> Result<String, String> {
        let hosts = |name: &str| {
            let addresses: &[&str] = match name {
                "localhost" => &["::1", "127.0.0.1"],
                "box1.example" => &["10.0.0.1", "127.0.1.1", "10.0.0.1"],
                "debian" => &["127.0.1.1"],
                "dual" => &["fd00::2", "10.0.0.2"],
                "unknown" => return Err(io::ErrorKind::NotFound.into()),
                other => panic!("`{other}` must not reach the resolver"),
            };
            Ok(addresses.iter().map(|address| address.parse().unwrap()).collect())
        };
        read(text, hosts).map(|(ip, port)| port.map_or(ip.to_string(), |port| SocketAddr::new(ip, port).to_string()))
    }

    #[test]
    fn addresses_and_unambiguous_names_are_accepted() {
        for (text, meant) in [
            ("10.0.0.1", "10.0.0.1"),
            ("10.0.0.1:7400", "10.0.0.1:7400"),
            ("FD00::1:7400", "fd00::1:7400"),
            ("[fd00::1]", "fd00::1"),
            ("[fd00::1]:7400", "[fd00::1]:7400"),
            ("localhost", "127.0.0.1"),
            ("box1.example:9", "10.0.0.1:9"),
        ] {
            assert_eq!(shown(text).as_deref(), Ok(meant));
        }
    }

    #[test]
    fn anything_else_is_refused_with_what_to_write() {
        for (text, says) in [
            ("debian", "resolves to 127.0.1.1"),
            ("dual", "write one of 10.0.0.2, fd00::2"),
            ("unknown", "does not resolve"),
            ("10.0.0.1/24", "write 10.0.0.1"),
            ("fe80::1%eth0", "link-local"),
            ("http://[fd00::1]:9470/metrics", "write [fd00::1]:9470"),
        ] {
            assert!(shown(text).unwrap_err().contains(says), "{text}");
        }
        let mistyped = ["", "10.1", "10.0.0.010", "10.0.0.256", "0x7f000001", "fd00::1:12345", "[fd00::1"];
        for text in mistyped {
            assert!(shown(text).unwrap_err().contains("for example 10.0.0.1"), "{text}");
        }
        assert_eq!(ip("[fd00::1]:7400").unwrap_err(), "this takes no port: write fd00::1");
        for incomplete in ["10.0.0.1", "9470", ":9470"] {
            assert!(socket(incomplete).unwrap_err().contains("write ADDRESS:PORT"), "{incomplete}");
        }
    }

    #[test]
    fn an_address_of_the_other_family_is_noticed() {
        let (v4, v6) = ("10.0.0.1:7400".parse().unwrap(), "[fd00::1]:7400".parse().unwrap());
        let check = |local: &str, nodes: &[SocketAddr]| check_family(local.parse().unwrap(), nodes);
        assert!(check("10.0.0.9", &[v6]).unwrap_err().contains("IPv6 addresses such as fd00::1"));
        assert!(check("fd00::9", &[v4]).is_err());
        assert!(check("fd00::9", &[v4, v6]).is_ok() && check("::", &[v4]).is_ok());
    }
}
