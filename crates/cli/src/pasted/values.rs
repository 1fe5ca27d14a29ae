//! The kinds of values on the command line, and the forms that each may come in.

use clap::Arg;
use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use weft_command::{Failure, Outcome, check_name, mounts, shell_word, word};
use weft_proto::snapshots::SNAPSHOTS_DIRECTORY;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A name, number, size, duration, address or choice.
    Word,
    /// Words with commas between them.
    List,
    /// Hexadecimal, which listings print in lower case.
    Id,
    Volume,
    /// VOLUME/PATH of something that exists.
    Place,
    /// VOLUME/PATH of something that the command creates.
    NewPlace,
    /// From the root of a volume that another argument names.
    PathInVolume,
    /// A path of this machine or of a node.
    Local,
    /// Any text is valid, or it has a reader of its own.
    Verbatim,
}

impl Kind {
    /// `command` has the names of the subcommands.
    pub fn of(command: &[&str], argument: &Arg) -> Self {
        let value = argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
        match (command, argument.get_id().as_str(), value) {
            _ if argument.is_hide_set() => Self::Verbatim,
            _ if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() => Self::Local,
            (_, _, "DIR" | "LOCATION") => Self::Local,
            // libvirt allows blanks and quotes in the name of a VM.
            (_, _, "COMMAND" | "TOKEN") | (["ha", ..], "name", _) => Self::Verbatim,
            (["image", "create" | "import"], "image", _)
            | (["image", _], "new" | "clones", _)
            | (["image", "undelete"], "to", _) => Self::NewPlace,
            // In VOLUME:ro, `weft:` is the name of a volume.
            (["token", "create"], _, _) | (["volume", "create"], "name", _) => Self::Word,
            (_, _, "VOLUME") | (["volume", _], "name", _) => Self::Volume,
            _ if value.starts_with("VOLUME") => Self::Place,
            (["snapshot", _], "path", _) => Self::PathInVolume,
            (_, _, "DISK") | (["token", _], "id", _) => Self::Id,
            _ if argument.get_value_delimiter().is_some() || argument.get_id() == "keep" => Self::List,
            _ => Self::Word,
        }
    }
}

/// The value in the form that the command's own parser expects. That parser refuses what is not valid.
pub fn read(kind: Kind, argument: &Arg, typed: &OsStr) -> Outcome<OsString> {
    let bare = typed.to_str().map(word::bare);
    match (kind, bare) {
        (Kind::Word, Some(bare)) => {
            let choices = argument.get_possible_values();
            let choice = choices.iter().find(|choice| choice.get_name().eq_ignore_ascii_case(bare));
            Ok(choice.map_or(bare, |choice| choice.get_name()).into())
        }
        (Kind::List, Some(bare)) => Ok(bare.split(',').map(word::bare).collect::<Vec<_>>().join(",").into()),
        (Kind::Id, Some(bare)) => Ok(bare.to_ascii_lowercase().into()),
        (Kind::Volume, Some(bare)) => volume(bare),
        (Kind::Place, _) => place(typed),
        (Kind::NewPlace, _) => {
            let mut place = place(typed)?;
            if let Some(why) = blank_end(&place) {
                return Err(Failure::input(why));
            }
            // It asks for a directory, and must not become the name of an image.
            if bare.map_or(typed.as_bytes(), str::as_bytes).ends_with(b"/") {
                place.push("/");
            }
            Ok(place)
        }
        (Kind::Local, Some("-")) if typed.as_bytes().starts_with(b"-") => Ok("-".into()),
        (Kind::Local, _) => check_local(Path::new(typed)).map(|()| typed.to_owned()),
        _ => Ok(typed.to_owned()),
    }
}

fn volume(bare: &str) -> Outcome<OsString> {
    let place = place(OsStr::new(bare))?;
    if let Some((volume, _, snapshot)) = at_snapshot(&place.to_string_lossy()) {
        return Err(Failure::input(format!(
            "`{}` names a snapshot, and this argument takes a volume: write {volume}, as in `weft snapshot info {volume} {snapshot}`",
            bare.escape_debug()
        )));
    }
    match place.to_string_lossy().split_once('/') {
        Some((volume, _)) if check_name("volume", volume).is_ok() => Err(Failure::input(format!(
            "`{}` is a path, and this argument takes a volume: write {volume}",
            bare.escape_debug()
        ))),
        _ => Ok(place),
    }
}

