//! `hearth completions` and `hearth man`: generates the shell completions and man pages that the packages install.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::command_groups::groups;
use crate::console::shown;
use crate::failure::{Exit, Failure};

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  # bash, for the current shell and for later ones
  source <(hearth completions bash)
  hearth completions bash > ~/.local/share/bash-completion/completions/hearth
  # zsh, in a directory of $fpath
  hearth completions zsh > ~/.zfunc/_hearth
  hearth completions fish > ~/.config/fish/completions/hearth.fish";

#[derive(Debug, Clone, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

#[derive(Debug, Clone, Args)]
pub struct ManArgs {
    /// Output directory, created if missing; view the main page with `man -l DIR/hearth.1`
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

impl CompletionsArgs {
    /// Returns the completion script for the whole command line of the binary.
    pub fn script(&self, mut command: Command) -> String {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "hearth", &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}

impl ManArgs {
    /// Writes one man page per command, and prints a failure to standard error.
    pub fn write(&self, command: Command) -> ExitCode {
        let written = std::fs::create_dir_all(&self.dir)
            .and_then(|()| clap_mangen::generate_to(command.clone(), &self.dir))
            .and_then(|()| write_main_page(&command, &self.dir));
        match written {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                let message = format!("cannot write man pages to {}: {error}", shown(&self.dir));
                eprint_failure(&Failure::new(Exit::Usage, message))
            }
        }
    }
}

/// Writes `hearth.1` with one section per command group, instead of `clap_mangen`'s single section.
fn write_main_page(command: &Command, dir: &Path) -> io::Result<()> {
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    for (heading, commands) in groups(command) {
        let commands = commands.into_iter();
        let group = Command::new("hearth")
            .subcommand_help_heading(heading)
            .disable_help_subcommand(true)
            .subcommands(commands.map(|(name, about)| Command::new(name).about(about)));
        Man::new(group).render_subcommands_section(&mut page)?;
    }
    man.render_options_section(&mut page)?;
    man.render_extra_section(&mut page)?;
    if command.get_version().is_some() {
        man.render_version_section(&mut page)?;
    }
    std::fs::write(dir.join(man.get_filename()), page)
}

fn eprint_failure(failure: &Failure) -> ExitCode {
    use std::io::Write;
    // If the stream is closed, only the exit code can report the failure.
    let _ = writeln!(io::stderr(), "{failure}");
    ExitCode::from(failure.exit.code())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::testing::Hearth;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CompletionsArgs,
    }

    #[test]
    fn completion_scripts_name_the_subcommands() {
        for shell in ["bash", "zsh", "fish"] {
            let line = Line::try_parse_from(["hearth", shell]).unwrap();
            let script = line.args.script(Hearth::command());
            assert!(script.contains("dead-letter"), "{shell}");
        }
        assert!(Line::try_parse_from(["hearth", "cmd.exe"]).is_err());
    }

    #[test]
    fn each_command_gets_a_man_page() {
        let dir = tempfile::tempdir().unwrap();
        let args = ManArgs {
            dir: dir.path().join("man"),
        };
        assert_eq!(args.write(Hearth::command()), ExitCode::SUCCESS);
        for page in ["hearth.1", "hearth-function-register.1"] {
            let text = std::fs::read_to_string(args.dir.join(page)).unwrap();
            assert!(text.contains(".SH SYNOPSIS"), "{page}");
        }
        let main = std::fs::read_to_string(args.dir.join("hearth.1")).unwrap();
        assert!(main.contains(".SH Events\n.TP\nhearth\\-emit(1)"), "{main}");
        let below_a_file = ManArgs {
            dir: args.dir.join("hearth.1/below"),
        };
        assert_eq!(below_a_file.write(Hearth::command()), ExitCode::from(64));
    }
}
