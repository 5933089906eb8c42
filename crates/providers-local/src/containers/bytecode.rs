//! Compiles the Python files of a zip package with the interpreter of its base image.
//!
//! The compiler is a run of the `stdio` contract, without network, secrets or variables of the function. So it works in both
//! runtimes, and the node only reads its output.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blob_store::{Compiler, Tree};
use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::function::{Contract, LAMBDA_USER, LimitsSpec, Provider, SandboxSpec};
use protocol::invocation::TraceContext;
use protocol::{Deadline, Function, Hop, Invocation, InvocationId};
use serde_json::json;
use tokio::time::Instant;

use super::Setup;
use super::package::{CODE_DIR, LAYERS_DIR};
use crate::{Launch, LaunchSpec};

const SCRIPT: &str = include_str!("bytecode.py");

/// The output of a run is limited, so a large tree takes several. Files that these do not reach stay without bytecode.
const RUNS_MAX: usize = 24;
/// A run compiles no further file after this time, well within the default of `limits.timeoutMs`.
const WORK_SECONDS: u64 = 10;
/// The limit of a run with its start.
const RUN_TIMEOUT: Duration = Duration::from_mins(1);
const OUTPUT_BYTES_MAX: usize = 3 << 20;
const MEMORY_MB: u32 = 512;

struct SandboxedCompiler<L> {
    launch: L,
    function: Arc<Function>,
    output_bytes_max: usize,
}

/// Has the package of a function compiled, if it needs that. Called after a start, so that the two do not compete.
pub(crate) fn compile_in_background(
    launch: &(impl Launch + Clone),
    setup: &Setup,
    function: &Arc<Function>,
) {
    if let (Some(packages), Some(_)) = (&setup.packages, function.package()) {
        let compiler = SandboxedCompiler {
            launch: Clone::clone(launch),
            function: Arc::clone(function),
            // Leave headroom for the last file and the archive's central directory.
            output_bytes_max: OUTPUT_BYTES_MAX.min(setup.answer_limits.whole / 2),
        };
        packages.compile_in_background(function, compiler);
    }
}

#[boxed_async]
impl<L: Launch> Compiler for SandboxedCompiler<L> {
    async fn compile(&self, tree: Tree) -> Result<Vec<Bytes>, String> {
        let root = match tree {
            Tree::Code => CODE_DIR,
            Tree::Layers => LAYERS_DIR,
        };
        let function = Arc::new(compiler_of(&self.function));
        let mut archives = Vec::new();
        let mut skipped = 0_usize;
        for _ in 0..RUNS_MAX {
            let input = json!([root, skipped, self.output_bytes_max, WORK_SECONDS]);
            let output = self.run(&function, input.to_string()).await?;
            let (rest, archive) =
                parse_output(&output).ok_or("the compiler's output is malformed")?;
            if !archive.is_empty() {
                archives.push(archive);
            }
            if rest == 0 {
                break;
            }
            skipped = rest;
        }
        Ok(archives)
    }
}

impl<L: Launch> SandboxedCompiler<L> {
    async fn run(&self, function: &Arc<Function>, input: String) -> Result<Bytes, String> {
        let deadline = Deadline::at((Instant::now() + RUN_TIMEOUT).into_std());
        let spec = LaunchSpec {
            function: Arc::clone(function),
            key: function.instance_key(|_| None),
            secrets: Arc::default(),
            deadline,
            is_for_min: false,
            terminal: None,
            volumes: Vec::new(),
        };
        let invocation = Invocation {
            id: InvocationId::random(),
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            payload: input.into(),
            content_type: "application/json".into(),
            call: None,
            deadline,
            hop: Hop::Direct,
            trace: TraceContext::default(),
        };
        let (_, outcome) = self.launch.run(spec, &invocation).await;
        let reply = outcome.map_err(|error| error.without_output())?;
        Ok(reply.body.expect_whole().clone())
    }
}

/// The record of the compiler, which has the image and the package of a function.
fn compiler_of(function: &Function) -> Function {
    let mut compiler = function.clone();
    compiler.limits = Some(LimitsSpec {
        memory_mb: Some(MEMORY_MB),
        ..LimitsSpec::default()
    });
    compiler.sandbox = Some(SandboxSpec {
        network: Some(false),
        user: Some(LAMBDA_USER.to_owned()),
        user_namespace: function.user_namespace(),
        ..SandboxSpec::default()
    });
    if let Provider::Container(container) = &mut compiler.provider {
        container.contract = Some(Contract::Stdio);
        // With -I and these variables, no module, program or library is loaded from the package.
        let arguments = ["python3", "-I", "-B", "-Wignore", "-c", SCRIPT];
        container.entrypoint = arguments.map(Into::into).into();
        let env = [
            ("PATH", "/var/lang/bin:/usr/local/bin:/usr/bin:/bin"),
            ("LD_LIBRARY_PATH", "/var/lang/lib"),
        ];
        container.env = BTreeMap::from(env.map(|(name, value)| (name.to_owned(), value.into())));
        container.working_directory = Some("/".to_owned());
        container.command.clear();
        container.secrets.clear();
    }
    compiler
}

/// Splits the output into the number of files to skip in the next run, and the archive.
fn parse_output(output: &Bytes) -> Option<(usize, Bytes)> {
    let end = output.iter().position(|byte| *byte == b'\n')?;
    let rest = std::str::from_utf8(&output[..end]).ok()?.parse().ok()?;
    Some((rest, output.slice(end + 1..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compiler_has_no_secret_variable_or_privilege_of_its_function() {
        let function = json!({
            "space": "default", "functionId": "f", "type": "container",
            "sandbox": {"capabilities": ["ALL"], "user": "0"},
            "provider": {
                "image": "i", "contract": "lambda", "command": ["app.handler"],
                "env": {"LD_PRELOAD": "/var/task/a.so"}, "secrets": [{"name": "db", "env": "DB"}],
            },
        });
        let function: Function = serde_json::from_value(function).unwrap();
        let compiler = compiler_of(&function);
        let sandbox = compiler.sandbox();
        assert!(!sandbox.network && sandbox.capabilities.is_empty());
        assert!(compiler.secrets().is_empty());
        assert_eq!(compiler.user(), Some(LAMBDA_USER));
        assert!(!json!(compiler).to_string().contains("LD_PRELOAD"));
    }
}
