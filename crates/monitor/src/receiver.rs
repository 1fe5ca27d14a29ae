//! One attempt to deliver an alarm: to a program on this machine, or to a URL.
//!
//! Guarantees: an attempt has a deadline, and succeeds only if the receiver has accepted the alarm itself. Must not know: retries.

use crate::alarms::{Alarm, State};
use rustix::fs::Access;
use serde::Serialize;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use ureq::http::{StatusCode, Uri};
use weft_command::{Failure, Outcome, While, units};
use weft_health::{Finding, Severity};

/// Every user can read the arguments of a process, but not its environment.
pub const WEBHOOK_VARIABLE: &str = "WEFT_WEBHOOK";

/// The `EnvironmentFile` of `weft-monitor.service`.
pub const SERVICE_SETTINGS: &str = "/etc/default/weft-monitor";

const LONGEST_PROGRAM: Duration = Duration::from_secs(30);
const LONGEST_POST: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Receiver {
    Program(PathBuf),
    Url(String),
}

/// Why an attempt failed.
#[derive(Debug)]
pub(crate) enum Undelivered {
    /// The receiver is unreachable or overloaded.
    Unavailable(String),
    /// The receiver got the alarm, and is likely to answer the same again.
    Rejected(String),
}

impl Undelivered {
    pub(crate) fn why(&self) -> &str {
        let (Self::Unavailable(why) | Self::Rejected(why)) = self;
        why
    }
}

/// What programs read. `text` is what chat services show.
#[derive(Serialize)]
struct Told<'a> {
    text: String,
    #[serde(flatten)]
    alarm: &'a Alarm,
}

impl Receiver {
    /// # Errors
    /// When the program cannot be run, or the URL is none.
    pub fn all(program: Option<&Path>, url: Option<&str>) -> Outcome<Vec<Self>> {
        program.map_or(Ok(()), Self::check_program)?;
        Self::unchecked(program, url)
    }

    /// For a monitor that has to run also while its program cannot.
    ///
    /// # Errors
    /// When the URL is none.
    pub fn unchecked(program: Option<&Path>, url: Option<&str>) -> Outcome<Vec<Self>> {
        program.map(Self::program).into_iter().chain(url.map(Self::url)).collect()
    }

    /// Whether its program can be run now.
    pub(crate) fn check(&self) -> Outcome {
        match self {
            Self::Program(program) => Self::check_program(program),
            Self::Url(_) => Ok(()),
        }
    }

    fn check_program(program: &Path) -> Outcome {
        let shown = program.display();
        if !program.is_file() {
            return Err(Failure::input(format!("there is no program {shown}: --hook needs the path of a program")));
        }
        if rustix::fs::access(program, Access::EXEC_OK).is_err() {
            return Err(Failure::input(format!(
                "the hook {shown} is not executable for the monitor: run `chmod a+rx` on it"
            )));
        }
        Ok(())
    }

    fn program(program: &Path) -> Outcome<Self> {
        // A bare name would be looked up in $PATH.
        std::path::absolute(program).map(Self::Program).doing("find the program of --hook")
    }

    fn url(url: &str) -> Outcome<Self> {
        match url.parse::<Uri>() {
            Ok(uri) if matches!(uri.scheme_str(), Some("http" | "https")) => Ok(Self::Url(url.to_owned())),
            _ => Err(Failure::input("the webhook is not a URL: give one that begins with https:// or http://")),
        }
    }

    /// Reads the receivers in `WEFT_MONITOR` and `WEFT_WEBHOOK` of a systemd environment file, which may be missing.
    ///
    /// # Errors
    /// As [`Receiver::all`], and when the file cannot be read.
    pub fn of_service(settings: &Path) -> Outcome<Vec<Self>> {
        let text = match std::fs::read_to_string(settings) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            read => read.doing(format!("read {}", settings.display()))?,
        };
        let url = option_in(&text, "--webhook").or_else(|| words_of(&text, WEBHOOK_VARIABLE)?.pop());
        Self::all(option_in(&text, "--hook").as_deref().map(Path::new), url.as_deref())
    }

    /// Names it in logs and metrics. A URL often contains a secret.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Program(_) => "hook",
            Self::Url(_) => "webhook",
        }
    }

    /// # Errors
    /// When the first attempt fails.
    pub fn send_test_alarm(&self) -> Outcome {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let what = format!("this is a test alarm from {host}, and needs no action");
        let finding = Finding::new(Severity::Warning, "test", what).on(&host);
        let alarm = Alarm::of(&finding, State::Began, jiff::Timestamp::now().as_second());
        self.send(&alarm).map_err(|failed| {
            Failure::failed(format!("the {} did not accept the test alarm: {}", self.kind(), failed.why()))
        })
    }

    pub(crate) fn send(&self, alarm: &Alarm) -> Result<(), Undelivered> {
        let json = serde_json::to_string(&Told { text: sentence(alarm), alarm })
            .map_err(|error| Undelivered::Rejected(error.to_string()))?;
        match self {
            Self::Program(program) => run(program, alarm, &json).map_err(Undelivered::Rejected),
            Self::Url(url) => post(url, &json),
        }
    }
}

