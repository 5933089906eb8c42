//! A user at a terminal: runs `hearth` and the tools of the languages, and edits files.

use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::{Node, Sandbox, program};
use tokio::process::Command;

/// How long a command, such as a compiler, may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(100);

/// A user at a terminal, with a directory and the environment for a node.
pub(crate) struct User {
    pub(crate) dir: PathBuf,
    env: Vec<(String, String)>,
}

impl User {
    pub(crate) fn new(sandbox: &Sandbox, node: &Node) -> Self {
        let dir = sandbox.dir().join("work");
        std::fs::create_dir_all(&dir).expect("make a directory");
        let credentials = dir.join("credentials.json");
        let env = [
            ("HEARTH_API", node.config_url("")),
            ("HEARTH_FUNCTIONS_API", node.functions_url("")),
            // The developer who runs the tests may be logged in.
            ("HEARTH_CREDENTIALS_FILE", credentials.display().to_string()),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value));
        Self {
            dir,
            env: env.into(),
        }
    }

    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs a program in a directory below the user's.
    pub(crate) async fn run(&self, dir: &str, mut command: Command) -> Output {
        command
            .current_dir(self.dir.join(dir))
            .envs(self.env.iter().map(|(name, value)| (name, value)));
        let name = format!("{command:?}");
        program::output(&name, command, WAIT_MAX).await
    }

    /// Runs `hearth`.
    pub(crate) async fn hearth(&self, dir: &str, line: &str) -> Output {
        let mut command = Command::from(hearth());
        command.args(line.split_whitespace());
        self.run(dir, command).await
    }

    /// Runs `hearth`, checks that it succeeds, and returns its standard output.
    pub(crate) async fn stdout(&self, dir: &str, line: &str) -> String {
        let output = self.hearth(dir, line).await;
        assert!(output.status.success(), "{line}: {}", printed(&output));
        String::from_utf8(output.stdout).expect("it prints UTF-8")
    }

    /// Runs `hearth`, and checks that it fails with this exit code and these messages.
    pub(crate) async fn refused(&self, dir: &str, line: &str, code: i32, expected: &[&str]) {
        let output = self.hearth(dir, line).await;
        let printed = printed(&output);
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        for expected in expected {
            assert!(printed.contains(expected), "{line}: {printed}");
        }
        assert!(output.stdout.is_empty(), "{line}: {printed}");
    }

    /// Changes a file as a user does in an editor.
    pub(crate) fn edit(&self, file: &str, from: &str, to: &str) {
        let path = self.dir.join(file);
        let text = std::fs::read_to_string(&path).expect("read a file");
        assert!(text.contains(from), "{file}: {text}");
        std::fs::write(&path, text.replace(from, to)).expect("write a file");
    }

    /// Creates a file, and the directories above it.
    pub(crate) fn create(&self, file: &str, text: &str) {
        let path = self.dir.join(file);
        let parent = path.parent().expect("a file is in a directory");
        std::fs::create_dir_all(parent).expect("make a directory");
        std::fs::write(&path, text).expect("write a file");
    }
}

/// Everything that a program printed.
pub(crate) fn printed(output: &Output) -> String {
    let both = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}

/// Splits a command line at its spaces.
pub(crate) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a line has words"));
    command.args(words);
    command
}
