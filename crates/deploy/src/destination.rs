//! A server as the user names it, in any form that `ssh` takes.
//!
//! Guarantees: a destination is never an option of `ssh`, also when its name comes from the cluster.

use std::fmt;
use std::net::UdpSocket;
use std::str::FromStr;
use weft_command::address;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Destination {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("`{}` is not a server: write HOST, USER@HOST or USER@HOST:PORT", text.escape_debug());
        let rest = text.trim();
        let rest = rest.strip_prefix("ssh://").unwrap_or(rest).trim_end_matches('/');
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if address::literal(rest).is_none() => (host, Some(port.parse().map_err(|_| wrong())?)),
            _ => (rest, None),
        };
        let is_name = |name: &str, more: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c) || more.contains(c);
            !name.is_empty() && !name.starts_with('-') && name.chars().all(is_allowed)
        };
        let literal = address::literal(host).map(|address| address.to_string());
        if literal.is_none() && !is_name(host, "") || user.is_some_and(|user| !is_name(user, "@")) {
            return Err(wrong());
        }
        Ok(Self { user: user.map(str::to_owned), host: literal.unwrap_or_else(|| host.to_owned()), port })
    }
}

impl Destination {
    pub(crate) fn this_machine() -> Self {
        Self { user: None, host: weft_client::options::host_name(), port: None }
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn ssh_arguments(&self) -> Vec<String> {
        let user = self.user.iter().flat_map(|user| ["-l".to_owned(), user.clone()]);
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        user.chain(port).chain(["--".to_owned(), self.host.clone()]).collect()
    }

    /// A server rarely has an ssh key for itself. With a port, the name may be a tunnel to another machine.
    pub(crate) fn is_this_machine(&self) -> bool {
        let own = weft_client::options::host_name();
        let is_own = match address::literal(&self.host) {
            Some(address) => UdpSocket::bind((address, 0)).is_ok() && crate::agent::has_address(address),
            None => [own.as_str(), own.split('.').next().unwrap_or_default(), "localhost"].contains(&&*self.host),
        };
        let needs_login = self.user.is_some() && !rustix::process::geteuid().is_root();
        is_own && self.port.is_none() && !needs_login
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.user.iter().try_for_each(|user| write!(f, "{user}@"))?;
        match self.port {
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
            None => f.write_str(&self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_named_as_for_ssh_and_is_never_an_option() {
        for (typed, arguments) in [
            ("node1\r", "-- node1"),
            ("root@10.0.0.1", "-l root -- 10.0.0.1"),
            ("ssh://me@corp@node1.example.org:2222/", "-l me@corp -p 2222 -- node1.example.org"),
            ("fd00::1", "-- fd00::1"),
            ("root@[fd00::1]:22", "-l root -p 22 -- fd00::1"),
        ] {
            assert_eq!(typed.parse::<Destination>().unwrap().ssh_arguments().join(" "), arguments);
        }
        for wrong in ["", "-oProxyCommand=x", "-x@node1", "a b", "node1:ssh", "$(reboot)", "10.0.0.0/24", "@node1"] {
            assert!(wrong.parse::<Destination>().is_err(), "{wrong}");
        }
    }
}
