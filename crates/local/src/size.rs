//! Sizes. Units count in powers of 1024; `GB` is refused, because tools disagree on what it means.

const PREFIXES: [char; 5] = ['k', 'm', 'g', 't', 'p'];
const MIB: u64 = 1 << 20;
const SECTOR_BYTES: u64 = 512;

/// Reads `4096`, `64K`, `4MiB`, `20Gi` and `1.5 G`.
///
/// # Errors
/// One sentence that says what to write.
pub fn bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let wrong = || {
        let text = text.escape_debug();
        format!("`{text}` is not a size: write a number with K, M, G or T (powers of 1024), for example 4MiB or 1.5G")
    };
    if let Some(why) = misreading(text) {
        return Err(why);
    }
    let (number, unit) = text.split_at(text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len()));
    let unit = unit.trim().to_ascii_lowercase();
    if matches!(unit.as_str(), "" | "b") {
        return number.parse().map_err(|_| wrong());
    }
    let (prefix, power) =
        PREFIXES.into_iter().zip(1..).find(|(prefix, _)| unit.starts_with(*prefix)).ok_or_else(wrong)?;
    match &unit[1..] {
        "" | "i" | "ib" => scaled(number, 1024_u64.pow(power)).ok_or_else(wrong),
        "b" => {
            let decimal = scaled(number, 1000_u64.pow(power)).ok_or_else(wrong)?;
            let prefix = prefix.to_ascii_uppercase();
            Err(format!(
                "`{text}` is ambiguous: write {number}{prefix}iB for powers of 1024, or {decimal}B for powers of 1000"
            ))
        }
        _ => Err(wrong()),
    }
}

/// Forms that mean something definite elsewhere.
fn misreading(text: &str) -> Option<String> {
    if text.strip_prefix(['+', '-']).is_some_and(|rest| !rest.starts_with(['+', '-']) && bytes(rest).is_ok()) {
        return Some(format!("`{text}` is a difference: write the whole size, for example 4MiB or 1.5G"));
    }
    let (_, after) = text.split_once(',')?;
    let is_grouped = after.bytes().take_while(u8::is_ascii_digit).count() == 3;
    let readings = [Some(text.replace(',', ".")), is_grouped.then(|| text.replace(',', ""))];
    let valid: Vec<String> = readings.into_iter().flatten().filter(|reading| bytes(reading).is_ok()).collect();
    (!valid.is_empty())
        .then(|| format!("`{text}` has a comma, whose meaning depends on the country: write {}", valid.join(" or ")))
}

/// The size of a disk. One with a fraction, as listings print it, is rounded up to whole sectors.
///
/// # Errors
/// One sentence that says what to write.
pub fn disk_bytes(text: &str) -> Result<u64, String> {
    bytes(text).map(|bytes| if text.contains('.') { bytes.next_multiple_of(SECTOR_BYTES) } else { bytes })
}

/// For settings in MiB: a bare number, or a size with a unit.
///
/// # Errors
/// One sentence that says what to write.
pub fn mebibytes(text: &str) -> Result<u32, String> {
    if let Ok(bare) = text.trim().parse() {
        return Ok(bare);
    }
    let has_unit = text.trim().ends_with(|c: char| c.is_ascii_alphabetic());
    let whole = bytes(text).ok().filter(|bytes| has_unit && bytes.is_multiple_of(MIB));
    whole.and_then(|bytes| u32::try_from(bytes / MIB).ok()).ok_or_else(|| {
        format!("`{}` is not a whole number of MiB: write for example 512, 512MiB or 1GiB", text.escape_debug())
    })
}

fn scaled(number: &str, scale: u64) -> Option<u64> {
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(scale);
    }
    let product = number.parse::<f64>().ok()? * scale as f64;
    (0.0..9e18).contains(&product).then_some(product as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_binary_units() {
        for text in ["1.5G", "1.5 GiB", "1536Mi", " 1536m\r\n", "1536\u{a0}MiB", "1610612736", "1610612736B"] {
            assert_eq!(bytes(text), Ok(3 << 29), "{text}");
        }
        for wrong in ["", "x", "G", "4MB/s", "-1", "+1G", ",G", "1.5", "1.2.3G", "1e3", "4ü", "99999999999T"] {
            assert!(bytes(wrong).unwrap_err().contains("for example 4MiB"), "{wrong}");
        }
    }

    #[test]
    fn a_decimal_unit_is_refused_with_both_meanings_in_a_form_that_is_accepted() {
        let why = bytes("20 GB").unwrap_err();
        assert!(why.contains(" 20GiB ") && why.contains(" 20000000000B "), "{why}");
        assert_eq!((bytes("20GiB"), bytes("20000000000B")), (Ok(20 << 30), Ok(20_000_000_000)));
    }

    #[test]
    fn a_comma_is_refused_with_each_size_that_it_may_mean() {
        for (text, says) in [("1,5T", "1.5T"), ("1,500 G", "1.500 G or 1500 G"), ("1,048,576", "1048576")] {
            assert!(bytes(text).unwrap_err().ends_with(&format!("write {says}")), "{text}");
        }
    }

    #[test]
    fn a_disk_of_a_size_with_a_fraction_has_whole_sectors() {
        assert_eq!(bytes("1.1 GiB"), Ok(1_181_116_006));
        assert_eq!((disk_bytes("1.1 GiB"), disk_bytes("1001")), (Ok(1_181_116_416), Ok(1001)));
    }

    #[test]
    fn a_setting_in_mebibytes_takes_a_unit() {
        for text in ["1024", "1024M", "1G", "1 GiB"] {
            assert_eq!(mebibytes(text), Ok(1024), "{text}");
        }
        for wrong in ["much", "1.5", "100K", "1GB", "-1", "4294967296", "5000T"] {
            assert!(mebibytes(wrong).is_err(), "{wrong}");
        }
    }
}
