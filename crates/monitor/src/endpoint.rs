//! The address and password of the HTTP server. Guarantees: only a loopback address is served without a password.

use std::net::SocketAddr;
use std::path::Path;
use weft_command::{Failure, Outcome, While};

const LONGEST_TOKEN_BYTES: usize = 1024;

pub struct Endpoint {
    pub(crate) listen: SocketAddr,
    pub(crate) password: Option<String>,
}

impl Endpoint {
    /// # Errors
    /// When the file holds no password, or other machines can reach the address and there is no file.
    pub fn new(listen: SocketAddr, token_file: Option<&Path>) -> Outcome<Self> {
        let password = token_file.map(password).transpose()?;
        if password.is_none() && !listen.ip().is_loopback() {
            return Err(Failure::input(format!(
                "{listen} can be reached from other machines: name a password with --token-file, or listen on 127.0.0.1"
            )));
        }
        Ok(Self { listen, password })
    }
}

fn password(file: &Path) -> Outcome<String> {
    let text = weft_command::text::read(file).doing(format!("read {}", file.display()))?;
    let password = text.trim();
    if password.is_empty() || password.len() > LONGEST_TOKEN_BYTES {
        return Err(Failure::input(format!("{} has to hold a password in one line", file.display())));
    }
    Ok(password.to_owned())
}
