//! Starts an instance outside a function's pool, here or on a peer: for a user's command, or to check new secrets. See docs/adr/0075.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use catalog::Versioned;
use catalog::registry::RegisteredFunction;
use protocol::function::Contract;
use protocol::invocation::Body;
use protocol::one_off::{CommandExit, OneOff};
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, Function, InstanceKey, Invocation, NodeId,
    Reply, SecretRecord, Workload,
};
use providers::{Launch, LaunchSpec, Session};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::choose::{Detail, shed};
use super::exec::with_instance;
use super::{Attempt, AttemptOutcome, Invoker, Mode, Request, refusal, session};
use crate::health::{HealthProbe, start_healthy};
use crate::instances::Kind;
use crate::instances::budget::one_off::{
    OneOffKind, OneOffRefusal, OneOffRequest, OneOffReservation, PER_SPACE_MAX,
};
use crate::router::pick::ShedReason;
use crate::volumes::VolumeHold;

/// Added to the start timeout when waiting for a peer.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

const NO_VOLUMES: &str = "note: the function's volumes are not mounted; `hearth exec` runs a command in the instance that has them";
const STOPS_INSTANCE: &str = "note: the function's instance is stopped until this command exits; `hearth exec` leaves it running";

/// Everything needed to start a one-off instance.
struct OneOffLaunch {
    launch: Arc<dyn Launch>,
    spec: LaunchSpec,
    reservation: OneOffReservation,
    /// Keeps the function's instance stopped while the command uses its volumes.
    hold: Option<VolumeHold>,
}

impl OneOffLaunch {
    async fn attach(
        self,
        invocation: Invocation,
        session: Session,
    ) -> Result<CommandExit, providers::Error> {
        let _held = (self.reservation, self.hold);
        self.launch.attach(self.spec, &invocation, session).await
    }
}

impl Invoker {
    /// Runs the command or check in [`protocol::invocation::Call::one_off`]. Another node is tried only if nothing has
    /// started.
    ///
    /// # Errors
    /// Fails if no node has capacity, or the instance fails its check. A command's own failure is reported in the
    /// reply.
    ///
    /// # Cancel safety
    /// Dropping the future or the reply's body removes the instance.
    pub async fn run_one_off(&self, request: Request) -> Result<Reply, Failure> {
        let registered = self.registered(&request.space, &request.function_id, request.version)?;
        let mut attempt = Attempt::new(Mode::Call);
        let mut invocation = request.into_invocation(attempt.begun);
        let mut limit = registered.function.start_timeout(self.parts.start_timeout) + REPLY_MARGIN;
        let mut last = shed(ShedReason::NoSite, &registered);
        let call = invocation.call.clone();
        let one_off = call.as_ref().and_then(|call| call.one_off.as_deref());
        let nodes = if let Some(OneOff::Exec(command)) = one_off {
            let (node, instance) = self.find_instance(&registered, command).await?;
            invocation.call = call
                .as_deref()
                .map(|call| with_instance(call, command, instance));
            vec![node]
        } else if matches!(one_off, Some(OneOff::Command(command)) if command.volumes) {
            limit += registered.function.stop_timeout().unwrap_or_default();
            vec![self.node_with_volumes(&registered)?]
        } else {
            self.one_off_nodes(&registered, &mut attempt).await?
        };
        for node in nodes {
            invocation.deadline = Deadline::at((Instant::now() + limit).into_std());
            last = match node {
                None => match self.start_one_off(&registered, &invocation).await {
                    Ok(reply) => return Ok(reply),
                    Err(failure) => failure.at_node(&self.parts.node_name),
                },
                Some(id) => match self
                    .forward(&id, true, &registered, &invocation, &mut attempt)
                    .await
                {
                    AttemptOutcome::Done(completed) => return Ok(completed.reply),
                    AttemptOutcome::Failed(failure) | AttemptOutcome::Retry(failure) => failure,
                },
            };
            let has_started = invocation
                .request_stream()
                .is_some_and(|stream| stream.is_taken());
            if has_started || last.effect != Effect::Refused || last.code == ErrorCode::StartFailed
            {
                break;
            }
        }
        Err(last)
    }

