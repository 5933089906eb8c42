//! `hearth admin recover`: restores admin access by writing a one-time token into a running node's data directory.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use protocol::api::RECOVERY_TOKEN_FILE;
use reqwest::StatusCode;
use serde_json::json;
use support::files::NewFile;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::local::SERVICE_DATA_DIR;
use crate::options::Options;
use crate::password::PasswordArgs;
use crate::user::print_message;

pub(super) const AFTER_HELP: &str = "Run this command on the machine of a running node, as root or as the node's user. It finds the node through \
 its settings file. If you pass an address or a context, it must point to that node, not to a load \
 balancer.\n\nThe account is created if necessary, and becomes an admin without limits. Its sessions and \
 API keys are revoked.";

/// A file that every node has in its data directory.
const NODE_ID_FILE: &str = "node-id";

#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Email address of the admin
    #[arg(value_name = "EMAIL")]
    email: String,

    /// The node's data directory [default: from the node's settings file, otherwise /var/lib/hearth]
    #[arg(
        long,
        value_name = "DIR",
        env = "HEARTH_NODE__DATA_DIR",
        hide_env_values = true
    )]
    data_dir: Option<PathBuf>,

    /// Keep the API keys of an account that already is an admin; use this only if nobody else knew the old password
    #[arg(long)]
    keep_keys: bool,

    #[command(flatten)]
    password: PasswordArgs,
}

/// Sets the password of an account and makes it an admin.
///
/// # Errors
/// When the directory cannot be written, or the node rejects the request.
pub(super) async fn run(
    options: &Options,
    args: &RecoverArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::functions(options)?;
    let of_settings = options.local.node().map(|node| node.data_dir.as_path());
    let dir = args.data_dir.as_deref().or(of_settings);
    let dir = dir.unwrap_or_else(|| Path::new(SERVICE_DATA_DIR));
    let node = fs::metadata(dir.join(NODE_ID_FILE)).map_err(|error| unusable(dir, &error))?;
    let password = args.password.read_new(console)?;
    let token = format!(
        "{:032x}{:032x}",
        rand::random::<u128>(),
        rand::random::<u128>()
    );
    let file = dir.join(RECOVERY_TOKEN_FILE);
    write_token(&file, &token, &node).map_err(|error| unusable(dir, &error))?;
    let mut body = json!({ "token": token, "email": args.email, "password": password });
    if args.keep_keys {
        body["keepKeys"] = json!(true);
    }
    let call = paths::recover_admin().post().json(&body);
    let response = api.call(call).await;
    // The node deletes the file if it accepts the token. A leftover token expires.
    let _ = fs::remove_file(file);
    let response = response?;
    if response.status == StatusCode::FORBIDDEN {
        let url = api.base();
        let dir = dir.display();
        let message = format!("the node at {url} did not find the token in {dir}");
        let hint = "point --functions-api URL and --data-dir DIR at the same node";
        return Err(Failure::new(Exit::Unauthorised, message).hint(hint));
    }
    print_message(options, &response.accept()?, console)
}

/// Writes the token file with the node's user as its owner, because the node cannot read root's private files.
fn write_token(file: &Path, token: &str, node: &fs::Metadata) -> io::Result<()> {
    let new = NewFile::begin(file)?;
    new.file().write_all(token.as_bytes())?;
    fchown(new.file(), Some(node.uid()), None)?;
    new.replace()
}

fn unusable(dir: &Path, error: &io::Error) -> Failure {
    let dir = dir.display();
    if error.kind() == ErrorKind::NotFound {
        return Failure::usage(format!("{dir} is not the data directory of a node"))
            .hint("select it with --data-dir DIR; the node logs it as data_dir when it starts");
    }
    Failure::new(Exit::Failed, format!("cannot write to {dir}: {error}"))
        .hint("run the command as root, or as the user of the node")
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, run_against};

    #[test]
    fn wrong_directory_or_node_is_named_and_no_token_stays() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::new(&[("403 Forbidden", &[], "{}")]);
        let line = format!(
            "admin recover ada@example.com --password-file - --data-dir {}",
            dir.path().display()
        );
        let outcome = run_against(&server.url, &line, "password", false);
        assert!(
            outcome.err.contains("not the data directory"),
            "{outcome:?}"
        );
        assert_eq!((outcome.code, server.requests().len()), (64, 0));

        std::fs::write(dir.path().join("node-id"), "").unwrap();
        let outcome = run_against(&server.url, &line, "password", false);
        assert!(
            outcome.err.contains("did not find the token"),
            "{outcome:?}"
        );
        assert_eq!(server.request().line, "POST /api/v1/admin/recover");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
