//! The files of a release, in one directory that is also a flat apt repository.
//!
//! Guarantees: one key signs the repository and the checksums of all files. Must not know: how the files were built or tested.

use crate::command::{capture, run};
use crate::package::{Packed, put};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The name under which docs/INSTALL.md installs the public key.
const KEYRING: &str = "weft-archive-keyring.gpg";
const CHECKSUMS: &str = "SHA256SUMS";

/// A secret key that gpg has.
pub struct SigningKey {
    name: String,
}

impl SigningKey {
    /// Fails now, and not after hours of tests, if gpg cannot sign with it.
    pub fn find(name: &str) -> Result<Self, String> {
        let key = Self { name: name.to_owned() };
        capture(key.signing().args(["--output", "-", "--detach-sign", "/dev/null"])).map_err(|why| {
            format!("gpg cannot sign with the key {name}: name one of `gpg --list-secret-keys`\n{why}")
        })?;
        Ok(key)
    }

    fn signing(&self) -> Command {
        let mut command = Command::new("gpg");
        command.args(["--yes", "--local-user", &self.name, "--digest-algo", "SHA512"]);
        command
    }
}

/// Replaces `directory`.
pub fn publish(packed: &Packed, key: &SigningKey, directory: &Path) -> Result<(), String> {
    if directory.exists() {
        fs::remove_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    let mut names = Vec::new();
    for file in [&packed.package, &packed.tarball, &packed.symbols] {
        // A server may read a plus sign in an address as a space.
        let name = file.file_name().unwrap_or_default().to_string_lossy().replace('+', "-");
        put(file, &directory.join(&name), 0o644)?;
        names.push(name);
    }
    let write = |name: &str, command: &mut Command| {
        let bytes = capture(command.current_dir(directory))?.stdout;
        fs::write(directory.join(name), bytes).map_err(|error| format!("{name}: {error}"))
    };
    write("Packages", Command::new("apt-ftparchive").args(["packages", "."]))?;
    let fields = ["Origin=Weft", "Label=Weft"].map(|field| format!("-oAPT::FTPArchive::Release::{field}"));
    write("Release", Command::new("apt-ftparchive").args(fields).args(["release", "."]))?;
    write(KEYRING, Command::new("gpg").args(["--export", &key.name]))?;
    write(CHECKSUMS, Command::new("sha256sum").args(&names).arg(KEYRING))?;
    run(key.signing().current_dir(directory).args(["--output", "InRelease", "--clearsign", "Release"]))?;
    run(key.signing().current_dir(directory).args(["--armor", "--detach-sign", CHECKSUMS]))
}
