//! Processes of the `lambda` contract: each calls a Runtime API of its own on loopback.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use contracts::InstanceExit;
use contracts::lambda::{InstanceAccess, Server};
use contracts::ready::{micros, ready_until};
use tokio::time::Instant;

use super::Process;
use super::launch::{StartingInstance, wait};
use crate::{Error, LaunchSpec, LaunchedInstance};

/// Starts an instance, and waits until it asks for an invocation.
pub(super) async fn start(process: &Process, spec: &LaunchSpec) -> Result<LaunchedInstance, Error> {
    let until = Instant::from_std(spec.deadline.instant());
    let setup = &process.shared.setup;
    let function = &spec.function;
    let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let limits = setup.answer_limits;
    let stop = &setup.stop;
    let lambda = setup.lambda.for_start(spec);
    let bound = Server::bind(local, function, &lambda, limits, stop).await;
    let mut server = bound.map_err(|error| Error::NodeFault {
        why: format!("opening the Runtime API listener: {error}"),
    })?;
    server.set_instance_address(local);
    let end = Arc::new(InstanceExit::default());
    server.serve(function, Arc::clone(&end), &setup.tasks);
    let variables = server.variables(function);
    let starting = StartingInstance::new(process, spec, &variables, until).await?;
    let began = Instant::now();
    let mut state = starting.handle.state();
    let pid = state.borrow().group;
    server.attach(InstanceAccess {
        log: starting.log.clone(),
        memory_peak_file: pid.map(|pid| format!("/proc/{pid}/status").into()),
        pidfd: None,
    });
    let ready = tokio::time::timeout_at(ready_until(until), async {
        tokio::select! {
            biased;
            ready = server.ready() => Ok(ready),
            end = wait(&mut state, |state| state.exit_code.is_some()) => Err(end),
        }
    });
    let failed = |error| server.classify_failed_start(error);
    match ready.await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(why))) => return Err(failed(starting.kill_with_error(why).await)),
        Ok(Err(end)) => return Err(failed(starting.into_start_error(&end).await)),
        Err(_) => {
            let why = server.record_init_timeout();
            return Err(failed(starting.kill_with_error(why).await));
        }
    }
    let ready_us = micros(began);
    let broken = server.broken();
    let instance = server.into_instance(function, Arc::clone(&starting.running), Arc::clone(&end));
    Ok(starting.into_running(
        process,
        spec,
        (Arc::new(instance), end, Some(broken)),
        ready_us,
    ))
}
