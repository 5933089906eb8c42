//! `hearth cluster join`: adds this machine to the roster and fetches the credentials. The node joins etcd when it
//! starts.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::api::MachineSetup;
use protocol::{ErrorCode, Function, Record};
use rcgen::KeyPair;
use store::{EmbeddedStore, Store};
use support::clock::now_ms;
use tokio::time::{Instant, sleep};

use super::SetupOptions;
use super::draft::SettingsDraft;
use super::finish::{PreparedSetup, StoppedNode, leave_instructions};
use crate::Error;
use crate::authority::{key_hash, random_hex};
use crate::etcd::program::Program;
use crate::link::{self, ExpectedPeer, LinkError};
use crate::messages::{Join, Request, Response};
use crate::ports::{self, BoundPorts};
use crate::roster::Machine;
use crate::state::State;
use crate::token::{NEW_TOKEN, Token};

/// How long the cluster may take to check the ports and write the roster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the command waits for a first node that has only just been started.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);
/// How long the command waits for a reachable cluster whose etcd is unavailable.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Joins the token's cluster, or resumes an earlier attempt.
///
/// # Errors
/// Fails without changing anything if the token or an option is invalid, a port is closed, or the machine belongs to
/// another cluster.
pub async fn join(target: &SetupOptions, token: &str) -> Result<MachineSetup, Error> {
    let token: Token = token.parse()?;
    let draft = SettingsDraft::open(target)?;
    let prepared = match State::load(&draft.layout)? {
        Some(state) if state.roster().uid != token.cluster_uid => {
            return Err(Error::conflict(
                "this machine already belongs to another cluster",
                format!("to leave that cluster, {}", leave_instructions(&draft)),
            ));
        }
        Some(state) if !state.is_removed && !was_removed(&draft, &token).await? => {
            if !draft.before.machine.managed {
                StoppedNode::ensure(&draft).await?;
            }
            Box::pin(PreparedSetup::resume(draft, state, target)).await?
        }
        _ => Box::pin(enter(draft, target, &token)).await?,
    };
    Box::pin(prepared.finish()).await
}

/// Whether the cluster has removed this machine while it was down.
async fn was_removed(draft: &SettingsDraft, token: &Token) -> Result<bool, Error> {
    let client = link::Client::new(&draft.layout.key_or_new()?)?;
    let ask = |address| {
        client.send(
            address,
            ExpectedPeer::Authority(&token.authority),
            &Request::Status,
            ANSWER_TIMEOUT,
        )
    };
    let answers = join_all(token.addresses.iter().map(String::as_str).map(ask)).await;
    let has = |wanted: fn(&Response) -> bool| answers.iter().flatten().any(wanted);
    Ok(has(|answer| matches!(answer, Response::NoMember { .. }))
        && !has(|answer| matches!(answer, Response::Status(_))))
}

async fn enter(
    mut draft: SettingsDraft,
    target: &SetupOptions,
    token: &Token,
) -> Result<PreparedSetup, Error> {
    draft.reject_manual_cluster()?;
    draft.describe_machine(target).await?;
    let settings = draft.settings()?;
    // Somebody may have a copy of a removed machine's key.
    let was_member = draft.layout.state.exists();
    let key = if was_member {
        KeyPair::generate()?
    } else {
        draft.layout.key_or_new()?
    };
    let mut join = Join {
        token_secret: token.secret.clone(),
        machine: Machine::new(&settings, key_hash(&key)),
        is_name_chosen: draft.is_chosen("node.name"),
        clock_ms: 0,
        trial: Some(random_hex::<16>()),
    };
    let stopped = StoppedNode::ensure(&draft).await?;
    stopped
        .undo_on_error(check(&draft, &key, token, &join).await)
        .await?;

    // Save the key first, because the cluster uses it to recognize a repeated attempt.
    let lock = draft.layout.lock()?;
    draft.layout.discard_etcd()?;
    if was_member {
        let path = &draft.layout.state;
        std::fs::remove_file(path).map_err(|error| Error::file("remove", path, error))?;
    }
    draft.layout.save_key(&key)?;
    join.trial = None;
    let Response::Membership(membership) = stopped
        .undo_on_error(send(&key, token, &join).await)
        .await?
    else {
        return Err(unexpected());
    };
    let state = State::new(*membership, None);
    let name = state
        .roster()
        .machine(&join.machine.key)
        .ok_or_else(unexpected)?
        .name
        .clone();
    draft.set("node.name", name);
    draft.take_over(&state.membership.settings, state.roster().is_etcd_shared);
    state.save(&draft.layout)?;
    Ok(PreparedSetup {
        draft,
        key,
        state,
        lock: Some(lock),
        waits_for_etcd: true,
        notes: Vec::new(),
    })
}

