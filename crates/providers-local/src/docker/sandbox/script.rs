//! Runs a fixed shell script of the node in a short-lived container, with the programs of the engine's machine mounted read-only.
//! The container has the image and the labels of a sandbox, so it needs no registry and is removed like one.

use std::collections::HashMap;
use std::path::Path;

use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, CreateContainerOptionsBuilder, StartContainerOptions,
};
use futures_util::TryStreamExt;

use super::{Sandbox, body, image};
use crate::docker::engine::CallError;
use crate::docker::{Docker, Setup, name};

const PROGRAM_DIRS: [&str; 6] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib64",
    "/etc/alternatives",
];
/// The last line that a successful script prints. The exit code is unavailable, because the engine removes the
/// container automatically.
const SUCCESS: &str = "succeeded";
const MEMORY_BYTES: i64 = 256 << 20;

/// A script, and all that it may change.
pub(in crate::docker) struct Script<'a> {
    pub(in crate::docker) text: &'static str,
    pub(in crate::docker) arguments: Vec<String>,
    /// `host` or `none`.
    pub(in crate::docker) network: &'static str,
    pub(in crate::docker) capabilities: &'static [&'static str],
    /// A file of the machine that it may write, and its path in the container.
    pub(in crate::docker) file: Option<(&'a str, &'static str)>,
}

impl Script<'_> {
    /// Runs it within `docker.call_timeout`. The error is its output, or the engine's message.
    pub(in crate::docker) async fn run(self, docker: &Docker) -> Result<(), String> {
        let engine = &docker.shared.engine;
        let setup = &docker.shared.setup;
        let describe =
            |(CallError::Answered { message, .. } | CallError::Unavailable(message))| message;
        let program = image::pause_program(std::env::consts::ARCH).unwrap_or_default();
        image::ensure(engine, image::NAME, &program)
            .await
            .map_err(describe)?;
        let name = &name::sandbox(setup);
        let _removed_on_drop = Sandbox::own(docker, name, None);
        let run = engine.call("running a script", |client| {
            Box::pin(async move {
                let options = CreateContainerOptionsBuilder::new().name(name).build();
                client
                    .create_container(Some(options), self.into_body(setup))
                    .await?;
                let options = AttachContainerOptionsBuilder::new()
                    .stream(true)
                    .stdout(true)
                    .stderr(true)
                    .build();
                let mut attached = client.attach_container(name, Some(options)).await?;
                client
                    .start_container(name, None::<StartContainerOptions>)
                    .await?;
                let mut output = String::new();
                while let Some(piece) = attached.output.try_next().await? {
                    output.push_str(&piece.to_string());
                }
                Ok(output)
            })
        });
        match run.await.map_err(describe)?.trim() {
            output if output.ends_with(SUCCESS) => Ok(()),
            output => Err(output.to_owned()),
        }
    }

    fn into_body(self, setup: &Setup) -> ContainerCreateBody {
        let mount = |source: &str, target: &str, is_read_only| Mount {
            source: Some(source.into()),
            target: Some(target.into()),
            typ: Some(MountType::BIND),
            read_only: Some(is_read_only),
            ..Mount::default()
        };
        let dirs = PROGRAM_DIRS.into_iter().filter(|dir| machine_has(dir));
        let mut mounts: Vec<_> = dirs.map(|dir| mount(dir, dir, true)).collect();
        mounts.extend(
            self.file
                .map(|(source, target)| mount(source, target, false)),
        );
        let text = format!("exec 2>&1; {}; echo {SUCCESS}", self.text);
        let mut base = body(setup, self.network);
        ContainerCreateBody {
            entrypoint: Some(["/bin/sh", "-ec", &text, "sh"].map(String::from).into()),
            cmd: Some(self.arguments),
            user: Some("0:0".into()),
            open_stdin: None,
            stdin_once: None,
            host_config: base.host_config.take().map(|base| HostConfig {
                mounts: Some(mounts),
                tmpfs: Some(HashMap::from([("/run".to_owned(), String::new())])),
                cap_add: Some(
                    self.capabilities
                        .iter()
                        .map(|argument| (*argument).to_owned())
                        .collect(),
                ),
                security_opt: Some(vec!["no-new-privileges".into(), "label=disable".into()]),
                userns_mode: Some("host".into()),
                memory: Some(MEMORY_BYTES),
                ..base
            }),
            ..base
        }
    }
}

/// A node that runs in Hearth's image, which has no shell, does not see the machine's directories, and assumes the usual ones.
fn machine_has(dir: &str) -> bool {
    if Path::new("/bin/sh").exists() {
        Path::new(dir).exists()
    } else {
        dir != "/lib64" || cfg!(target_arch = "x86_64")
    }
}
