//! Reads passwords from a hidden prompt on the terminal, from a file or from standard input, but never from the command line.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::console::{Console, shown};
use crate::failure::Failure;

/// The source of a password.
#[derive(Debug, Clone, Args)]
pub(crate) struct PasswordArgs {
    /// Read the password from the first line of a file, or `-` for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl PasswordArgs {
    /// Reads the current password from the file or the terminal.
    ///
    /// # Errors
    /// When there is no password, or nothing to read it from.
    pub(crate) fn read(&self, console: &mut Console<'_>) -> Result<String, Failure> {
        read_secret(self.password_file.as_deref(), "password", console)
    }

    /// Reads a new password from the file or the terminal.
    ///
    /// # Errors
    /// Like [`read_new_password`].
    pub(crate) fn read_new(&self, console: &mut Console<'_>) -> Result<String, Failure> {
        read_new_password(self.password_file.as_deref(), "password", console)
    }
}

/// Reads a new password from the first line of a file, or from the terminal, where the user enters it twice.
///
/// # Errors
/// Like [`read_secret`], and when the user enters two different passwords.
pub(crate) fn read_new_password(
    file: Option<&Path>,
    what: &str,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    match file {
        Some(_) => read_secret(file, what, console),
        None => prompt_twice(what, |text| prompt(text, &file_hint(what), console)),
    }
}

fn prompt_twice(
    what: &str,
    mut prompt: impl FnMut(&str) -> Result<String, Failure>,
) -> Result<String, Failure> {
    let password = prompt(what)?;
    if prompt(&format!("{what} again"))? != password {
        let message = format!("the {what} and its confirmation do not match");
        return Err(Failure::usage(message));
    }
    Ok(password)
}

/// Reads a secret from the first line of a file, or from the terminal.
///
/// # Errors
/// When there is no password, or nothing to read it from.
pub(crate) fn read_secret(
    file: Option<&Path>,
    what: &str,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    let Some(path) = file else {
        return prompt(what, &file_hint(what), console);
    };
    let text = console.read_text(path)?;
    match text.lines().next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => {
            let shown = shown(path);
            Err(Failure::usage(format!("the {what} in {shown} is empty")))
        }
    }
}

fn file_hint(what: &str) -> String {
    let option = what.replace(' ', "-");
    format!("read it from a file with --{option}-file FILE")
}

/// Prompts for a secret on the terminal, without echo. `hint` names an alternative.
///
/// # Errors
/// When there is no terminal.
pub(crate) fn prompt(what: &str, hint: &str, console: &mut Console<'_>) -> Result<String, Failure> {
    let terminal = ::console::Term::stderr();
    if !console.is_watched || !terminal.is_term() {
        let message = format!("cannot prompt for the {what}: no terminal");
        return Err(Failure::usage(message).hint(hint));
    }
    write!(console.err, "{what}: ")?;
    console.err.flush()?;
    Ok(terminal.read_secure_line()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_password_is_entered_twice() {
        let check = |second: &str, expected: Result<&str, &str>| {
            let mut prompts = Vec::new();
            let mut answers = vec![second, "hunter22"];
            let entered = prompt_twice("new password", |text| {
                prompts.push(text.to_owned());
                Ok(answers.pop().expect("two prompts").to_owned())
            });
            let entered = entered.map_err(|failure| failure.message);
            let entered = entered.as_deref().map_err(String::as_str);
            assert_eq!(entered, expected);
            assert_eq!(prompts, ["new password", "new password again"]);
        };
        check("hunter22", Ok("hunter22"));
        let different = "the new password and its confirmation do not match";
        check("hunter2", Err(different));
        check("", Err(different));
    }
}