/// The name of a volume has no blank, quote or colon, so those before it are no part of it.
fn place(typed: &OsStr) -> Outcome<OsString> {
    let bytes = typed.to_str().map_or(typed.as_bytes(), |text| {
        let is_enclosed = !text.contains('/') || word::unquoted(text.trim_matches(word::is_blank)).is_some();
        if is_enclosed { word::bare(text) } else { text.trim_start_matches(word::is_blank) }.as_bytes()
    });
    let path = Path::new(OsStr::from_bytes(bytes));
    if matches!(path.components().next(), Some(Component::RootDir | Component::CurDir | Component::ParentDir)) {
        let why = on_a_mount(Kind::Place, path).unwrap_or_else(|| {
            format!(
                "`{}` is a path of this host: write VOLUME/PATH, such as vms/web/disk.raw, or the name of a volume",
                shown(path.as_os_str())
            )
        });
        return Err(Failure::input(why));
    }
    let bytes = bytes.strip_prefix(mounts::SOURCE_PREFIX.as_bytes()).unwrap_or(bytes);
    let names: Vec<&[u8]> = bytes.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    Ok(OsString::from_vec(names.join(&b'/')))
}

fn on_a_mount(kind: Kind, path: &Path) -> Option<String> {
    let (volume, within) = mounts::in_volume(path)?;
    let meant = Path::new(if kind == Kind::PathInVolume { "/" } else { &volume }).join(within);
    let meant = shell_word(meant.components().as_path().as_os_str().as_bytes());
    Some(format!("`{}` is a path on a mount of volume {volume}: write {meant}", shown(path.as_os_str())))
}

/// The parts of VOLUME/PATH@SNAPSHOT, as ZFS and RBD write it. The path may be empty.
fn at_snapshot(text: &str) -> Option<(&str, &str, &str)> {
    let (place, snapshot) = text.rsplit_once('@')?;
    let (volume, path) = place.split_once('/').unwrap_or((place, ""));
    let is_valid = check_name("volume", volume).is_ok() && weft_backup::snapshots::check_name(snapshot).is_ok();
    is_valid.then_some((volume, path, snapshot))
}

/// What to write instead, if `refusal` shows that the command took `@SNAPSHOT` as part of a name.
pub fn instead_of_at_sign(typed: &OsStr, refusal: &str) -> Option<String> {
    let (volume, path, snapshot) = at_snapshot(typed.to_str()?)?;
    let copy = Path::new(volume).join(SNAPSHOTS_DIRECTORY).join(snapshot).join(path);
    (refusal.contains(&format!("@{snapshot}")) && !refusal.contains(SNAPSHOTS_DIRECTORY)).then(|| {
        format!(
            "`@` counts as part of the name here: the read-only copy in that snapshot is {}, and `weft snapshot` takes the \
             snapshot's name as a separate argument",
            shell_word(copy.components().as_path().as_os_str().as_bytes())
        )
    })
}

/// Why a path in a volume may not be the one that was meant.
pub fn doubt(kind: Kind, typed: &OsStr) -> Option<String> {
    // In a directory on a mount, every relative path is on that mount.
    blank_end(typed).or_else(|| on_a_mount(kind, Path::new(typed)).filter(|_| is_listed(Path::new(typed))))
}

fn blank_end(typed: &OsStr) -> Option<String> {
    let last = typed.to_string_lossy().chars().next_back().filter(|last| word::is_blank(*last))?;
    let (what, remedy) = match last {
        '\r' => ("a carriage return", "remove it, or convert the script with `dos2unix`"),
        _ => ("a blank", "remove it"),
    };
    Some(format!("`{}` ends with {what}, which counts as part of the name: {remedy}", shown(typed)))
}

/// A command would create a file or directory of such a name without a word, and on another file system than was meant.
fn check_local(path: &Path) -> Outcome {
    let (text, shown) = (path.to_string_lossy(), shown(path.as_os_str()));
    let why = if word::unquoted(text.trim_matches(word::is_blank)).is_some() {
        Some(format!("`{shown}` has quotes that the shell did not remove: write the path without the quotes"))
    } else if text.starts_with(word::is_blank) {
        Some(format!("`{shown}` begins with a blank, which counts as part of the name: remove it"))
    } else if path.starts_with("~") && !is_listed(Path::new("~")) {
        Some(format!("the shell has not expanded the `~` of `{shown}`: write $HOME{}", &shown[1..]))
    } else {
        blank_end(path.as_os_str())
    };
    why.filter(|_| !is_listed(path)).map_or(Ok(()), |why| Err(Failure::input(why)))
}

/// Asks only the directory above, because the path may be the mountpoint that this process is to serve.
fn is_listed(path: &Path) -> bool {
    let Ok(path) = std::path::absolute(path) else { return false };
    let entries = path.parent().and_then(|above| above.read_dir().ok());
    entries.into_iter().flatten().flatten().any(|entry| Some(&*entry.file_name()) == path.file_name())
}

fn shown(typed: &OsStr) -> String {
    let escaped = |c: char| {
        if c != ' ' && (c.is_control() || word::is_blank(c)) { c.escape_default().collect() } else { c.to_string() }
    };
    typed.to_string_lossy().chars().map(escaped).collect::<Vec<String>>().concat()
}
