//! The commands of a project, and their conversion to arrays whose program receives SIGTERM itself.

use manifest::name_of;

use super::{GUESS, list};
use crate::failure::Failure;

/// Words that cannot follow `exec`.
const SHELL_WORDS: [&str; 5] = ["exec", "fi", "done", "esac", "}"];

#[derive(Default)]
pub(super) struct Procfile {
    /// The processes that keep running, with `web` first.
    pub(super) programs: Vec<Program>,
    pub(super) release: Option<String>,
}

pub(super) struct Program {
    pub(super) name: String,
    /// The shell line for a container.
    pub(super) line: String,
    /// The shell line for the user's machine, if it is another one.
    pub(super) local: Option<String>,
    /// The lines of the manifest above the command.
    pub(super) comments: String,
}

impl Procfile {
    /// If a name occurs twice, its last line counts.
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let mut procfile = Self::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            match line.split_once(':') {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some(("release", line)) => procfile.release = Some(line.trim().to_owned()),
                Some((name, line)) if !name.contains(' ') && !line.is_empty() => {
                    procfile.add(&name_of(name), line.trim(), String::new());
                }
                _ => {
                    let message =
                        format!("line {number} of Procfile is {line:?}, expected NAME: COMMAND");
                    return Err(Failure::usage(message));
                }
            }
        }
        procfile
            .programs
            .sort_by_key(|program| program.name != "web");
        Ok(procfile)
    }

    pub(super) fn guess_web(&mut self, line: &str) {
        self.add("web", line, format!("{GUESS}`{line}` starts the server\n"));
    }

    fn add(&mut self, name: &str, line: &str, comments: String) {
        self.programs.retain(|program| program.name != name);
        self.programs.push(Program {
            name: name.to_owned(),
            line: line.to_owned(),
            local: None,
            comments,
        });
    }
}

impl Program {
    /// Other machines must not reach a development server.
    pub(super) fn local_line(&self) -> String {
        let line = self.local.as_ref().unwrap_or(&self.line);
        line.replace("0.0.0.0", "127.0.0.1")
    }
}

/// Converts a shell line to a TOML array: the line's words if it needs no shell, or else a call of the shell.
pub(super) fn command(line: &str) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    let is_plain = |c: char| c.is_alphanumeric() || " -_./:,=@+%".contains(c);
    let is_program = |word: &&str| !word.contains('=') && !SHELL_WORDS.contains(word);
    if line.chars().all(is_plain) && words.first().is_some_and(is_program) {
        list(&words)
    } else {
        list(&[
            "sh",
            "-c",
            &with_exec(line).unwrap_or_else(|| line.to_owned()),
        ])
    }
}

/// Makes the last command replace the shell, which would not forward signals. Returns `None` if that could change the meaning.
fn with_exec(line: &str) -> Option<String> {
    let ends =
        ["&&", ";"].map(|separator| line.rfind(separator).map_or(0, |at| at + separator.len()));
    let (head, last) = line.split_at(ends[0].max(ends[1]));
    let first_word = last.split_whitespace().next()?;
    let is_simple = shlex::split(last).is_some()
        && !last.replace(">&", "").contains(['|', '&', '`', '\n'])
        && last.matches('(').count() == last.matches(')').count()
        && !first_word.starts_with('(')
        && !SHELL_WORDS.contains(&first_word);
    let exec = if first_word.contains('=') {
        "exec env"
    } else {
        "exec"
    };
    is_simple.then(|| {
        format!("{head} {exec} {}", last.trim_start())
            .trim_start()
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_command_replaces_the_shell_where_that_is_safe() {
        for (line, expected) in [
            ("a --port $PORT 2>&1", Some("exec a --port $PORT 2>&1")),
            ("a; b && c -w $(nproc)", Some("a; b && exec c -w $(nproc)")),
            ("A=1 a", Some("exec env A=1 a")),
            ("a & b", None),
            ("a | b", None),
            ("a || b", None),
            ("a 'b; c'", None),
            ("(cd a && b)", None),
            ("while true; do a; done", None),
            ("a && exec b", None),
            ("a;", None),
        ] {
            assert_eq!(with_exec(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn plain_words_need_no_shell() {
        assert_eq!(command("a  --b=c d:e"), r#"["a", "--b=c", "d:e"]"#);
        assert_eq!(command("A=1 a"), r#"["sh", "-c", "exec env A=1 a"]"#);
    }
}
