//! Opens `/tmp` of a container to all users. On AWS Lambda it is writable, whatever the image has there.

use std::io;

use bollard::query_parameters::UploadToContainerOptionsBuilder;
use protocol::InstanceId;

use super::Docker;
use super::engine::CallError;

/// Creates `/tmp` in a container that has not started, or changes its mode. Its files stay.
pub(super) async fn open_to_all(docker: &Docker, id: &InstanceId) -> Result<(), CallError> {
    let options = UploadToContainerOptionsBuilder::new()
        .path("/")
        .no_overwrite_dir_non_dir("true")
        .build();
    let body = bollard::body_full(archive().expect("a vector takes all bytes").into());
    let call = docker.shared.engine.call("creating /tmp", |client| {
        client.upload_to_container(id.as_str(), Some(options), body)
    });
    match call.await {
        // The image has a file or a link there. Its program can still run.
        Err(CallError::Answered { .. }) => Ok(()),
        outcome => outcome,
    }
}

fn archive() -> io::Result<Vec<u8>> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o1777);
    header.set_size(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, "tmp/", io::empty())?;
    archive.into_inner()
}
