//! The session to the agent of one server: a single `ssh`, so that a password is asked for once.
//!
//! Guarantees: every wait is bounded. When the session ends, the agent finishes its action, and removes what was copied to the server.

use crate::destination::Destination;
use crate::facts::INSTALLED_PROGRAM;
use crate::protocol::{AGENT_COMMAND, MARK, READY, Request};
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::str::FromStr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

const OWN_PROGRAM: &str = "/proc/self/exe";
const SEND_PROGRAM: &str = "send the program";
/// The user may have to type a password.
const LOGIN_PATIENCE: Duration = Duration::from_secs(300);
/// Longer than any limit of the agent's own.
const ANSWER_PATIENCE: Duration = Duration::from_secs(45 * 60);
const END_PATIENCE: Duration = Duration::from_secs(3);
const MAX_LINE_BYTES: u64 = 16 << 20;
const ERROR_LINES: usize = 3;
/// After the user's own options, which therefore win.
const SSH_OPTIONS: [&str; 4] = ["-T", "-oConnectTimeout=15", "-oServerAliveInterval=10", "-oServerAliveCountMax=6"];
/// Any login shell runs this. sudo would drop the variable.
const ROOT_SHELL: &str =
    r#"sh -c 'test "$(id -u)" = 0 && exec sh; exec sudo -n env "SSH_CONNECTION=$SSH_CONNECTION" sh'"#;

/// The command that stands for `ssh`, with its options.
#[derive(Clone, Debug)]
pub struct Ssh(Vec<String>);

impl FromStr for Ssh {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = shlex::split(text).filter(|words| !words.is_empty());
        if let Some(words) = words.as_mut().filter(|words| words[0].starts_with('-')) {
            words.insert(0, "ssh".to_owned());
        }
        words.map(Self).ok_or_else(|| "write a command with its options, such as 'ssh -l admin -p 2222'".to_owned())
    }
}

impl Ssh {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.0[0]);
        command.args(&self.0[1..]);
        command
    }

    /// Whether the user's configuration or the resolver knows the name.
    pub(crate) fn knows(&self, destination: &Destination) -> bool {
        let shown = self.command().arg("-G").args(destination.ssh_arguments()).stdin(Stdio::null()).output();
        let settings = shown.map(|shown| String::from_utf8_lossy(&shown.stdout).into_owned()).unwrap_or_default();
        let is_mapped = |line: &str| match line.split_once(' ') {
            Some(("hostname", name)) => !name.eq_ignore_ascii_case(destination.host()),
            Some(("proxyjump" | "proxycommand", _)) => true,
            _ => false,
        };
        settings.lines().any(is_mapped) || std::net::ToSocketAddrs::to_socket_addrs(&(destination.host(), 0)).is_ok()
    }
}

pub(crate) struct Link {
    process: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    errors: Arc<Mutex<VecDeque<String>>>,
}

impl Link {
    pub(crate) fn over_ssh(ssh: &Ssh, destination: &Destination) -> Result<Self, String> {
        let mut command = ssh.command();
        command.args(SSH_OPTIONS).args(destination.ssh_arguments()).arg(ROOT_SHELL);
        let mut link = Self::start(&mut command)?;
        let (size_bytes, sum) = own_program()?;
        link.send(&mut bootstrap(*size_bytes, sum).as_bytes())?;
        if link.line(LOGIN_PATIENCE)? == SEND_PROGRAM {
            link.send(&mut File::open(OWN_PROGRAM).map_err(|error| error.to_string())?)?;
            link.line(LOGIN_PATIENCE).map_err(|why| {
                format!("this program does not run there ({why}); the `weft` of the package runs on any x86-64 Linux")
            })?;
        }
        Ok(link)
    }

    /// `identity` takes the place of the machine's own.
    pub(crate) fn to_this_machine(needs_root: bool, identity: Option<&Path>) -> Result<Self, String> {
        let program = format!("/proc/{}/exe", std::process::id());
        let uses_sudo = needs_root && !rustix::process::geteuid().is_root();
        let mut command = Command::new(if uses_sudo { "sudo" } else { &program });
        command.args(["-n", &program].iter().filter(|_| uses_sudo));
        command.args(identity.iter().flat_map(|identity| [Path::new("--cluster"), identity]));
        // Ctrl-C must not reach dpkg.
        command.arg(AGENT_COMMAND).env_remove("SSH_CONNECTION").env_remove("WEFT_CLUSTER").process_group(0);
        let mut link = Self::start(&mut command)?;
        link.line(LOGIN_PATIENCE).map(|line| debug_assert_eq!(line, READY))?;
        Ok(link)
    }

