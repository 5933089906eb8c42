//! Finds the program of a container, and completes its environment.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::fs::{Access, access, getxattr};
use rustix::io::Errno;
use rustix::thread::CapabilitySet;
use support::terminal::{Terminal, TerminalSize};

use super::privileges::TOLERATED;
use super::user::User;
use crate::{Error, Program};

const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How the error about a missing program ends.
const MISSING_ADVICE: &str = ": correct provider.entrypoint, provider.command or the image";

/// If the message of a failed start is about a missing program, returns it without the advice on the function's record.
pub fn missing_program(message: &str) -> Option<&str> {
    message.strip_suffix(MISSING_ADVICE)
}

pub(super) fn build(program: &Program, user: &User) -> Result<Command, Error> {
    let Some((name, arguments)) = program.args.split_first() else {
        return Err(Error::Invalid(
            "the image has no entry point and no command: set provider.command, or ENTRYPOINT or CMD in the image".into(),
        ));
    };
    let system = rustix::system::uname();
    let hostname = system.nodename().to_string_lossy();
    let mut env = BTreeMap::from([
        ("PATH", PATH_DEFAULT),
        ("HOME", &user.home),
        ("HOSTNAME", &hostname),
    ]);
    env.extend(program.env.iter().filter_map(|entry| entry.split_once('=')));
    let mut command = Command::new(find(name, env["PATH"])?);
    command.arg0(name).args(arguments).env_clear().envs(env);
    Ok(command)
}

fn find(name: &str, search_path: &str) -> Result<PathBuf, Error> {
    let missing = |place: &str| {
        Error::Invalid(format!(
            "the program {name:?} was not found in {place}{MISSING_ADVICE}"
        ))
    };
    if name.contains('/') {
        return match Path::new(name).try_exists() {
            Ok(false) => Err(missing("the image")),
            _ => Ok(name.into()),
        };
    }
    let paths = search_path
        .split(':')
        .map(|dir| Path::new(".").join(dir).join(name));
    // Prefer the first executable match. Otherwise use the first match, which then fails as it would in a shell.
    paths
        .filter(|path| path.is_file())
        .min_by_key(|path| access(path, Access::EXEC_OK).is_err())
        .ok_or_else(|| missing(&format!("the image's PATH, {search_path}")))
}

/// Explains why a program that exists cannot be run.
pub(super) fn describe_failure(command: &Command, error: &io::Error) -> String {
    let capabilities = advise_capabilities(Path::new(command.get_program()));
    let advice = match Errno::from_io_error(error) {
        Some(Errno::PERM) => capabilities.as_deref().unwrap_or_default(),
        Some(Errno::NOENT) => {
            "; the program's interpreter or dynamic loader is missing from the image, or its first line ends in CRLF"
        }
        Some(Errno::NOEXEC) => "; the program was built for another CPU architecture",
        Some(Errno::ACCESS) => "; make it executable for the user of the image",
        _ => "",
    };
    format!(
        "cannot run {}: {error}{advice}",
        command.get_program().display()
    )
}

/// Names the capabilities of a program's file that keep it from running.
fn advise_capabilities(program: &Path) -> Option<String> {
    let mut attribute = [0_u8; 24];
    getxattr(program, "security.capability", &mut attribute).ok()?;
    let needed = permitted_capabilities(&attribute).difference(TOLERATED);
    let names: Vec<_> = needed.iter_names().map(|(name, _)| name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "; the executable requires file capabilities: add {} to sandbox.capabilities",
            names.join(", ")
        )
    })
}

/// Reads `struct vfs_cap_data`: a version, then the permitted and the inheritable bits, for the low and for the high half.
fn permitted_capabilities(attribute: &[u8; 24]) -> CapabilitySet {
    let mut bits = [0; 8];
    bits[..4].copy_from_slice(&attribute[4..8]);
    bits[4..].copy_from_slice(&attribute[12..16]);
    CapabilitySet::from_bits_retain(u64::from_le_bytes(bits))
}

/// Starts the program. Like `execvp`, and so like Docker, this gives a script without a `#!` line to the shell.
pub(super) fn spawn(command: &mut Command, reads_stdin: bool) -> io::Result<Child> {
    let spawn = |command: &mut Command| command.stdin(input(reads_stdin)).process_group(0).spawn();
    match spawn(command) {
        Err(error)
            if Errno::from_io_error(&error) == Some(Errno::NOEXEC) && !is_binary(command) =>
        {
            let env = command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?)));
            let mut shell = Command::new("/bin/sh");
            shell.arg(command.get_program()).args(command.get_args());
            spawn(shell.env_clear().envs(env))
        }
        outcome => outcome,
    }
}

/// Starts the program in a new pseudo-terminal.
pub(super) fn spawn_in_terminal(
    command: &mut Command,
    size: TerminalSize,
) -> io::Result<(Child, Terminal)> {
    let terminal = Terminal::open(size)?;
    terminal.connect(command)?;
    let child = command.process_group(0).spawn()?;
    // The output ends only when this process has closed the terminal too.
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Ok((child, terminal))
}

/// Replaces this process with the program. Returns only if that fails.
pub(super) fn replace_self(command: &mut Command, reads_stdin: bool) -> io::Error {
    command.stdin(input(reads_stdin)).exec()
}

fn input(reads_stdin: bool) -> Stdio {
    if reads_stdin {
        Stdio::inherit()
    } else {
        Stdio::null()
    }
}

fn is_binary(command: &Command) -> bool {
    let mut magic = [0; 4];
    let read = File::open(command.get_program()).and_then(|mut file| file.read_exact(&mut magic));
    read.is_ok() && magic == *b"\x7fELF"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_is_told_from_one_that_is_not_executable() {
        for name in ["no-such-program", "/no-such-program"] {
            let message = find(name, "/etc").unwrap_err().to_string();
            let reason = missing_program(&message).unwrap();
            assert!(reason.contains(name), "{reason}");
        }
        assert_eq!(missing_program("the image has no such user"), None);
        assert_eq!(find("passwd", "/etc").unwrap(), Path::new("/etc/passwd"));
    }
}
