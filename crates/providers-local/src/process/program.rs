//! Looks for the program of a process without running it.

use std::path::Path;

use protocol::function::{IN_DIRECTORY, Provider};

use crate::{Error, LaunchSpec};

pub(super) async fn find(spec: &LaunchSpec) -> Result<(), Error> {
    let Provider::Process(provider) = &spec.function.provider else {
        return Ok(());
    };
    let command = spec.secrets.fill_all(&provider.command);
    let (directory, name) = match command.split_at_checked(IN_DIRECTORY.len()) {
        Some((prefix, [directory, name, ..])) if prefix == IN_DIRECTORY => {
            (directory.as_str(), name.as_str())
        }
        _ => (".", command.first().map_or("", String::as_str)),
    };
    let own_path = provider.env.get("PATH").map(|path| spec.secrets.fill(path));
    let search_path = own_path
        .or_else(|| std::env::var("PATH").ok())
        .unwrap_or_default();
    let search_path = if name.contains('/') { "" } else { &search_path };
    for entry in search_path.split(':') {
        let path = Path::new(directory).join(entry).join(name);
        if tokio::fs::metadata(path)
            .await
            .is_ok_and(|found| found.is_file())
        {
            return Ok(());
        }
    }
    let why = format!("the program {name:?} was not found on the node");
    Err(Error::StartFailed {
        why: spec.secrets.redact(&why),
    })
}