    fn start(command: &mut Command) -> Result<Self, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let name = command.get_program().to_string_lossy().into_owned();
        let mut process = command.spawn().map_err(|error| format!("could not run {name}: {error}"))?;
        let ((sender, lines), errors) = (sync_channel(1), Arc::<Mutex<VecDeque<String>>>::default());
        read_lines(process.stdout.take(), move |line| {
            line.strip_prefix(MARK).is_none_or(|line| sender.send(line.to_owned()).is_ok())
        });
        let last = Arc::clone(&errors);
        read_lines(process.stderr.take(), move |line| {
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            last.extend((!line.is_empty() && !line.starts_with("Warning: Permanently")).then(|| line.to_owned()));
            let surplus = last.len().saturating_sub(ERROR_LINES);
            last.drain(..surplus);
            true
        });
        Ok(Self { input: process.stdin.take(), process, lines, errors })
    }

    pub(crate) fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, String> {
        self.ask_with(request, io::empty())
    }

    pub(crate) fn ask_with<T: DeserializeOwned>(&mut self, request: &Request, data: impl Read) -> Result<T, String> {
        let line = serde_json::to_string(request).map_err(|error| error.to_string())? + "\n";
        self.send(&mut line.as_bytes().chain(data))?;
        let answer = self.line(ANSWER_PATIENCE)?;
        serde_json::from_str(&answer).map_err(|error| format!("its answer cannot be read: {error}"))?
    }

    fn send(&mut self, data: &mut impl Read) -> Result<(), String> {
        let sent = self.input.as_mut().map(|input| io::copy(data, input).and_then(|_| input.flush()));
        if matches!(sent, Some(Ok(()))) { Ok(()) } else { Err(self.last_words()) }
    }

    fn line(&mut self, patience: Duration) -> Result<String, String> {
        self.lines.recv_timeout(patience).map_err(|error| match error {
            RecvTimeoutError::Disconnected => self.last_words(),
            RecvTimeoutError::Timeout => {
                // A late answer would be taken for that of the next request.
                self.end();
                format!("it has not answered within {} s", patience.as_secs())
            }
        })
    }

    fn last_words(&mut self) -> String {
        self.end();
        let deadline = Instant::now() + END_PATIENCE;
        while Arc::strong_count(&self.errors) > 1 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let said = Vec::from_iter(errors.iter().cloned()).join(" ").replace(char::is_control, " ");
        match said.trim_end_matches('.') {
            "" => "the connection has ended".to_owned(),
            said if said.contains("sudo") => {
                format!("{said}; run the command as root, or log in as a user with sudo and NOPASSWD")
            }
            said => said.to_owned(),
        }
    }

    fn end(&mut self) {
        drop(self.input.take());
        let deadline = Instant::now() + END_PATIENCE;
        while matches!(self.process.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.process.kill();
        let _ = self.process.try_wait();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.end();
    }
}

/// On a thread of its own, until the stream ends or `take` refuses a line.
fn read_lines(stream: Option<impl Read + Send + 'static>, mut take: impl FnMut(&str) -> bool + Send + 'static) {
    let Some(mut stream) = stream.map(BufReader::new) else { return };
    std::thread::spawn(move || {
        let mut line = Vec::new();
        while stream.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line).is_ok_and(|length| length > 0)
            && take(String::from_utf8_lossy(&line).trim_end())
        {
            line.clear();
        }
    });
}

/// Its size and its SHA-256, which is the hash that every server can compute.
fn own_program() -> Result<&'static (usize, String), String> {
    static PROGRAM: OnceLock<io::Result<(usize, String)>> = OnceLock::new();
    let read = || {
        let program = std::fs::read(OWN_PROGRAM)?;
        let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &program);
        Ok((program.len(), sum.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()))
    };
    PROGRAM.get_or_init(read).as_ref().map_err(|error| format!("could not read this program: {error}"))
}

/// One compound command, so that the shell has read all of it before anything else is sent. `/tmp` and `/run` are often `noexec`.
fn bootstrap(size_bytes: usize, sum: &str) -> String {
    format!(
        r#"{{
case "$(sha256sum {INSTALLED_PROGRAM} 2> /dev/null)" in {sum}*) exec {INSTALLED_PROGRAM} {AGENT_COMMAND};; esac
directory=$(mktemp -d /var/cache/weft-agent.XXXXXX) || exit
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' HUP INT PIPE TERM
printf '\n%s\n' '{MARK}{SEND_PROGRAM}'
head -c {size_bytes} > "$directory/weft" && chmod 700 "$directory/weft" && "$directory/weft" {AGENT_COMMAND}
exit
}}
"#
    )
}
