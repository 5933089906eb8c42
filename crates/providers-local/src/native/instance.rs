//! A container that serves several invocations, and the task that owns it: it reads the output, reports the exit and removes it.

use std::mem::ManuallyDrop;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blob_store::UnpackedPackage;
use container::{Cgroup, Container, ExecTarget, Exit, Output, Program};
use contracts::exit::out_of_memory;
use contracts::{HttpInstance, InstanceExit};
use images::Image;
use parking_lot::Mutex;
use protocol::function::Contract;
use protocol::{Function, InstanceId};
use providers::ExecSpec;
use tokio::net::TcpStream;
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::adopt::Labels;
use super::background::blocking;
use super::disk::DiskUse;
use super::networks::Network;
use super::program::{command_template, issue_token};
use super::{Native, start_error};
use crate::callers::InstanceToken;
use crate::containers::diagnosis::thread_limit_note;
use crate::containers::{environment, port};
use crate::output::{InstanceLog, Pipes, RunningInvocations, Writer, now_us};
use crate::{Error, Invoke, ProviderEvent};

#[derive(Debug)]
pub(super) struct Instance {
    pub(super) id: InstanceId,
    pub(super) labels: Labels,
    pub(super) cgroup: Cgroup,
    pub(super) exec_target: ExecTarget,
    /// Empty if an earlier run of the node started the container, because variables are never written to disk.
    pub(super) command_template: OnceLock<Program>,
    pub(super) running: Arc<RunningInvocations>,
    pub(super) end: Arc<InstanceExit>,
    /// Kills the container. The node's end does so too, unless it has volumes.
    pub(super) kill: CancellationToken,
    terminate: CancellationToken,
    removed: CancellationToken,
    /// Cancelled once the output may be read. Until a recovered container is adopted, its output stays in the pipes.
    reads_output: CancellationToken,
    address: Option<Ipv4Addr>,
    disk: Arc<DiskUse>,
    /// The function's `limits.stopTimeoutSeconds`.
    stop_timeout: OnceLock<Duration>,
    /// A lease that protects the image's layers from garbage collection.
    image: Arc<Image>,
    /// A lease on the unpacked zip package.
    _package: Option<UnpackedPackage>,
    /// `writer` and `token` are `None` while a recovered container awaits adoption.
    writer: Mutex<Option<Writer>>,
    token: Mutex<Option<InstanceToken>>,
}

/// How long a killed container may take to be gone.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);

