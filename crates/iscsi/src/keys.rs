//! The text keys of logins and discoveries, and the operational parameters that they negotiate. PURE.

use crate::pdu::Framing;

/// Of the data in one PDU that the target receives, immediate data included.
pub const MAX_SEGMENT_BYTES: usize = 256 << 10;
const MAX_BURST_BYTES: usize = 1 << 20;
const MAX_KEYS: usize = 128;

#[derive(Default, Debug)]
pub struct Keys(Vec<(String, String)>);

impl Keys {
    pub fn decode(text: &[u8]) -> Option<Self> {
        let pairs = std::str::from_utf8(text).ok()?.split('\0').filter(|pair| !pair.is_empty()).take(MAX_KEYS + 1);
        let pairs = pairs.map(|pair| pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())));
        pairs.collect::<Option<Vec<_>>>().filter(|pairs| pairs.len() <= MAX_KEYS).map(Self)
    }

    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(key, value)| format!("{key}={value}\0").into_bytes()).collect()
    }

    pub fn add(&mut self, key: &str, value: impl ToString) {
        self.0.push((key.to_owned(), value.to_string()));
    }

    pub fn take(&mut self, key: &str) -> Option<String> {
        let at = self.0.iter().position(|(found, _)| found == key)?;
        Some(self.0.remove(at).1)
    }

    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parameters {
    pub framing: Framing,
    /// Of the data in one PDU that the initiator receives.
    pub segment_bytes: usize,
    pub burst_bytes: usize,
}

impl Default for Parameters {
    fn default() -> Self {
        Self {
            framing: Framing { most_data_bytes: MAX_SEGMENT_BYTES, ..Framing::LOGIN },
            segment_bytes: 8192,
            burst_bytes: 256 << 10,
        }
    }
}

pub fn number(value: &str) -> Option<usize> {
    value
        .strip_prefix("0x")
        .or_else(|| value.strip_prefix("0X"))
        .map_or_else(|| value.parse(), |hex| usize::from_str_radix(hex, 16))
        .ok()
}

impl Parameters {
    /// Takes one key of the initiator, and returns the answer if it needs one.
    pub fn negotiate(&mut self, key: &str, value: &str) -> Option<String> {
        let length = number(value).filter(|bytes| (512..1 << 24).contains(bytes));
        let digest = value.split(',').find(|offer| ["CRC32C", "None"].contains(offer));
        let fixed = |answer: &str| Some(answer.to_owned());
        let answer = match key {
            _ if ["Irrelevant", "NotUnderstood", "Reject"].contains(&value) => return None,
            "InitiatorName" | "InitiatorAlias" | "TargetName" | "SessionType" => return None,
            "MaxRecvDataSegmentLength" => {
                self.segment_bytes = length.unwrap_or(self.segment_bytes);
                return None;
            }
            "HeaderDigest" => {
                self.framing.has_header_digest = digest == Some("CRC32C");
                digest.and_then(fixed)
            }
            "DataDigest" => {
                self.framing.has_data_digest = digest == Some("CRC32C");
                digest.and_then(fixed)
            }
            "MaxBurstLength" => length.map(|bytes| {
                self.burst_bytes = bytes.min(MAX_BURST_BYTES);
                self.burst_bytes.to_string()
            }),
            "FirstBurstLength" => length.map(|bytes| bytes.min(MAX_SEGMENT_BYTES).to_string()),
            "ImmediateData" => fixed(value).filter(|_| ["Yes", "No"].contains(&value)),
            "DefaultTime2Wait" => number(value).map(|seconds| seconds.to_string()),
            // Without unsolicited Data-Out, the target takes memory for a large write before it asks for the data.
            "InitialR2T" | "DataPDUInOrder" | "DataSequenceInOrder" => fixed("Yes"),
            "MaxConnections" | "MaxOutstandingR2T" => fixed("1"),
            "ErrorRecoveryLevel" | "DefaultTime2Retain" => fixed("0"),
            "IFMarker" | "OFMarker" => fixed("No"),
            "IFMarkInt" | "OFMarkInt" => None,
            "TaskReporting" => value.split(',').find(|offer| *offer == "RFC3720").and_then(fixed),
            "iSCSIProtocolLevel" => number(value).map(|level| level.min(1).to_string()),
            _ => fixed("NotUnderstood"),
        };
        answer.or_else(|| fixed("Reject"))
    }
}
