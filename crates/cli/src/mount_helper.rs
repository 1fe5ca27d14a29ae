//! `mount -t weft`, and lines of fstab: mount(8) runs this program as `/sbin/mount.weft SOURCE DIRECTORY [-sfnv] [-o OPTIONS] [-t TYPE]`.
//!
//! Must not know: what options mean, except for the one that `weft` takes before the command.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

const NAME: &str = "mount.weft";
/// Of the source, which mount tables show as well.
const PREFIX: &[u8] = b"weft:";

/// The words of this process, or those of `weft mount` when mount(8) runs it. `None` when nothing is to be done but to look.
pub fn words(mut given: impl Iterator<Item = OsString>) -> Option<Vec<OsString>> {
    let program = given.next().unwrap_or_default();
    if Path::new(&program).file_name() != Some(OsStr::new(NAME)) {
        return Some(std::iter::once(program).chain(given).collect());
    }
    let (mut before, mut after) = (vec![program], vec![OsString::from("mount")]);
    while let Some(word) = given.next() {
        match word.as_bytes() {
            b"-o" => {
                let options = given.next().unwrap_or_default();
                for option in options.as_bytes().split(|byte| *byte == b',').filter(|option| !option.is_empty()) {
                    match option.strip_prefix(b"cluster=") {
                        Some(directory) => before.extend(["--cluster".into(), text(directory)]),
                        None => after.extend(["-o".into(), text(option)]),
                    }
                }
            }
            // The type, and a namespace that mount(8) has entered already.
            b"-t" | b"-N" => drop(given.next()),
            [b'-', flags @ ..] if flags.contains(&b'f') => return None,
            [b'-', ..] => {}
            argument => after.push(text(argument.strip_prefix(PREFIX).unwrap_or(argument))),
        }
    }
    Some(before.into_iter().chain(after).collect())
}

pub fn is_run_by_mount() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).file_name() == Some(OsStr::new(NAME)))
}

fn text(bytes: &[u8]) -> OsString {
    OsString::from_vec(bytes.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(line: &str) -> Option<String> {
        let words = words(line.split(' ').map(OsString::from))?;
        Some(words.join(OsStr::new(" ")).into_string().unwrap())
    }

    #[test]
    fn what_mount_says_becomes_a_command_of_ours() {
        let said = "/sbin/mount.weft weft:vms /mnt/vms -v -o rw,noatime,cluster=/srv/id -t weft";
        assert_eq!(told(said).unwrap(), "/sbin/mount.weft --cluster /srv/id mount vms /mnt/vms -o rw -o noatime");
        assert_eq!(told("/sbin/mount.weft vms /mnt/vms -fn -o rw"), None);
        let ours = "/usr/bin/weft mount weft:vms /mnt/vms -o ro";
        assert_eq!(told(ours).unwrap(), ours);
    }
}