/// systemd unquotes the value when it reads the file, and again when it splits `$WEFT_MONITOR` into arguments.
fn words_of(settings: &str, variable: &str) -> Option<Vec<String>> {
    let settings = settings.replace("\\\n", "");
    let value = settings.lines().rev().find_map(|line| line.trim().strip_prefix(variable)?.trim().strip_prefix('='));
    let value = value?.trim();
    shlex::split(&if value.starts_with(['"', '\'']) { shlex::split(value)?.join(" ") } else { value.into() })
}

fn option_in(settings: &str, option: &str) -> Option<String> {
    let words = words_of(settings, "WEFT_MONITOR")?;
    words.iter().enumerate().find_map(|(at, word)| match word.strip_prefix(option)? {
        "" => words.get(at + 1).cloned(),
        rest => rest.strip_prefix('=').map(str::to_owned),
    })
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
    let text = |error: std::io::Error| format!("{}: {error}", program.display());
    let state = if alarm.state == State::Began { "began" } else { "over" };
    let mut child = Command::new(program)
        .env_remove(WEBHOOK_VARIABLE)
        .env("WEFT_ALARM", state)
        .env("WEFT_ALARM_TEXT", sentence(alarm))
        .stdin(Stdio::piped())
        .stdout(weft_command::log::relay())
        .stderr(weft_command::log::relay())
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
            Some(status) => return Err(format!("{} ended with {status}", program.display())),
            None if Instant::now() > deadline => {
                let _ = child.kill();
                // A program that waits for a hanging mount outlives SIGKILL.
                let _ = std::thread::Builder::new().name("weft-reaper".into()).spawn(move || child.wait());
                return Err(format!("it ran for {} s and was ended", LONGEST_PROGRAM.as_secs()));
            }
            None => std::thread::sleep(POLL),
        }
    }
}

/// Follows no redirect: its target may be a login page, which answers 200 to anything.
fn post(url: &str, json: &str) -> Result<(), Undelivered> {
    let roots = ureq::tls::TlsConfig::builder().root_certs(ureq::tls::RootCerts::PlatformVerifier).build();
    let config = ureq::Agent::config_builder().timeout_global(Some(LONGEST_POST)).tls_config(roots);
    let agent = config.max_redirects(0).http_status_as_error(false).build().new_agent();
    let answer = agent.post(url).header("content-type", "application/json").send(json);
    let answer = answer.map_err(|error| Undelivered::Unavailable(error.to_string()))?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    if status.is_redirection() {
        let target = answer.headers().get("location").and_then(|value| value.to_str().ok()).unwrap_or("another URL");
        return Err(Undelivered::Rejected(format!(
            "it redirects ({status}) to {target}: give --webhook the URL that takes the alarm itself"
        )));
    }
    let is_busy = matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    let why = format!("it answered {status}");
    Err(if is_busy || status.is_server_error() { Undelivered::Unavailable(why) } else { Undelivered::Rejected(why) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chat_service_shows_one_sentence() {
        let alarm = |state, severity| Alarm::of(&Finding::new(severity, "box2", "box2 is down"), state, 0);
        let said = sentence(&alarm(State::Began, Severity::Problem));
        assert_eq!(said, "Weft, since 1970-01-01 00:00:00 UTC: box2 is down");
        assert!(sentence(&alarm(State::Over, Severity::Warning)).contains("over"));
    }

    #[test]
    fn a_program_that_is_not_there_is_told_before_there_is_an_alarm() {
        let wrong = |program: Option<&str>, url| Receiver::all(program.map(Path::new), url).unwrap_err().to_string();
        assert!(wrong(Some("/nowhere/hook"), None).contains("there is no program /nowhere/hook"));
        assert!(wrong(Some(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")), None).contains("chmod a+rx"));
        assert!(wrong(None, Some("chat.example")).contains("is not a URL"));
    }

    #[test]
    fn the_receivers_of_the_service_are_read_as_systemd_reads_them() {
        let both = |text| ["--hook", "--webhook"].map(|option| option_in(text, option).unwrap_or_default());
        assert_eq!(both("WEFT_MONITOR=\"--hook '/a b' \\\n --webhook=https://x/?a&b\"\n"), ["/a b", "https://x/?a&b"]);
        assert_eq!(both("WEFT_MONITOR=--hook /old\nWEFT_MONITOR=--hook /new\n#WEFT_MONITOR=--hook /c"), ["/new", ""]);
        assert_eq!(both(""), ["", ""]);
    }
}
