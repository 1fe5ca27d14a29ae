//! Changes parts of a domain's XML and leaves every other byte alone. Pure.

use crate::definition::child;
use roxmltree::{Document, Node};
use std::ops::Range;

/// A part of the text, and what takes its place.
pub(crate) type Change = (Range<usize>, String);

pub(crate) fn parse(xml: &str) -> Result<Document<'_>, String> {
    Document::parse(xml).map_err(|why| format!("libvirt's XML is not understood: {why}"))
}

/// The changes must not overlap.
pub(crate) fn changed(xml: &str, mut changes: Vec<Change>) -> String {
    changes.sort_by_key(|(range, _)| (range.start, range.end));
    let mut xml = xml.to_owned();
    changes.into_iter().rev().for_each(|(range, text)| xml.replace_range(range, &text));
    xml
}

/// For text, and for attributes in either kind of quotes.
#[must_use]
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('\'', "&apos;").replace('"', "&quot;")
}

pub(crate) fn attribute_range(node: Node<'_, '_>, name: &str) -> Option<Range<usize>> {
    node.attributes().find(|it| it.name() == name).map(|it| it.range())
}

/// `None` if the domain has that name already.
#[must_use]
pub fn renamed(xml: &str, name: &str) -> Option<String> {
    let document = parse(xml).ok()?;
    let former = child(document.root_element(), "name").filter(|it| it.text() != Some(name))?;
    Some(changed(xml, vec![(former.range(), format!("<name>{}</name>", escaped(name)))]))
}

/// Without what libvirt adds by itself from 9.1 on, and 9.0 refuses. `None` if it has none of that.
#[must_use]
pub fn for_earlier_libvirt(xml: &str) -> Option<String> {
    let document = parse(xml).ok()?;
    let is_implied = |node: &Node<'_, '_>| {
        node.has_tag_name("watchdog")
            && node.attribute("model") == Some("itco")
            && node.attribute("action").is_none_or(|action| action == "reset")
    };
    let mut parts: Vec<Range<usize>> = document.descendants().filter(is_implied).map(|node| node.range()).collect();
    // It keeps the request for a firmware beside the files that it has chosen.
    let has_chosen = |os: &Node<'_, '_>| child(*os, "loader").is_some_and(|loader| loader.text().is_some());
    if let Some(os) = child(document.root_element(), "os").filter(has_chosen) {
        parts.extend(attribute_range(os, "firmware").into_iter().chain(child(os, "firmware").map(|it| it.range())));
    }
    (!parts.is_empty()).then(|| changed(xml, parts.into_iter().map(|part| (part, String::new())).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_later_libvirt_has_added_is_left_out_for_an_earlier_one() {
        let later = "<domain><os firmware='efi'><firmware><feature/></firmware><loader>/fd</loader></os>\
                     <devices><watchdog model='itco' action='reset'/><watchdog model='i6300esb'/></devices></domain>";
        let earlier = "<domain><os ><loader>/fd</loader></os><devices><watchdog model='i6300esb'/></devices></domain>";
        assert_eq!(for_earlier_libvirt(later).as_deref(), Some(earlier));
        let chosen =
            "<domain><os firmware='efi'/><devices><watchdog model='itco' action='poweroff'/></devices></domain>";
        assert_eq!(for_earlier_libvirt(chosen), None);
    }
}
