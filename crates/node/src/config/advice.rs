//! Turns an error of the TOML parser into a sentence that names the line and the key, and says what to write there.

use super::NodeConfig;
use weft_local::{address, size};

/// Every key, with a valid value.
const EXAMPLES: [(&str, &str); 18] = [
    ("name", "\"box1\""),
    ("listen", "\"10.0.0.1\""),
    ("replication_listen", "\"10.1.0.1\""),
    ("control_port", "7400"),
    ("data_port", "7401"),
    ("join_port", "7402"),
    ("disks", "[\"/srv/disk1\", \"/srv/disk2\"]"),
    ("witness", "true"),
    ("failure_domain", "[\"rack-2\"]"),
    ("journal_mib", "512"),
    ("memory_mib", "256"),
    ("resync_mib_per_second", "200"),
    ("scrub_mib_per_second", "8"),
    ("beside_guests_mib_per_second", "10"),
    ("max_packet_bytes", "1452"),
    ("quic_only", "true"),
    ("no_polling", "true"),
    ("log", "\"info\""),
];
/// Word processors and web pages replace the plain ones.
const QUOTES: [char; 7] = ['"', '\'', '“', '”', '„', '‘', '’'];

pub(super) fn explain(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().trim().replace(char::is_control, " ");
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return message };
    let index = before.matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default();
    format!("line {}: {}", index + 1, advice(line, &message).unwrap_or(message))
}

fn advice(line: &str, message: &str) -> Option<String> {
    let line = line.split('#').next()?.trim();
    if line.starts_with('[') && message.starts_with("unknown field") {
        return Some(format!("node.toml has no sections: remove `{}`", line.escape_debug()));
    }
    if line.starts_with("```") {
        return Some(
            "remove the lines with ```, which belong to the page that the settings were copied from".to_owned(),
        );
    }
    if line.starts_with(';') || line.starts_with("//") {
        return Some("a comment begins with #".to_owned());
    }
    let (typed_key, value) = line.split_once(|c: char| c == '=' || c == ':' || c.is_whitespace())?;
    let spelled = typed_key.to_lowercase().replace('-', "_");
    let (key, example) = EXAMPLES.into_iter().find(|(key, _)| *key == spelled)?;
    if message.starts_with("duplicate key") {
        return Some(format!("{key} is set twice: remove one of the lines"));
    }
    let value = value.trim_start().trim_start_matches(['=', ':']).trim().trim_end_matches([';', ',']);
    let corrected = meant(key, example, value).map(|value| format!("{key} = {value}"));
    Some(match corrected.filter(|corrected| is_valid(corrected)) {
        // The line is right, and the fault lies before it.
        Some(corrected) if corrected == line => return None,
        Some(corrected) => format!("write `{corrected}`"),
        None if key == "listen" => {
            format!("listen needs an IP address of this machine, for example `listen = {example}`")
        }
        None => format!("{key} has an invalid value ({message}): write for example `{key} = {example}`"),
    })
}

/// Not `NodeConfig::parse`, which would ask for advice again.
fn is_valid(line: &str) -> bool {
    toml::from_str::<NodeConfig>(line).is_ok_and(|config| config.check().is_ok())
}

/// The TOML form of a value whose meaning is clear.
fn meant(key: &str, example: &str, value: &str) -> Option<String> {
    let bare = value.trim_matches(QUOTES).trim();
    let quoted = |text: &str| format!("{:?}", text.trim().trim_matches(QUOTES));
    match example.chars().next()? {
        _ if bare.is_empty() => None,
        _ if key == "listen" => address::literal(bare.split('/').next()?).map(|address| format!("\"{address}\"")),
        _ if key.contains("_mib") => size::mebibytes(bare.trim_end_matches("/s")).ok().map(|mib| mib.to_string()),
        '"' => Some(quoted(bare)),
        // An array that continues on the next line.
        '[' if value.starts_with('[') && !value.ends_with(']') => None,
        '[' => {
            let entries: Vec<String> = bare.trim_matches(['[', ']']).split(',').map(quoted).collect();
            Some(format!("[{}]", entries.join(", ")))
        }
        't' => match bare.to_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some("true".to_owned()),
            "false" | "no" | "off" | "0" => Some("false".to_owned()),
            _ => None,
        },
        _ => Some(bare.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_a_valid_example() {
        let all: Vec<String> = EXAMPLES.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        let written = toml::to_string(&NodeConfig::parse(&all.join("\n")).unwrap()).unwrap();
        assert_eq!(written.lines().count(), EXAMPLES.len(), "{written}");
    }

    #[test]
    fn a_line_whose_meaning_is_clear_is_refused_with_its_correct_form() {
        for (typed, right) in [
            ("journal_mib = 1G", "journal_mib = 1024"),
            ("journal_mib = \"1 GiB\" # more", "journal_mib = 1024"),
            ("Journal-MiB = 64", "journal_mib = 64"),
            ("memory_mib: 512", "memory_mib = 512"),
            ("resync_mib_per_second = 100MiB/s", "resync_mib_per_second = 100"),
            ("data_port = \"7501\"", "data_port = 7501"),
            ("listen = 10.0.0.1", "listen = \"10.0.0.1\""),
            ("listen = \"10.0.0.1/24\"", "listen = \"10.0.0.1\""),
            ("listen = \"[fd00::1]\"", "listen = \"fd00::1\""),
            ("name = “box1”", "name = \"box1\""),
            ("name\u{a0}= \"box1\"", "name = \"box1\""),
            ("disks = \"/a\"", "disks = [\"/a\"]"),
            ("disks = [/a, /b]", "disks = [\"/a\", \"/b\"]"),
            ("witness = Yes", "witness = true"),
        ] {
            let why = NodeConfig::parse(&format!("# box\r\n{typed}\r\n")).unwrap_err();
            assert_eq!(why, format!("line 2: write `{right}`"), "{typed}");
        }
    }

    #[test]
    fn any_other_line_is_refused_with_its_key_and_an_example() {
        for (typed, says) in [
            ("listen = \"box1\"", "listen needs an IP address"),
            ("journal_mib = \"1GB\"", "for example `journal_mib = 512`"),
            ("control_port = 70000", "for example `control_port = 7400`"),
            ("name =", "for example `name = \"box1\"`"),
            ("[node]\nname = \"a\"", "remove `[node]`"),
            ("```toml", "remove the lines with ```"),
            ("; box", "a comment begins with #"),
            ("witness = true\nwitness = false", "line 2: witness is set twice"),
        ] {
            let why = NodeConfig::parse(typed).unwrap_err();
            assert!(why.contains(says), "{typed}: {why}");
        }
    }
}
