//! The objects of a versioned bucket as they were at an earlier time, from the pages of its listing of versions. No I/O.

use super::listing::{Keys, as_directory, own_name, parameter, text, well_formed};
use crate::bucket::Listed;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Each object by its name, with the id of its version.
pub(crate) type Past = BTreeMap<String, (String, Listed)>;

pub(crate) struct Reel {
    /// Empty, or with a slash at its end.
    prefix: String,
    as_of: Timestamp,
    /// The newest version or delete marker up to that time.
    found: BTreeMap<String, (Timestamp, Option<(String, u64)>)>,
    after: String,
}

impl Reel {
    pub fn new(prefix: &str, as_of: Timestamp) -> Self {
        Self { prefix: as_directory(prefix), as_of, found: BTreeMap::new(), after: String::new() }
    }

    pub fn query(&self) -> String {
        format!("versions=&encoding-type=url{}{}", parameter("prefix", &self.prefix), self.after)
    }

    /// Returns whether another page follows. `None`: it is no listing of versions, or does not advance.
    pub fn take(&mut self, xml: &str) -> Option<bool> {
        let xml = well_formed(xml);
        let document = roxmltree::Document::parse(xml.trim_start()).ok()?;
        let page = Some(document.root_element()).filter(|root| root.tag_name().name() == "ListVersionsResult")?;
        let keys = Keys::of(page, &self.prefix);
        for entry in page.children() {
            let stored = match entry.tag_name().name() {
                "Version" => {
                    Some((text(entry, "VersionId").unwrap_or("null").to_owned(), text(entry, "Size")?.parse().ok()?))
                }
                "DeleteMarker" => None,
                _ => continue,
            };
            let key = keys.decode(text(entry, "Key")?)?;
            let Some(name) = own_name(&key, &self.prefix) else { continue };
            let modified: Timestamp = text(entry, "LastModified")?.parse().ok()?;
            // Of two with one time, the newer is listed first.
            if modified <= self.as_of && self.found.get(name).is_none_or(|(other, _)| *other < modified) {
                self.found.insert(name.to_owned(), (modified, stored));
            }
        }
        if text(page, "IsTruncated") != Some("true") {
            return Some(false);
        }
        let version = text(page, "NextVersionIdMarker").map(|id| parameter("version-id-marker", id));
        let after = parameter("key-marker", keys.decode(text(page, "NextKeyMarker")?)?) + &version.unwrap_or_default();
        (std::mem::replace(&mut self.after, after) != self.after).then_some(true)
    }

    pub fn finish(self) -> Past {
        let objects = self.found.into_iter().filter_map(|(name, (modified, stored))| {
            let (version, bytes) = stored?;
            Some((name.clone(), (version, Listed { name, bytes, modified_seconds: modified.as_second() })))
        });
        objects.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_has_the_version_of_that_time_across_pages() {
        let entry = |kind: &str, key: &str, hour: u8| {
            format!(
                "<{kind}><Key>a b/{key}</Key><VersionId>v{hour}</VersionId><Size>7</Size>\
                 <LastModified>2026-01-01T{hour:02}:00:00.000Z</LastModified></{kind}>"
            )
        };
        let page = |entries: &[String], end: &str| {
            format!("<ListVersionsResult>{}{end}</ListVersionsResult>", entries.concat())
        };
        let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>a b/x</NextKeyMarker><NextVersionIdMarker>v9</NextVersionIdMarker>";
        let mut reel = Reel::new("a b", "2026-01-01T06:00Z".parse().unwrap());
        let first = [entry("Version", "pruned", 1), entry("DeleteMarker", "pruned", 2), entry("Version", "x", 9)];
        assert_eq!(reel.take(&page(&first, more)), Some(true));
        assert_eq!(
            reel.query(),
            "versions=&encoding-type=url&prefix=a%20b%2F&key-marker=a%20b%2Fx&version-id-marker=v9"
        );
        assert_eq!(reel.take(&page(&[], more)), None);
        let odd = format!("<EncodingType>url</EncodingType>{}", more.replace("a b/x", "a+b/x%01"));
        assert_eq!(reel.take(&page(&[entry("Version", "x%01", 1)], &odd)), Some(true));
        assert!(reel.query().contains("&key-marker=a%20b%2Fx%01&"));
        let second = [
            entry("Version", "x&#x1;", 1),
            entry("DeleteMarker", "x", 8),
            entry("Version", "x", 5),
            entry("Version", "x", 3),
            entry("Version", "y", 7),
        ];
        assert_eq!(reel.take(&page(&second, "")), Some(false));
        assert_eq!(reel.take("<ListBucketResult/>"), None);
        let past: Vec<_> = reel.finish().into_iter().map(|(name, (version, _))| format!("{name} {version}")).collect();
        assert_eq!(past, ["x v5"]);
    }
}
