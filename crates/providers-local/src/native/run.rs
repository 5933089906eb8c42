//! The `stdio` contract: one container for one invocation.

use std::sync::Arc;

use contracts::exit::out_of_memory;
use contracts::session::alongside;
use contracts::stdio;
use protocol::{Invocation, Phases, Reply};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe::Sender;
use tokio::time::Instant;

use super::background::DropInBackground;
use super::disk::DiskUse;
use super::{Native, instance, program};
use crate::containers::micros;
use crate::output::RunningInvocations;
use crate::{Error, LaunchSpec};

pub(super) async fn run(
    native: &Native,
    spec: &LaunchSpec,
    invocation: &Invocation,
    phases: &mut Phases,
) -> Result<Reply, Error> {
    let setup = &native.0.setup;
    let limits = spec.function.limits();
    // Holds the image and the token until the run ends.
    let program = program::start(native, spec, phases).await?;
    let container = DropInBackground::new(program.started.container, &setup.tasks);
    let disk = DiskUse::track(native, &container, limits.disk_mb, program.volume_devices);
    let (stdout, stderr) = instance::open_output(program.started.output)?;
    let mut stdin =
        Sender::from_owned_fd_unchecked(program.started.stdin).map_err(Error::node_fault)?;

    let began = Instant::now();
    let until = (began + limits.timeout).min(Instant::from_std(invocation.deadline.instant()));
    let running = Arc::new(RunningInvocations::default());
    let _run = running.enter_call(&invocation.id, &invocation.trace, until);
    if let Some(token) = &program.token {
        token.set_running(&running);
    }
    let writer = instance::writer(native, &spec.function, container.id(), &running);
    let mut run = stdio::Run::new(
        &spec.function,
        invocation,
        setup.answer_limits.whole,
        writer,
    );
    let write = async move {
        // A function may exit without reading its input. Then the write fails, and the exit code decides the outcome.
        let _ = stdin.write_all(&invocation.payload).await;
        Ok(())
    };
    let exchange = async {
        tokio::try_join!(write, run.read(stdout, stderr))?;
        Ok::<_, Error>(instance::wait(&container).await)
    };
    let kill_when_exceeded = async {
        disk.exceeded.cancelled().await;
        container.kill();
    };
    let exchange = alongside(exchange, kill_when_exceeded);
    let outcome = match tokio::time::timeout_at(until, exchange).await {
        Ok(exited) => exited.and_then(|exit| {
            let note = exit
                .is_out_of_memory
                .then(|| out_of_memory(limits.memory_mb));
            let note = note.or_else(|| disk.why.get().cloned());
            run.finish(exit.code.into(), note.as_deref())
        }),
        Err(_) => run.stop(until - began),
    };
    phases.run = Some(micros(began));
    outcome
}
