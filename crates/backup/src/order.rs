//! Which record may follow which. Checksums show that a stream is as it was written; this shows that it describes one tree.

use crate::path::TreePath;
use crate::record::{Contents, Entry, Header, MAX_DATA_BYTES, Record};
use crate::settings;
use crate::snapshots::check_name;
use std::collections::BTreeMap;
use weft_types::limits::{MAX_FILE_BYTES, MAX_SNAPSHOT_NAMES, MAX_SNAPSHOT_XATTR_BYTES};
use weft_types::{FileKind, Timestamp};

/// The error completes "the stream is not valid, for ...".
type Verdict = Result<(), &'static str>;

fn require(holds: bool, otherwise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn check_time(time: Timestamp) -> Verdict {
    require(time.nanoseconds < 1_000_000_000, "a timestamp is invalid")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Directory,
    Other,
}

#[derive(Default)]
pub struct Order {
    header: Option<Header>,
    names: BTreeMap<TreePath, Seen>,
    /// The size of the file whose data may come now.
    open_bytes: u64,
    xattr_bytes: u64,
}

impl Order {
    pub fn admit(&mut self, record: &Record) -> Verdict {
        match record {
            Record::Begin(header) => {
                let mut named = header.base.iter().chain([&header.snapshot]);
                require(named.all(|named| check_name(&named.name).is_ok()), "a snapshot name is invalid")?;
                check_time(header.taken)?;
                require(self.header.replace(header.clone()).is_none(), "it has two start records")
            }
            Record::Entry(entry) => self.entry(entry),
            Record::HardLink { path, to } => {
                require(self.names.get(to) == Some(&Seen::Other), "a hard link leads to no file")?;
                self.name(path, Seen::Other)
            }
            Record::Data { offset, bytes } => {
                require(bytes.len() as u64 <= MAX_DATA_BYTES, "a record has too much data")?;
                self.range(*offset, offset.saturating_add(bytes.len() as u64))
            }
            Record::Zeros(range) => self.range(range.start, range.end),
            Record::Sharing(_) => Ok(()),
            Record::End => require(
                self.names.contains_key(&self.header()?.path),
                "it lacks the file or directory of which the snapshot was taken",
            ),
        }
    }

    fn header(&self) -> Result<&Header, &'static str> {
        self.header.as_ref().ok_or("it has no start record")
    }

    fn range(&self, start: u64, end: u64) -> Verdict {
        require(start < end && end <= self.open_bytes, "data lie outside of their file")
    }

    fn entry(&mut self, entry: &Entry) -> Verdict {
        self.name(&entry.path, if entry.contents == Contents::Directory { Seen::Directory } else { Seen::Other })?;
        check_time(entry.properties.accessed).and(check_time(entry.properties.modified))?;
        require(entry.properties.mode <= 0o7777, "a file mode is invalid")?;
        require(!entry.xattrs.keys().any(|name| settings::is_setting(name)), "it carries settings of a volume")?;
        self.xattr_bytes += entry.xattrs.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>();
        require(self.xattr_bytes <= MAX_SNAPSHOT_XATTR_BYTES, "it has too many extended attributes")?;
        match &entry.contents {
            Contents::File { size_bytes, earlier } => {
                self.open_bytes = *size_bytes;
                if let Some(earlier) = earlier {
                    require(self.header()?.base.is_some(), "a file needs a base, and it names none")?;
                    require(earlier.kept_bytes <= *size_bytes, "a file reuses more bytes than it has")?;
                }
                require(*size_bytes <= MAX_FILE_BYTES, "a file is too large")
            }
            Contents::Special { kind: FileKind::Regular | FileKind::Directory | FileKind::Symlink, .. } => {
                Err("a special file has an invalid type")
            }
            _ => Ok(()),
        }
    }

    fn name(&mut self, path: &TreePath, seen: Seen) -> Verdict {
        self.open_bytes = 0;
        let top = &self.header()?.path;
        let belongs = (path.is_within(top) || top.is_within(path)) && !path.is_reserved();
        require(belongs, "a name lies outside of the snapshot")?;
        let above = path.parent().map_or(Some(seen), |parent| self.names.get(&parent).copied());
        require(above == Some(Seen::Directory), "a name lies in no directory")?;
        require(self.names.len() < MAX_SNAPSHOT_NAMES, "it has too many names")?;
        require(self.names.insert(path.clone(), seen).is_none(), "a name appears twice")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::sample;

    fn link(path: &str, to: &str) -> Record {
        let [path, to] = [path, to].map(|text| TreePath::try_from(text.as_bytes().to_vec()).unwrap());
        Record::HardLink { path, to }
    }

    fn after(records: usize) -> Order {
        let mut order = Order::default();
        sample()[..records].iter().for_each(|record| order.admit(record).unwrap());
        order
    }

    #[test]
    fn records_that_describe_no_tree_are_refused() {
        let Record::Entry(mut with_setting) = sample().remove(1) else { panic!("the root comes first") };
        with_setting.xattrs.insert(b"trusted.weft.schedule.0".to_vec(), Vec::new());
        for (good, bad, says) in [
            (0, Record::End, "no start record"),
            (1, sample().remove(0), "two start records"),
            (1, Record::Entry(with_setting), "settings"),
            (2, Record::End, "lacks"),
            (4, Record::Zeros(99..101), "outside of their file"),
            (4, Record::Data { offset: u64::MAX, bytes: vec![1].into() }, "outside of their file"),
            (7, Record::Zeros(0..1), "outside of their file"),
            (9, link("d/s/through-a-symlink", "d/f"), "in no directory"),
            (9, link("beside", "d/f"), "outside of the snapshot"),
            (9, link("d/h", "d/f"), "twice"),
            (9, link("d/x", "d"), "to no file"),
        ] {
            let why = after(good).admit(&bad).unwrap_err();
            assert!(why.contains(says), "{bad:?}: {why}");
        }
    }

    #[test]
    fn names_without_end_are_refused() {
        let mut order = after(9);
        let all = (0..MAX_SNAPSHOT_NAMES).try_for_each(|number| order.admit(&link(&format!("d/{number}"), "d/f")));
        assert_eq!(all, Err("it has too many names"));
    }
}
