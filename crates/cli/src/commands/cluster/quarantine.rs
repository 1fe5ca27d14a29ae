//! `weft cluster quarantine`: shows or sets whether the leader puts sick disks and nodes in quarantine.

use crate::commands::Context;
use crate::commands::node::Switch;
use serde::Serialize;
use weft_admin::{Admin, unexpected};
use weft_command::Outcome;
use weft_proto::admin::{AdminReply, AdminRequest};

pub(super) const IS_OFF: &str = "quarantine is off: guests wait for a slow or hung disk, and for a node that loses packets. \
                                 `weft cluster quarantine on` turns it on";
const IS_ON: &str = "quarantine is on";

#[derive(Serialize)]
struct Setting {
    quarantine: bool,
}

pub(super) fn run(context: Context<'_>, switch: Option<Switch>) -> Outcome {
    let admin = context.connect()?;
    if let Some(switch) = switch {
        context.note_change(is_on(&admin).ok() != Some(switch == Switch::On));
        match admin.ask(AdminRequest::SetQuarantine { on: switch == Switch::On }, "turn quarantine on or off")? {
            AdminReply::Done => {}
            other => return Err(unexpected(&other)),
        }
    }
    let setting = Setting { quarantine: is_on(&admin)? };
    context.audience.show(&setting, |setting| if setting.quarantine { IS_ON } else { IS_OFF }.to_owned())
}

pub(super) fn is_on(admin: &Admin) -> Outcome<bool> {
    match admin.ask(AdminRequest::QuarantineSetting, "read whether quarantine is on")? {
        AdminReply::QuarantineSetting { on } => Ok(on),
        other => Err(unexpected(&other)),
    }
}