    /// The node on which a command can mount the function's volumes; `None` means this node.
    fn node_with_volumes(
        &self,
        registered: &RegisteredFunction,
    ) -> Result<Option<NodeId>, Failure> {
        let function = &registered.function;
        if !Workload::of(function).is_pinned() {
            let why = format!(
                "volumes is true, expected false: function {} has no volume",
                function.function_id
            );
            return Err(refusal(ErrorCode::InvalidRequest, Component::Gateway, why));
        }
        let volume = registered
            .placed_volume()
            .ok_or_else(|| super::volumes::unplaced(function))?;
        self.check_volume_node(function, volume)?;
        Ok(Some(volume.node_id.clone()).filter(|id| *id != self.parts.node_id))
    }

    /// The nodes to try, the best first; `None` is this one.
    async fn one_off_nodes(
        &self,
        registered: &RegisteredFunction,
        attempt: &mut Attempt,
    ) -> Result<Vec<Option<NodeId>>, Failure> {
        let deadline = Deadline::at((attempt.begun + REPLY_MARGIN).into_std());
        let pool = match self.open_pool(registered, deadline, attempt).await {
            Ok(pool) => pool,
            Err(AttemptOutcome::Failed(failure) | AttemptOutcome::Retry(failure)) => {
                return Err(failure);
            }
            Err(AttemptOutcome::Done(_)) => return Ok(Vec::new()),
        };
        let (local, peers, _) = self.view(registered, &pool, attempt, Detail::All);
        let mut sites = vec![(None, local.site)];
        sites.extend(peers.into_iter().map(|peer| (Some(peer.id), peer.site)));
        sites.retain(|(_, site)| site.can_run);
        sites.sort_by_key(|(_, site)| Reverse((!site.has_problem, site.has_room, site.has_image)));
        sites.truncate(self.parts.refusals_max as usize + 1);
        Ok(sites.into_iter().map(|(node, _)| node).collect())
    }

    /// Runs the command or check on this node.
    pub(super) async fn start_one_off(
        &self,
        registered: &RegisteredFunction,
        invocation: &Invocation,
    ) -> Result<Reply, Failure> {
        let invalid = |why| refusal(ErrorCode::InvalidRequest, Component::Gateway, why);
        let one_off = invocation
            .call
            .as_ref()
            .and_then(|call| call.one_off.as_deref());
        let body = match one_off
            .ok_or_else(|| invalid("the call does not request a one-off instance"))?
        {
            OneOff::CheckSecrets => {
                let secrets: Vec<SecretRecord> = serde_json::from_slice(&invocation.payload)
                    .map_err(|_| invalid("the payload is not a list of secrets"))?;
                self.check_secrets(registered, &secrets).await?;
                Body::default()
            }
            OneOff::Exec(command) => {
                Body::Stream(self.exec_here(registered, invocation, command).await?)
            }
            OneOff::Command(command) => {
                let record = registered.function.with_user_command(command).ok_or_else(|| {
                    invalid("the function is neither a container with an image nor a process, so it cannot run a command")
                })?;
                let mut hold = None;
                if Workload::of(&record).is_pinned() {
                    let until = invocation.deadline.instant().into();
                    hold = Some(self.hold_for_command(&record, until).await?);
                }
                let notice = match hold {
                    Some(_) => Some(STOPS_INSTANCE),
                    None => Workload::of(&registered.function)
                        .is_pinned()
                        .then_some(NO_VOLUMES),
                };
                let line_end = command.terminal.map_or("\n", |_| "\r\n");
                let notice = notice.map(|notice| format!("{notice}{line_end}"));
                let mut prepared = self.prepare(registered, Arc::new(record), false).await?;
                (prepared.spec.terminal, prepared.hold) = (command.terminal, hold);
                let attach = move |invocation, session| prepared.attach(invocation, session);
                Body::Stream(session::start(invocation.clone(), notice, attach))
            }
        };
        Ok(Reply {
            status: 200,
            body,
            ..Reply::default()
        })
    }

