//! Prints each id of 128 bits as a JSON string, as messages show it, because many programs round such numbers (`jq`, JavaScript).
//!
//! The types of the ids do not do this, because stored JSON has them as numbers.

use serde::Serialize;
use serde_json::ser::{Formatter, PrettyFormatter, Serializer};
use std::io::{self, Write};
use weft_types::DiskId;

/// # Errors
/// When the value cannot be JSON.
pub fn to_json<T: Serialize>(value: &T) -> serde_json::Result<String> {
    let mut text = Vec::new();
    value.serialize(&mut Serializer::with_formatter(&mut text, IdsAsStrings::default()))?;
    Ok(String::from_utf8_lossy_owned(text))
}

#[derive(Default)]
struct IdsAsStrings {
    layout: PrettyFormatter<'static>,
    /// serde_json puts the quotes around a key.
    is_in_key: bool,
}

macro_rules! from_layout {
    ($($name:ident($($first:ident)?)),*) => {$(
        fn $name<W: ?Sized + Write>(&mut self, writer: &mut W $(, $first: bool)?) -> io::Result<()> {
            self.is_in_key = stringify!($name) == "begin_object_key";
            self.layout.$name(writer $(, $first)?)
        }
    )*};
}

impl Formatter for IdsAsStrings {
    from_layout!(begin_array(), begin_array_value(first), end_array_value(), end_array());
    from_layout!(begin_object(), begin_object_key(first), begin_object_value(), end_object_value(), end_object());

    fn write_u128<W: ?Sized + Write>(&mut self, writer: &mut W, value: u128) -> io::Result<()> {
        let quote = if self.is_in_key { "" } else { "\"" };
        // All ids of this length look alike.
        write!(writer, "{quote}{}{quote}", DiskId(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use weft_types::NodeId;

    #[test]
    fn an_id_is_printed_once_as_a_string_and_stored_as_a_number() {
        let (id, text) = (DiskId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10), "01020304-0506-0708-090a-0b0c0d0e0f10");
        let shown = (BTreeMap::from([(id, Some(id))]), [(id, NodeId(3))], None::<DiskId>);
        let expected = serde_json::json!([{ text: text }, [[text, 3]], null]);
        assert_eq!(to_json(&shown).unwrap(), serde_json::to_string_pretty(&expected).unwrap());
        assert_eq!(serde_json::to_string(&id).unwrap(), id.0.to_string());
    }
}
