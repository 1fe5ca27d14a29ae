//! The manifest of an appliance (`.mf`): lines such as `SHA256(disk.vmdk)= 9f86…`. A tar archive has no checksums of its data, so these
//! are the only ones.

use crate::{PIECE_BYTES, ovf};
use aws_lc_rs::digest::{self, Algorithm, Context};
use std::io::{self, BufRead, BufReader, Read};

pub struct Checksum {
    pub name: String,
    algorithm: &'static Algorithm,
    hex: String,
}

/// # Errors
/// Which line is not understood.
pub fn parse(bytes: &[u8]) -> Result<Vec<Checksum>, String> {
    let text = ovf::decode(bytes);
    let lines = text.trim_end_matches('\0').lines().map(str::trim).enumerate().filter(|(_, line)| !line.is_empty());
    lines.map(|(index, line)| checksum(line).ok_or_else(|| format!("line {} is not understood", index + 1))).collect()
}

fn checksum(line: &str) -> Option<Checksum> {
    // Appliances that are built by scripts have the lines of `sha256sum`.
    let bare = line.split_once(' ').filter(|(hex, _)| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let (hex, name) = match bare {
        Some((hex, name)) => (hex, name.trim_start_matches([' ', '*'])),
        None => {
            let (name, hex) = line.split_once('(')?.1.rsplit_once(')')?;
            (hex.trim_start().strip_prefix('=')?.trim_start(), name)
        }
    };
    // The length tells the algorithm, whose name tools spell in several ways.
    let known = [&digest::SHA1_FOR_LEGACY_USE_ONLY, &digest::SHA256, &digest::SHA384, &digest::SHA512];
    let algorithm = known.into_iter().find(|algorithm| algorithm.output_len() * 2 == hex.len())?;
    Some(Checksum { name: name.trim_start_matches("./").to_owned(), algorithm, hex: hex.to_ascii_lowercase() })
}

impl Checksum {
    /// # Errors
    /// Those of `content`.
    pub fn matches(&self, content: impl Read) -> io::Result<bool> {
        let (mut content, mut context) =
            (BufReader::with_capacity(PIECE_BYTES as usize, content), Context::new(self.algorithm));
        loop {
            let bytes = content.fill_buf()?;
            if bytes.is_empty() {
                return Ok(
                    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>() == self.hex
                );
            }
            context.update(bytes);
            let length = bytes.len();
            content.consume(length);
        }
    }
}