impl Instance {
    pub(super) fn new(
        native: &Native,
        container: &Container,
        labels: Labels,
        image: Arc<Image>,
        package: Option<UnpackedPackage>,
    ) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self {
            id: container.id().parse().map_err(start_error)?,
            cgroup: container.cgroup().clone(),
            exec_target: container.exec_target(),
            command_template: OnceLock::new(),
            running: Arc::default(),
            end: Arc::default(),
            kill: CancellationToken::new(),
            terminate: CancellationToken::new(),
            removed: CancellationToken::new(),
            reads_output: CancellationToken::new(),
            address: container.address(),
            disk: DiskUse::track(native, container, None, labels.volume_devices.clone()),
            stop_timeout: labels.stop_timeout.map(OnceLock::from).unwrap_or_default(),
            labels,
            image,
            _package: package,
            writer: Mutex::default(),
            token: Mutex::default(),
        }))
    }

    /// Sends its output to the logs of its function, applies its limit on files, and keeps its token valid until it exits.
    pub(super) fn attach(
        &self,
        native: &Native,
        function: &Function,
        token: Option<InstanceToken>,
    ) {
        *self.writer.lock() = Some(writer(native, function, self.id.as_str(), &self.running));
        self.reads_output.cancel();
        if let Some(token) = &token {
            token.set_running(&self.running);
        }
        *self.token.lock() = token;
        if let Some(limit_mb) = function.limits().disk_mb {
            self.disk.limit_mb.get_or_init(|| limit_mb);
        }
        if let Some(timeout) = function.stop_timeout() {
            self.stop_timeout.get_or_init(|| timeout);
        }
    }

    /// The user, variables and capabilities of a command that enters the container. Only the digest of an adopted
    /// container's token is known, so its commands get a token of their own, which is returned too.
    pub(super) async fn command(
        &self,
        native: &Native,
        spec: &ExecSpec,
    ) -> Result<(Program, Option<InstanceToken>), Error> {
        if let Some(template) = self.command_template.get() {
            return Ok((template.clone(), None));
        }
        let function = &spec.function;
        let bridge = native.0.networks.bridge(Network::of(function)).await?;
        let token = issue_token(native, function, bridge.as_deref(), self.address);
        if let Some(token) = &token {
            token.set_running(&self.running);
        }
        // Only containers with the `http` contract are adopted.
        let env = environment(function, &spec.secrets, Contract::Http, token.as_ref(), &[])?;
        let template = command_template(function, &self.image.config, env)?;
        Ok((template, token))
    }

    /// Lists it from now on, and reports its exit as a loss.
    pub(super) fn register(self: &Arc<Self>, native: &Native) -> Result<(), Error> {
        // An exit is recorded under this lock, so either this check or the report sees it.
        let mut instances = native.0.instances.lock();
        if let Some(why) = self.end.why() {
            return Err(start_error(why));
        }
        instances.insert(self.id.clone(), Arc::clone(self));
        Ok(())
    }

    pub(super) fn socket_address(&self, function: &Function) -> Result<SocketAddr, String> {
        let address = self.address.ok_or("the container has no address")?;
        Ok((address, port(function)).into())
    }

    pub(super) fn http(
        &self,
        native: &Native,
        function: &Function,
        address: SocketAddr,
        first: Option<TcpStream>,
    ) -> Arc<dyn Invoke> {
        let running = Arc::clone(&self.running);
        let end = Arc::clone(&self.end);
        let limits = native.0.setup.answer_limits;
        Arc::new(HttpInstance::new(
            address, first, function, limits, running, end,
        ))
    }

    /// Waits until it has exited and its output was read, and describes the exit.
    pub(super) async fn wait_for_exit(&self) -> String {
        self.end.wait().await;
        self.end.why().unwrap_or_default().to_owned()
    }

    pub(super) fn log(&self) -> Option<InstanceLog> {
        self.writer.lock().as_ref().map(Writer::log).cloned()
    }

    pub(super) fn output_tail(&self) -> String {
        self.writer
            .lock()
            .as_ref()
            .map(Writer::tail)
            .unwrap_or_default()
    }

    fn has_volumes(&self) -> bool {
        !self.labels.volume_devices.is_empty()
    }

    fn stop_timeout(&self, native: &Native) -> Duration {
        *self
            .stop_timeout
            .get()
            .unwrap_or(&native.0.setup.stop_grace)
    }

    pub(super) async fn stop(&self, native: &Native) -> Result<(), Error> {
        if self.end.stop_notice.is_required() && self.cgroup.thaw().is_ok() {
            self.end.stop_notice.give().await;
        }
        // A full pipe must not keep the program from exiting.
        self.reads_output.cancel();
        self.terminate.cancel();
        self.end.record_loss("the instance was stopped");
        let removed = timeout(
            self.stop_timeout(native) + REMOVE_TIMEOUT,
            self.removed.cancelled(),
        )
        .await;
        removed.map_err(|_| Error::unreachable("the container was killed and has not exited"))
    }

    /// Starts the task that owns the container.
    pub(super) fn supervise(
        self: &Arc<Self>,
        native: &Native,
        container: Container,
        output: Output,
    ) -> Result<(), Error> {
        let (stdout, stderr) = open_output(output)?;
        let instance = Arc::clone(self);
        let tasks = &native.0.setup.tasks;
        let native = native.clone();
        let container = Arc::new(container);
        // Dropping a container kills it. One with volumes is left to the node's next run, however this task ends.
        let keep_alive = ManuallyDrop::new(self.has_volumes().then(|| Arc::clone(&container)));
        tasks.spawn(async move {
            let read = instance.read_output(Pipes::new(stdout, stderr));
            let run = async {
                let exit = instance.run_to_exit(&native, &container).await;
                // Revoke the token now: the address is already free, while reading the output may take longer.
                *instance.token.lock() = None;
                instance.reads_output.cancel();
                exit
            };
            let ended = async { tokio::join!(read, run).1 };
            let exit = tokio::select! {
                biased;
                exit = ended => exit,
                () = native.0.setup.stop.cancelled(), if instance.has_volumes() => {
                    // The next run reads only the rest of an incomplete line.
                    if let Some(writer) = instance.writer.lock().as_mut() {
                        writer.flush();
                    }
                    return;
                }
            };
            drop(ManuallyDrop::into_inner(keep_alive));
            instance.report(&native, exit);
            blocking(&native.0.setup.tasks, move || drop(container)).await;
            instance.removed.cancel();
        });
        Ok(())
    }

    async fn read_output(&self, mut pipes: Pipes<Receiver, Receiver>) {
        self.reads_output.cancelled().await;
        while let Some((stream, piece)) = pipes.next().await {
            let at_us = Some(now_us());
            for slice in piece.chunks(Writer::SLICE_BYTES) {
                let pause =
                    (self.writer.lock().as_mut()).map(|writer| writer.write(stream, slice, at_us));
                pause.unwrap_or_default().wait().await;
            }
        }
    }

    async fn run_to_exit(&self, native: &Native, container: &Container) -> Exit {
        let grace_is_over = async {
            self.terminate.cancelled().await;
            container.terminate(
                self.image
                    .config
                    .stop_signal()
                    .as_deref()
                    .unwrap_or_default(),
            );
            tokio::time::sleep(self.stop_timeout(native)).await;
        };
        tokio::select! {
            exit = wait(container) => return exit,
            () = grace_is_over => {}
            () = self.kill.cancelled() => {}
            () = self.disk.exceeded.cancelled() => {}
            () = native.0.setup.stop.cancelled(), if !self.has_volumes() => {}
        }
        container.kill();
        wait(container).await
    }

    fn report(&self, native: &Native, exit: Exit) {
        *self.token.lock() = None;
        let log = self.writer.lock().as_mut().map(|writer| {
            writer.flush();
            writer.log().clone()
        });
        let is_requested = self.terminate.is_cancelled();
        let was_idle = self.running.is_idle();
        let threads = thread_limit_note(&self.cgroup);
        let mut instances = native.0.instances.lock();
        match (&log, self.disk.why.get()) {
            (_, Some(why)) => self.end.record_out_of_disk(why),
            (Some(log), None) if exit.is_out_of_memory => {
                let why = format!(
                    "the instance was killed, {}",
                    out_of_memory(log.memory_mb())
                );
                self.end.record_out_of_memory(&why);
            }
            _ => {
                let why = format!("the instance ended with exit code {}{threads}", exit.code);
                self.end.record_exit(exit.code.into(), &why);
            }
        }
        if instances.remove(&self.id).is_none() || is_requested {
            return;
        }
        drop(instances);
        metrics::counter!("hearth_instances_lost_total").increment(1);
        native
            .0
            .watchers
            .notify(ProviderEvent::Gone(self.id.clone()));
        let is_regular = exit.code == 0 && was_idle;
        if let (false, Some(log), Some((why, at_us))) = (is_regular, &log, self.end.why_and_when())
        {
            log.report_crash(at_us, why);
        } else if let (true, Some(log)) = (is_regular, &log) {
            log.report_clean_exit();
        }
    }
}

/// Waits until a container has exited. One that cannot be watched is killed.
pub(super) async fn wait(container: &Container) -> Exit {
    let exited = async {
        // Only its readiness is used, for which any descriptor will do.
        let pidfd = Receiver::from_owned_fd_unchecked(container.as_fd().try_clone_to_owned()?)?;
        pidfd.readable().await
    };
    if exited.await.is_err() {
        container.kill();
    }
    container.exit()
}

/// Standard output and standard error.
pub(super) fn open_output(output: Output) -> Result<(Receiver, Receiver), Error> {
    let open = |pipe| Receiver::from_owned_fd_unchecked(pipe).map_err(Error::node_fault);
    Ok((open(output.stdout)?, open(output.stderr)?))
}

/// Logs name a container by its host name.
pub(super) fn writer(
    native: &Native,
    function: &Function,
    id: &str,
    running: &Arc<RunningInvocations>,
) -> Writer {
    let short = id.get(..12).unwrap_or(id);
    Writer::new(
        &native.0.setup.outputs,
        function,
        short,
        Arc::clone(running),
    )
}
