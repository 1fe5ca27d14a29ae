//! `weft image limit`: shows and changes the I/O limits of an image, or the default of a volume. Mounts and gateways enforce them.

use super::Context;
use crate::output::pairs;
use crate::place::Place;
use crate::sessions::Sessions;
use clap::Args;
use serde::Serialize;
use std::ffi::OsString;
use std::path::Path;
use weft_command::{Failure, Outcome, While, units};
use weft_proto::namespace::XattrMode;
use weft_types::io_limits::{IoLimits, LIMITS_ATTRIBUTE, MAX_BURST_SECONDS};
use weft_volume::{Error, FileKind, Volume};

/// At a lower rate one large request outlasts the 30 s after which a Linux guest resets its disk.
const LEAST_BYTES_PER_SECOND: u64 = 256 << 10;

#[derive(Args)]
pub struct LimitArguments {
    /// An image, or a volume for the default of all its images
    #[arg(value_name = "VOLUME[/PATH]")]
    image: OsString,
    /// Reads and writes per second; `none`; or `default` for the volume's
    #[arg(long, value_name = "NUMBER", value_parser = parse_iops)]
    iops: Option<Setting>,
    /// Bytes read and written per second, for example 100MiB; `none`; or `default`
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    bandwidth: Option<Setting>,
    /// An image that was idle may use so much time's worth of its limits at once, for example 30s; `none`; or `default`
    #[arg(long, value_name = "DURATION", value_parser = parse_burst)]
    burst: Option<Setting>,
}

/// A field of [`IoLimits`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Setting(Option<u64>);

fn parse_setting(text: &str, number: impl FnOnce(&str) -> Result<u64, String>) -> Result<Setting, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "default" => Ok(Setting(None)),
        "none" | "off" | "unlimited" | "0" => Ok(Setting(Some(0))),
        _ => number(text.trim()).map(|number| Setting(Some(number))),
    }
}

fn parse_iops(text: &str) -> Result<Setting, String> {
    parse_setting(text, |text| {
        text.parse().map_err(|_| "type a whole number such as 500, `none` or `default`".to_owned())
    })
}

fn parse_bandwidth(text: &str) -> Result<Setting, String> {
    parse_setting(text, |text| match units::parse_bytes(text.trim_end_matches("/s"))? {
        ..LEAST_BYTES_PER_SECOND => {
            Err("a guest's requests would time out: type at least 256KiB, with its unit".to_owned())
        }
        bytes => Ok(bytes),
    })
}

fn parse_burst(text: &str) -> Result<Setting, String> {
    parse_setting(text, |text| match units::parse_duration(text)?.as_secs() {
        seconds @ 1..=MAX_BURST_SECONDS => Ok(seconds),
        _ => Err("a burst lasts from 1s to 1h".to_owned()),
    })
}

#[derive(Serialize)]
struct Shown {
    /// What is set at this path.
    own: IoLimits,
    /// With the volume's default.
    effective: IoLimits,
}

/// # Errors
/// When there is no such image, or the identity may not change it.
pub fn run(context: Context<'_>, arguments: &LimitArguments) -> Outcome {
    let place = Place::parse(&arguments.image)?;
    Sessions::new(context, "weft image")?.in_volume(&place.volume, async |volume| {
        let path = place.path.as_ref().to_owned();
        let kind = match volume.metadata(&path).await {
            Err(Error::NotFound) => {
                return Err(Failure::input(format!(
                    "there is no image {place}: see `weft image list {}`",
                    place.volume
                )));
            }
            found => found.doing(format!("find {place}"))?.kind,
        };
        if kind != FileKind::Regular && !place.path.is_root() {
            return Err(Failure::input(format!(
                "{place} is not an image: name a file, or only the volume for the default"
            )));
        }
        let before = stored(volume, &path).await?;
        let field = |setting: Option<Setting>, before: Option<u64>| setting.map_or(before, |Setting(value)| value);
        let own = IoLimits {
            iops: field(arguments.iops, before.iops),
            bytes_per_second: field(arguments.bandwidth, before.bytes_per_second),
            burst_seconds: field(arguments.burst, before.burst_seconds),
        };
        if arguments.iops.or(arguments.bandwidth).or(arguments.burst).is_some() {
            context.note_change(own != before);
        }
        if own != before {
            let (name, value) = (LIMITS_ATTRIBUTE.as_bytes(), own.encode());
            let changed = match value.as_bytes() {
                [] => volume.remove_xattr(&path, name).await,
                value => volume.set_xattr(&path, name, value, XattrMode::CreateOrReplace).await,
            };
            changed.doing(format!("change the limits of {place}"))?;
        }
        let effective = own.or(stored(volume, Path::new("")).await?);
        context.audience.show(&Shown { own, effective }, |_| {
            let (subject, meaning) =
                if place.path.is_root() { ("volume", "default limits") } else { ("image", "limits") };
            let inherited = if own == effective { "" } else { " (with the volume's default)" };
            pairs(&[(subject, place.to_string()), (meaning, format!("{effective}{inherited}"))])
        })
    })
}

async fn stored(volume: &Volume, path: &Path) -> Outcome<IoLimits> {
    let attributes = volume.xattrs(path).await.doing("read the limits")?;
    Ok(attributes.get(LIMITS_ATTRIBUTE.as_bytes()).map(|value| IoLimits::decode(value)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bandwidth_without_its_unit_is_refused() {
        assert_eq!(parse_bandwidth("100MiB/s"), Ok(Setting(Some(100 << 20))));
        assert_eq!([" None", "default"].map(parse_bandwidth), [Ok(Setting(Some(0))), Ok(Setting(None))]);
        assert!(parse_bandwidth("100").unwrap_err().contains("unit"));
        assert!(parse_iops("-5").is_err() && parse_burst("2h").is_err());
    }
}
