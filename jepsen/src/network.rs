//! Links that are cut: packets from one address to another are dropped where they arrive, and nobody is told.
//!
//! Guarantees: a cut ends with its value; only the network namespace of the calling thread is filtered.

use weft_tests::host::filter;

/// Packets with this source, this destination, or both.
#[must_use = "the cut ends with it"]
pub struct Cut(Vec<String>);

impl Cut {
    pub fn from(source: &str) -> Self {
        Self::begin(&["-s", source])
    }

    pub fn to(destination: &str) -> Self {
        Self::begin(&["-d", destination])
    }

    pub fn between(source: &str, destination: &str) -> Self {
        Self::begin(&["-s", source, "-d", destination])
    }

    /// Only this share of the packets from and to the address.
    pub fn lossy(address: &str, percent: u8) -> [Self; 2] {
        let share = (f64::from(percent) / 100.0).to_string();
        ["-s", "-d"]
            .map(|end| Self::begin(&[end, address, "-m", "statistic", "--mode", "random", "--probability", &share]))
    }

    fn begin(packets: &[&str]) -> Self {
        let cut = Self(packets.iter().map(ToString::to_string).collect());
        cut.filter("-I");
        cut
    }

    fn filter(&self, change: &str) {
        filter(change, &self.0.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        // While a failed run unwinds the namespace goes, and its rules with it.
        if !std::thread::panicking() {
            self.filter("-D");
        }
    }
}
