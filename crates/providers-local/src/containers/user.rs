//! The entry of Lambda's user in `/etc/passwd`. Base images lack it, and `getpass.getuser()` or `os.userInfo()` fail without it.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use protocol::Function;
use protocol::function::LAMBDA_USER;
use support::files::NewFile;

use super::Setup;

/// The name is AWS's.
const ENTRY: &str = "sbx_user1051:x:993:990::/home/sbx_user1051:/sbin/nologin";

/// The line that the user of a function needs.
pub(crate) fn passwd_entry(function: &Function) -> Option<&'static str> {
    (function.user() == Some(LAMBDA_USER)).then_some(ENTRY)
}

/// Returns a passwd file with the entry, which an engine can mount over the base image's file. It is written only once.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) async fn passwd_file(setup: &Setup) -> io::Result<PathBuf> {
    let path = std::path::absolute(setup.data_dir.join("packages/passwd"))?;
    if path.exists() {
        return Ok(path);
    }
    let write = move || -> io::Result<PathBuf> {
        let new = NewFile::begin(&path)?;
        let mut file = new.file();
        writeln!(file, "root:x:0:0:root:/root:/bin/sh\n{ENTRY}")?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        new.replace()?;
        Ok(path)
    };
    let written = setup.tasks.spawn_blocking(write).await;
    written.map_err(io::Error::other)?
}