/// Finds out whether the machine can join, without a change to it or to the cluster.
async fn check(
    draft: &SettingsDraft,
    key: &KeyPair,
    token: &Token,
    join: &Join,
) -> Result<(), Error> {
    reject_own_functions(draft).await?;
    let bound = BoundPorts::bind(&draft.settings()?, true).await?;
    let response = tokio::select! {
        response = send(key, token, join) => response?,
        () = bound.answer(join.trial.as_deref().unwrap_or_default()) => return Err(unexpected()),
    };
    let Response::Trial(trial) = response else {
        return Err(unexpected());
    };
    ports::check_contact(&trial.contact).await?;
    let mut joined = draft.clone();
    joined.take_over(&trial.settings, trial.is_etcd_shared);
    let settings = joined.settings()?;
    if let Some(version) = trial.etcd_version {
        let program = Program::find(&settings.machine.etcd_program).await?;
        program.check_can_join(version)?;
        if let Some(patch) = trial.etcd_patch {
            program.check_can_follow((version.0, version.1, patch))?;
        }
    }
    Ok(())
}

/// The functions of a single node would vanish, since the cluster's store replaces its own.
async fn reject_own_functions(draft: &SettingsDraft) -> Result<(), Error> {
    let path = &draft.layout.embedded_store;
    let count = if path.exists() {
        EmbeddedStore::open(path)?.count(Function::PREFIX).await?
    } else {
        0
    };
    if count == 0 {
        return Ok(());
    }
    let remedy = format!(
        "run `hearth cluster init` here to keep them, or move {} away",
        draft.layout.data_dir.display()
    );
    Err(Error::conflict(
        format!(
            "this machine has functions of its own ({count}), which would be lost by joining the cluster"
        ),
        remedy,
    ))
}

/// Sends the request to one address of the token after another.
async fn send(key: &KeyPair, token: &Token, join: &Join) -> Result<Response, Error> {
    let client = link::Client::new(key)?;
    let started = Instant::now();
    loop {
        let mut failures = Vec::new();
        let mut unavailable = None;
        let mut is_wrong_peer = false;
        for address in &token.addresses {
            let request = Request::Join(Box::new(Join {
                clock_ms: now_ms(),
                ..join.clone()
            }));
            match client
                .send(
                    address,
                    ExpectedPeer::Authority(&token.authority),
                    &request,
                    ANSWER_TIMEOUT,
                )
                .await
            {
                Ok(Response::Refused(error)) if error.code() == ErrorCode::StoreUnavailable => {
                    unavailable = Some(error);
                }
                Ok(Response::Refused(error)) => return Err(error),
                Ok(response) => return Ok(response),
                Err(error) => {
                    is_wrong_peer |= matches!(error, LinkError::WrongPeer);
                    failures.push(format!("{address} ({error})"));
                }
            }
        }
        match unavailable {
            Some(error) if started.elapsed() >= UNAVAILABLE_MAX => return Err(error),
            None if is_wrong_peer => {
                let cause = format!(
                    "the token does not match the cluster's CA, so nothing was sent to {}",
                    failures.join(", ")
                );
                return Err(Error::new(
                    ErrorCode::Unauthorized,
                    cause,
                    format!("removing a machine revokes all join tokens; {NEW_TOKEN}"),
                ));
            }
            None if started.elapsed() >= UNREACHABLE_MAX => {
                let cause = format!(
                    "this machine cannot reach the cluster at {}",
                    failures.join(", ")
                );
                return Err(Error::unreachable(
                    cause,
                    "check that the node runs there, and open that TCP port in its firewall",
                ));
            }
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

fn unexpected() -> Error {
    Error::new(
        ErrorCode::Internal,
        "the cluster sent an unexpected response",
        "install the cluster's version of Hearth on this machine",
    )
}
