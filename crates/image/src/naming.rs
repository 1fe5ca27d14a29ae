//! What the name of a file says about its contents. Hypervisors and people go by the name, so a file that Weft writes agrees with it.

use crate::foreign;
use crate::kind::{self, Format};
use crate::shell::quoted;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use weft_command::{Failure, Outcome};

const FORMATS: [Format; 7] =
    [Format::Raw, Format::Qcow2, Format::Vmdk, Format::Vdi, Format::Vhd, Format::Vhdx, Format::Ova];
const PACKED: [&str; 8] = ["gz", "tgz", "xz", "zst", "bz2", "lz4", "lzo", "zip"];

pub(crate) fn has_ending(path: &Path, ending: &str) -> bool {
    path.extension().is_some_and(|found| found.eq_ignore_ascii_case(ending))
}

/// `None` for a name that says nothing, such as `disk.img`.
#[must_use]
pub fn format_named_by(path: &Path) -> Option<Format> {
    FORMATS.into_iter().find(|format| has_ending(path, format.name()))
}

/// The ending of a compressed file, if it has one.
#[must_use]
pub fn compression_named_by(path: &Path) -> Option<&'static str> {
    PACKED.into_iter().find(|ending| has_ending(path, ending))
}

/// # Errors
/// When `to` is named like a compressed file, and `from` is none.
pub(crate) fn check_compression(from: &Path, to: &Path) -> Outcome {
    match compression_named_by(to).filter(|ending| !has_ending(from, ending)) {
        Some(ending) => Err(Failure::input(format!(
            "{} is named like a compressed file, which Weft does not write: leave out `.{ending}`, and compress it afterwards",
            to.display()
        ))),
        None => Ok(()),
    }
}

/// For a copy that converts nothing, before its contents are known.
///
/// # Errors
/// When the two names say different things.
pub fn check_name_of_copy(from: &Path, to: &Path) -> Outcome {
    check_compression(from, to)?;
    match format_named_by(from).zip(format_named_by(to)) {
        Some((has, named)) if has != named => Err(Failure::input(format!(
            "{} is named like a {} image, but the file is written as it is stored: name it {}, and convert it with `qemu-img convert`",
            to.display(),
            named.name(),
            quoted(&to.with_extension(has.name()))
        ))),
        _ => Ok(()),
    }
}

/// Warns if `name` says that a file has another format than it `has`.
pub fn warn_of_name(name: &Path, has: Format) {
    if let Some(named) = format_named_by(name).filter(|named| *named != has) {
        eprintln!(
            "weft: warning: {} is a {} image, and programs that go by its name will take it for {}: rename it to {}",
            name.display(),
            has.name(),
            named.name(),
            quoted(&name.with_extension(has.name()))
        );
    }
}

/// The same for a local file. A raw disk can begin with any header, and a fixed VHD begins with none.
pub fn warn_of_local_name(path: &Path) {
    let mut head = Vec::new();
    let is_told = !matches!(format_named_by(path), None | Some(Format::Raw | Format::Vhd));
    if is_told && File::open(path).and_then(|file| file.take(foreign::HEAD_BYTES).read_to_end(&mut head)).is_ok() {
        warn_of_name(path, kind::told_by(&head));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_copy_may_have_any_name_that_promises_nothing_else() {
        let check = |from: &str, to: &str| check_name_of_copy(Path::new(from), Path::new(to));
        for (from, to) in [("a.raw", "b.RAW"), ("a.raw", "b.img"), ("a.img", "b.qcow2"), ("a.raw.gz", "b.gz")] {
            assert!(check(from, to).is_ok(), "{from} {to}");
        }
        assert!(check("a.raw", "b.qcow2").unwrap_err().to_string().contains("name it b.raw"));
        assert!(check("a.raw", "b.raw.zst").unwrap_err().to_string().contains("leave out `.zst`"));
    }
}
