//! Whom an alarm is told to: a program on this machine, and an address on the web.
//!
//! Guarantees: looking at the cluster waits for neither; each has a deadline, and an address is tried three times. Must not know: why there is an
//! alarm.

use crate::alarms::{Alarm, State};
use serde::Serialize;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use weft_command::{Failure, Outcome, While, units};
use weft_health::Severity;

/// Users' log filters name this, so it does not follow the module path.
const LOG_TARGET: &str = "weft::monitor::hooks";

/// Alarms that wait to be told. More are in the log only.
const MOST_WAITING: usize = 256;
const LONGEST_PROGRAM: Duration = Duration::from_secs(30);
const LONGEST_POST: Duration = Duration::from_secs(10);
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(20);

pub struct Hooks(SyncSender<Alarm>);

impl Hooks {
    /// # Errors
    /// When the program is not there, or the address is none.
    pub fn start(program: Option<PathBuf>, address: Option<String>) -> Outcome<Self> {
        if let Some(program) = program.as_deref().filter(|program| !program.is_file()) {
            return Err(Failure::input(format!(
                "there is no program {}: --hook needs the path of a program",
                program.display()
            )));
        }
        if let Some(address) = address.as_deref().filter(|a| !a.starts_with("https://") && !a.starts_with("http://")) {
            return Err(Failure::input(format!(
                "`{address}` is not a URL: --webhook needs one that begins with https://"
            )));
        }
        let (sender, alarms) = sync_channel(MOST_WAITING);
        std::thread::Builder::new()
            .name("weft-hooks".into())
            .spawn(move || tell_all(&alarms, program.as_deref(), address.as_deref()))
            .doing("start a thread")?;
        Ok(Self(sender))
    }

    pub(crate) fn tell(&self, alarm: Alarm) {
        if self.0.try_send(alarm).is_err() {
            tracing::error!(target: LOG_TARGET, "too many alarms are waiting for delivery: see the log");
        }
    }
}

/// What programs read. `text` is what chat services show.
#[derive(Serialize)]
struct Told<'a> {
    text: String,
    #[serde(flatten)]
    alarm: &'a Alarm,
}

fn tell_all(alarms: &Receiver<Alarm>, program: Option<&Path>, address: Option<&str>) {
    for alarm in alarms {
        let text = sentence(&alarm);
        let Ok(json) = serde_json::to_string(&Told { text, alarm: &alarm }) else { continue };
        if let Some(program) = program
            && let Err(error) = run(program, &alarm, &json)
        {
            tracing::error!(target: LOG_TARGET, program = %program.display(), %error, "the hook failed to deliver an alarm");
        }
        if let Some(address) = address
            && let Err(error) = post(address, &json)
        {
            tracing::error!(target: LOG_TARGET, %error, "the webhook did not accept an alarm");
        }
    }
}

fn sentence(alarm: &Alarm) -> String {
    let since = units::utc(alarm.since);
    match (alarm.state, alarm.severity) {
        (State::Began, Severity::Problem) => format!("Weft, since {since} UTC: {}", alarm.what),
        (State::Began, Severity::Warning) => format!("Weft, warning since {since} UTC: {}", alarm.what),
        (State::Over, _) => format!("Weft, over (since {since} UTC): {}", alarm.what),
    }
}

fn run(program: &Path, alarm: &Alarm, json: &str) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    let state = if alarm.state == State::Began { "began" } else { "over" };
    let mut child = Command::new(program)
        .env("WEFT_ALARM", state)
        .env("WEFT_ALARM_TEXT", sentence(alarm))
        .stdin(Stdio::piped())
        .spawn()
        .map_err(text)?;
    if let Some(mut input) = child.stdin.take() {
        // It fits into a pipe, and need not be read.
        let _ = input.write_all(json.as_bytes());
    }
    let deadline = Instant::now() + LONGEST_PROGRAM;
    loop {
        match child.try_wait().map_err(text)? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(status.to_string()),
            None if Instant::now() > deadline => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("it ran for {} s and was ended", LONGEST_PROGRAM.as_secs()));
            }
            None => std::thread::sleep(LOOK),
        }
    }
}

fn post(address: &str, json: &str) -> Result<(), String> {
    let roots = ureq::tls::TlsConfig::builder().root_certs(ureq::tls::RootCerts::PlatformVerifier).build();
    let agent = ureq::Agent::config_builder().timeout_global(Some(LONGEST_POST)).tls_config(roots).build().new_agent();
    let mut why = String::new();
    for attempt in 0..TRIES {
        if attempt > 0 {
            std::thread::sleep(PAUSE);
        }
        match agent.post(address).header("content-type", "application/json").send(json) {
            Ok(_) => return Ok(()),
            Err(error) => why = error.to_string(),
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chat_service_shows_one_sentence() {
        let about = "box2".to_owned();
        let what = "box2 is down".to_owned();
        let alarm = |state, severity| Alarm { state, severity, about: about.clone(), what: what.clone(), since: 0 };
        let said = sentence(&alarm(State::Began, Severity::Problem));
        assert_eq!(said, "Weft, since 1970-01-01 00:00:00 UTC: box2 is down");
        assert!(sentence(&alarm(State::Over, Severity::Warning)).contains("over"));
    }

    #[test]
    fn a_program_that_is_not_there_is_told_before_there_is_an_alarm() {
        let wrong = |program: Option<&str>, address: Option<&str>| {
            Hooks::start(program.map(PathBuf::from), address.map(str::to_owned)).err().map(|error| error.to_string())
        };
        assert!(wrong(Some("/nowhere/hook"), None).unwrap().contains("there is no program /nowhere/hook"));
        assert!(wrong(None, Some("chat.example")).unwrap().contains("is not a URL"));
    }
}