    async fn check_secrets(
        &self,
        registered: &RegisteredFunction,
        new: &[SecretRecord],
    ) -> Result<(), Failure> {
        let mut candidate = registered.clone();
        let of_space = new
            .iter()
            .filter(|secret| secret.space == registered.function.space);
        let new = of_space.map(|secret| Versioned::new(secret.clone(), registered.revision));
        // Prepend the new values, since the first secret with a given name wins.
        candidate.secrets.splice(..0, new);
        let function = &registered.function;
        let OneOffLaunch {
            launch,
            spec,
            reservation,
            ..
        } = self.prepare(&candidate, Arc::clone(function), true).await?;
        if function.contract() == Some(Contract::Stdio) {
            return launch
                .find_program(spec)
                .await
                .map_err(|error| Failure::from(&error));
        }
        let health = HealthProbe::of(function, &self.parts.registry.load());
        let until = Instant::from_std(spec.deadline.instant());
        let never = CancellationToken::new();
        let started = start_healthy(&*launch, spec, health, until, &never, |_| ()).await;
        let (launched, outcome) = match started {
            Ok(launched) => (Some(launched.id), Ok(())),
            Err((error, launched)) => (
                launched.map(|instance| instance.id),
                Err(Failure::from(&error)),
            ),
        };
        if let Some(id) = launched {
            // If this fails, or the future was dropped before, the executor's next listing finds the instance.
            self.parts.tasks.spawn(async move {
                let _ = launch.stop(&id).await;
                drop(reservation);
            });
        }
        outcome
    }

    async fn prepare(
        &self,
        registered: &RegisteredFunction,
        function: Arc<Function>,
        is_check: bool,
    ) -> Result<OneOffLaunch, Failure> {
        let launch = self.parts.launchers.get(Kind::of(&function)).cloned();
        let launch = launch.ok_or_else(|| shed(ShedReason::NoSite, registered))?;
        let key = InstanceKey::hash([rand::random::<[u8; 16]>().as_slice()]);
        let budget = &self.parts.site_reader.budget;
        let memory_mb = function.limits().memory_mb;
        let request = OneOffRequest {
            space: function.space.clone(),
            kind: if is_check {
                OneOffKind::Check
            } else {
                OneOffKind::Command
            },
            memory_mb,
        };
        let reservation = budget.reserve_one_off(key, request).await.map_err(|refused| {
            let why = match refused {
                OneOffRefusal::NoRoom => format!("the node has no capacity for another instance of {memory_mb} MiB"),
                OneOffRefusal::SpaceLimit => format!(
                    "the node runs at most {PER_SPACE_MAX} {} per space at once, using up to half of its memory; wait for one to finish",
                    if is_check { "secret checks" } else { "commands" }
                ),
            };
            refusal(ErrorCode::Overloaded, Component::Provider, why).retry_after_ms(1000)
        })?;
        let secrets = self.parts.secrets.open(registered).await;
        let until = Instant::now() + function.start_timeout(self.parts.start_timeout);
        let deadline = Deadline::at(until.into_std());
        let volumes = self
            .parts
            .volumes
            .mounts(registered, &function, deadline)
            .await;
        let spec = LaunchSpec {
            function,
            key,
            secrets: secrets.map_err(|error| Failure::from(&error))?,
            deadline,
            is_for_min: false,
            terminal: None,
            volumes: volumes.map_err(|error| Failure::from(&error))?,
        };
        Ok(OneOffLaunch {
            launch,
            spec,
            reservation,
            hold: None,
        })
    }
}
