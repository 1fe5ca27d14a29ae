//! The options and the steps by which `create` and `set` make images LUNs.

use super::checks::{BLOCK_BYTES, check_image, path_in, shown};
use clap::Args;
use weft_client::Client;
use weft_command::{Failure, Outcome, While};
use weft_gateway::luns::{self, Candidate, History};
use weft_gateway::service::{Unit, parse_iscsi_name};
use weft_health::ServiceState;
use weft_iscsi::LunNumber;
use weft_scsi::UnitId;

#[derive(Args)]
pub struct Choices {
    /// iSCSI: numbers of the new LUNs, 0 to 255, one for each image [default: the one that the image had, or the lowest that the service never used]
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    lun: Vec<u8>,
    /// iSCSI: identifiers of the new LUNs, one for each image [default: the one that the image had, or a new one]
    #[arg(long, value_name = "naa.HEX", value_delimiter = ',')]
    id: Vec<UnitId>,
    /// iSCSI: only these initiators see the new LUNs, and those of --mask [default: those that last saw the image]
    #[arg(long, value_name = "IQN", value_parser = parse_iscsi_name, value_delimiter = ',')]
    pub visible_to: Vec<String>,
}

impl Choices {
    pub fn are_made(&self) -> bool {
        !(self.lun.is_empty() && self.id.is_empty() && self.visible_to.is_empty())
    }

    /// Whether `units` agree with each choice that is made.
    pub fn are_those_of(&self, units: &[Unit]) -> bool {
        (self.lun.is_empty() || units.iter().map(|unit| &unit.lun.0).eq(&self.lun))
            && (self.id.is_empty() || units.iter().map(|unit| &unit.id).eq(&self.id))
            && (self.visible_to.is_empty() || units.iter().all(|unit| unit.initiators == self.visible_to))
    }

    /// Returns what the administrator should know once the change is made.
    pub async fn add(
        &self,
        client: &Client,
        units: &mut Vec<Unit>,
        history: &History,
        others: &[ServiceState],
        paths: &[String],
    ) -> Outcome<Vec<String>> {
        if [self.lun.len(), self.id.len()].iter().any(|count| ![0, paths.len()].contains(count)) {
            return Err(Failure::input(
                "--lun and --id take one value for each image that is added: to change a LUN, --remove it and then --add it",
            ));
        }
        let (mut candidates, mut notes) = (Vec::new(), Vec::new());
        for (at, path) in paths.iter().enumerate() {
            if units.iter().any(|unit| unit.path == *path) {
                return Err(Failure::input(format!("the service has {} already", path.escape_debug())));
            }
            let image = check_image(client, path, others).await?;
            let doing = format!("read the label of {}", shown(client, path));
            let mut candidate = Candidate::of(client, path, image.inode).await.doing(doing)?;
            if !self.visible_to.is_empty() {
                candidate.initiators.clone_from(&self.visible_to);
            }
            if !image.size_bytes.is_multiple_of(BLOCK_BYTES) {
                notes.push(format!(
                    "hosts do not see the last {} bytes of {}, which are less than a block",
                    image.size_bytes % BLOCK_BYTES,
                    shown(client, path)
                ));
            }
            candidates.push(Candidate {
                lun: self.lun.get(at).copied().map(LunNumber),
                id: self.id.get(at).copied(),
                ..candidate
            });
        }
        let served: Vec<(UnitId, String)> = (others.iter())
            .flat_map(|other| {
                other.definition.iter().flat_map(|service| service.units()).map(|unit| (unit.id, other.name.clone()))
            })
            .collect();
        notes.extend(luns::add(units, history, &served, candidates).map_err(Failure::input)?);
        Ok(notes)
    }
}

/// People name a LUN by its image, its number or its identifier.
pub fn path_of(volume: &str, units: &[Unit], typed: &str) -> Outcome<String> {
    if typed.contains('/') {
        return path_in(volume, typed);
    }
    let is_named =
        |unit: &&Unit| typed.trim().parse() == Ok(unit.lun.0) || typed.parse().is_ok_and(|id: UnitId| id == unit.id);
    units.iter().find(is_named).map(|unit| unit.path.clone()).ok_or_else(|| {
        Failure::input(format!(
            "the service has no LUN {}: name one by its number, or as {volume}/PATH",
            typed.escape_debug()
        ))
    })
}

pub fn describe(unit: &Unit) -> String {
    let mask = if unit.initiators.is_empty() { String::new() } else { format!(" for {}", unit.initiators.join(", ")) };
    format!("LUN {} (naa.{}, {}){mask}", unit.lun.0, unit.id, unit.path.escape_debug())
}

pub fn warn(notes: &[String]) {
    notes.iter().for_each(|note| eprintln!("weft: warning: {note}"));
}
