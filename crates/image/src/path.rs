//! `VOLUME/PATH`, the name of a file inside a volume. Its names are bytes: they need not be text.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use weft_command::{Failure, Outcome, check_name};
use weft_types::limits::MAX_NAME_BYTES;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImagePath {
    pub volume: String,
    /// Below the volume's root.
    pub directory: PathBuf,
    pub name: OsString,
}

impl ImagePath {
    /// # Errors
    /// When there is no volume or no file name, or a name that cannot be.
    pub fn parse(text: impl AsRef<OsStr>) -> Outcome<Self> {
        let text = text.as_ref();
        let wrong = |why: &str| {
            Failure::input(format!(
                "`{}` is not of the form VOLUME/PATH: {why}, for example vms/disk.raw",
                text.display()
            ))
        };
        let names: Vec<&OsStr> = text.as_bytes().split(|byte| *byte == b'/').map(OsStr::from_bytes).collect();
        let [volume, directories @ .., name] = &names[..] else { return Err(wrong("it has no `/`")) };
        if volume.is_empty() || *volume == "." {
            return Err(wrong("it is a path of this host, so begin with the name of the volume"));
        }
        let volume = volume.to_string_lossy().into_owned();
        check_name("volume", &volume)?;
        for name in &names[1..] {
            match name.as_bytes() {
                b"" if text.as_bytes().ends_with(b"/") => {
                    return Err(wrong("it ends with `/`, so add the image's name"));
                }
                b"" => return Err(wrong("a name in it is empty")),
                b"." | b".." => return Err(wrong("`.` and `..` are not resolved")),
                _ if name.len() > MAX_NAME_BYTES => return Err(wrong("a name in it has more than 255 bytes")),
                _ => {}
            }
        }
        Ok(Self { volume, directory: directories.iter().collect(), name: name.into() })
    }

    /// Of several disks of one machine the first has the name itself, the others a number before its ending.
    ///
    /// # Errors
    /// When that is longer than a name may be.
    pub fn of_disk(&self, number: usize) -> Outcome<Self> {
        if number <= 1 {
            return Ok(self.clone());
        }
        let mut name = Path::new(&self.name).file_stem().unwrap_or_default().to_owned();
        let ending = OsStr::from_bytes(&self.name.as_bytes()[name.len()..]);
        name.push(format!("-{number}"));
        name.push(ending);
        if name.len() > MAX_NAME_BYTES {
            return Err(Failure::input(format!(
                "`{}` has more than {MAX_NAME_BYTES} bytes: choose a shorter name",
                name.display()
            )));
        }
        Ok(Self { name, ..self.clone() })
    }

    /// The path below the volume's root.
    #[must_use]
    pub fn within_volume(&self) -> PathBuf {
        self.directory.join(&self.name)
    }
}

impl fmt::Display for ImagePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.volume, self.within_volume().display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_and_a_path_are_told_apart() {
        let path = ImagePath::parse("vms/a/b/disk.raw").unwrap();
        assert_eq!((path.volume.as_str(), path.name.to_str().unwrap()), ("vms", "disk.raw"));
        assert_eq!(path.directory, Path::new("a/b"));
        assert_eq!(path.within_volume(), Path::new("a/b/disk.raw"));
        assert!(ImagePath::parse("vms/x").unwrap().directory.as_os_str().is_empty());
    }

    #[test]
    fn further_disks_are_numbered_before_the_ending() {
        let name = |text: &str, number| {
            ImagePath::parse(text).unwrap().of_disk(number).unwrap().within_volume().display().to_string()
        };
        assert_eq!(
            (name("vms/a/box.raw", 1), name("vms/a/box.raw", 2)),
            ("a/box.raw".to_owned(), "a/box-2.raw".to_owned())
        );
        assert_eq!((name("vms/box", 3), name("vms/.box", 3)), ("box-3".to_owned(), ".box-3".to_owned()));
    }

    #[test]
    fn what_names_no_file_is_refused() {
        for bad in ["vms", "vms/", "/x", "vms//x", "vms/../x", "a b/x", &format!("vms/{}", "n".repeat(256))] {
            assert!(ImagePath::parse(bad).is_err(), "{bad}");
        }
    }
}
