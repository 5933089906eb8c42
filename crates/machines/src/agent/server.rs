//! Handles requests from cluster members and from joining machines.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::Settings;
use protocol::ErrorCode;
use protocol::api::EtcdRole;
use support::clock::now_ms;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Agent, TICK};
use crate::messages::{Join, Request, Response, Trial};
use crate::roster::{Machine, Roster};
use crate::{Error, link, ports};

/// Additional connections wait in the listen backlog. Every connection has a timeout.
const CONNECTIONS_MAX: usize = 512;

/// A larger skew breaks tokens, schedules and delivery ages. The measurement includes the request's latency.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(agent: Arc<Agent>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let mut server: Option<(String, link::Server)> = None;
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            sleep(TICK).await;
            continue;
        };
        let state = agent.state();
        let authority = &state.roster().authority;
        if server
            .as_ref()
            .is_none_or(|(current, _)| current != authority)
        {
            let made = link::Server::new(&agent.key, &state.credentials().authority);
            server = made.ok().map(|made| (authority.clone(), made));
        }
        if let Some((_, server)) = &server {
            connections.spawn(serve(Arc::clone(&agent), server.clone(), stream));
        }
    }
}

async fn serve(agent: Arc<Agent>, server: link::Server, stream: TcpStream) {
    if let Err(error) = server
        .serve(stream, |key, request| agent.answer(key, request))
        .await
    {
        tracing::debug!(%error, "request of a machine failed");
    }
}

impl Agent {
    async fn answer(&self, key: String, request: Request) -> Response {
        let state = self.state();
        let roster = state.roster();
        match request {
            _ if state.is_removed => Response::Refused(Error::unreachable(
                "that machine was removed from the cluster",
                crate::token::NEW_TOKEN,
            )),
            Request::Join(mut join) => {
                join.machine.key = key;
                self.join(&join).await.unwrap_or_else(Response::Refused)
            }
            Request::Replaced(notice) => done(self.accept_notice(notice).await),
            _ if roster.machine(&key).is_none() => Response::NoMember {
                generation: roster.generation,
                version: roster.version,
            },
            Request::Status => Response::Status(self.status()),
            Request::Membership => Response::Membership(Box::new(state.membership.clone())),
            Request::AddTlsNames(names) => {
                let add = |roster: &mut Roster| {
                    roster.add_tls_names(&names);
                    Ok(())
                };
                done(self.change_roster(add).await)
            }
            Request::Move(machine) => done(self.relocate(&Machine { key, ..*machine }).await),
            Request::CatchUp(machine) => {
                if !self.status().is_healthy {
                    self.catch_up_with(&Machine { key, ..*machine }).await;
                }
                Response::Done
            }
        }
    }

    async fn relocate(&self, machine: &Machine) -> Result<(), Error> {
        check_names(machine)?;
        self.change_roster(|roster| roster.relocate(machine, EtcdRole::Client))
            .await?;
        tracing::info!(
            machine = machine.name,
            host = machine.host,
            "machine has a new address"
        );
        Ok(())
    }

    async fn join(&self, join: &Join) -> Result<Response, Error> {
        let received_ms = now_ms();
        if self.is_drill() {
            return Err(Error::conflict(
                "that machine is a drill (created with `hearth cluster recover --drill`), so other machines cannot join it",
                "join the original cluster, or recover without --drill",
            ));
        }
        if !self.is_admitting.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorCode::StoreUnavailable,
                format!("the node {} is still starting", self.machine.name),
                "try again",
            ));
        }
        check_names(&join.machine)?;
        let admit = |roster: &mut Roster| {
            // A machine that was admitted finishes an interrupted attempt, even if its token has expired since.
            if roster.machine(&join.machine.key).is_none() {
                roster.check_token(&join.token_secret, received_ms)?;
            }
            check_clock(join.clock_ms, received_ms)?;
            roster.admit(join.machine.clone(), join.is_name_chosen)
        };
        let Some(text) = &join.trial else {
            self.change_roster(admit).await?;
            tracing::info!(host = join.machine.host, "machine joined");
            return Ok(Response::Membership(Box::new(
                self.state().membership.clone(),
            )));
        };
        self.change_roster(|roster| admit(&mut roster.clone()))
            .await?;
        let state = self.state();
        let roster = state.roster();
        ports::check_joining(&join.machine, !roster.is_etcd_shared, text).await?;
        Ok(Response::Trial(Box::new(Trial {
            contact: roster
                .machine(&self.machine.key)
                .unwrap_or(&self.machine)
                .clone(),
            is_etcd_shared: roster.is_etcd_shared,
            etcd_version: self.etcd.as_ref().map(|etcd| etcd.version),
            etcd_patch: self.etcd.as_ref().map(|etcd| etcd.patch),
            settings: state.membership.settings.clone(),
        })))
    }
}

fn done(outcome: Result<(), Error>) -> Response {
    outcome.map_or_else(Response::Refused, |()| Response::Done)
}

/// Validates the name and host, which end up on etcd's command line.
fn check_names(machine: &Machine) -> Result<(), Error> {
    let mut settings = Settings::default();
    (settings.node.name, settings.node.advertise) =
        (machine.name.clone(), Some(machine.host.clone()));
    Ok(settings.validate()?)
}

fn check_clock(theirs_ms: u64, own_ms: u64) -> Result<(), Error> {
    let skew = Duration::from_secs(theirs_ms.abs_diff(own_ms) / 1000);
    if skew <= CLOCK_SKEW_MAX {
        return Ok(());
    }
    let direction = if theirs_ms > own_ms {
        "ahead of"
    } else {
        "behind"
    };
    let cause = format!(
        "the clock of this machine is {} {direction} the cluster's clock, expected at most {CLOCK_SKEW_MAX:?}",
        protocol::time::format_duration(skew)
    );
    Err(Error::conflict(
        cause,
        "synchronize the clocks of all machines, for example with `timedatectl set-ntp true`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_that_is_far_off_is_named_with_its_direction() {
        check_clock(105_000, 100_000).unwrap();
        let error = check_clock(10_000, 100_000).unwrap_err();
        assert!(
            error
                .cause()
                .starts_with("the clock of this machine is 1m 30s behind"),
            "{error}"
        );
    }
}
