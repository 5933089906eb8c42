//! `hearth cluster recover --advertise NEW` on a machine whose cluster needs no recovery: tells the others its new address.

use futures_util::future::join_all;
use protocol::api::EtcdRole;

use super::draft::SettingsDraft;
use super::finish::{PreparedSetup, StoppedNode};
use crate::authority::key_hash;
use crate::messages::{Request, Response, Status};
use crate::ports::BoundPorts;
use crate::roster::{Machine, Roster};
use crate::state::{Membership, State};
use crate::{Error, link};

/// How the cluster learns the new address.
#[derive(Debug)]
enum AddressUpdate<'a> {
    /// etcd has a quorum without this machine, and the other machine stores the address.
    ViaPeer(&'a Machine),
    /// etcd regains its quorum once this machine's member starts, and this node stores the address. Holds the other
    /// running voters.
    Resume(Vec<&'a Machine>),
}

/// Returns `None`, and changes nothing, if the cluster needs a recovery from this machine.
pub(super) async fn relocate(
    draft: &SettingsDraft,
    state: &State,
    is_forced: bool,
) -> Result<Option<PreparedSetup>, Error> {
    let key = draft.layout.key_or_new()?;
    let settings = draft.settings()?;
    let client = link::Client::new(&key)?;
    let machine = Machine::new(&settings, key_hash(&key));
    let roster = state.roster();
    let Some(known) = roster.machine(&machine.key) else {
        return Ok(None);
    };
    let mut others: Vec<_> = roster.machines.iter().collect();
    others.retain(|other| other.key != machine.key);
    let mut asked = Vec::new();
    for other in &others {
        asked.push(client.status(other));
    }
    let statuses: Vec<_> = others.into_iter().zip(join_all(asked).await).collect();
    let can_vote = known.role == EtcdRole::Voter && draft.layout.has_etcd_data();
    let Some(update) = choose_update(roster, &statuses, can_vote, is_forced)? else {
        return Ok(None);
    };
    if known.name != machine.name {
        return Err(Error::invalid(
            format!("the cluster knows this machine as {}", known.name),
            "leave out --name",
        ));
    }
    let stopped = StoppedNode::ensure(draft).await?;
    let change = async {
        crate::agent::reject_clone(&client, known, rand::random()).await?;
        BoundPorts::bind(&settings, !roster.is_etcd_shared).await?;
        let lock = draft.layout.lock()?;
        let membership = update.follow(&client, &state.membership, &machine).await?;
        Ok((lock, membership))
    };
    let (lock, membership) = stopped.undo_on_error(change.await).await?;
    // Write the settings first. If the command is interrupted, the old state makes the next run notify the cluster
    // again.
    draft.write()?;
    let mut state = state.clone();
    state.membership.roster = membership.roster;
    state.membership.credentials = membership.credentials;
    state.save(&draft.layout)?;
    Ok(Some(PreparedSetup {
        draft: draft.clone(),
        key,
        state,
        lock: Some(lock),
        waits_for_etcd: true,
        notes: vec![format!(
            "No data or key was replaced: only the address of this machine has changed, to {}.",
            machine.address()
        )],
    }))
}

/// Returns `None` if a recovery is needed. That is the last resort, because etcd then drops the entries that this
/// member had not yet saved as committed.
fn choose_update<'a>(
    roster: &Roster,
    others: &[(&'a Machine, Option<Status>)],
    can_vote: bool,
    is_forced: bool,
) -> Result<Option<AddressUpdate<'a>>, Error> {
    let voters = |is_running: bool| {
        let voters = others.iter().filter(move |(other, status)| {
            other.role == EtcdRole::Voter && status.is_some() == is_running
        });
        voters.map(|(other, _)| *other).collect::<Vec<_>>()
    };
    let is_quorum = |count: usize| count * 2 > roster.with_role(EtcdRole::Voter).count();
    let running = voters(true);
    let silent = voters(false);
    let is_healthy =
        |status: &Option<Status>| status.as_ref().is_some_and(|status| status.is_healthy);
    let contact = others.iter().find(|(_, status)| is_healthy(status));
    // The others may be healthy only because of this machine's member, which is running or has just stopped.
    if let Some((contact, _)) = contact.filter(|_| !can_vote || is_quorum(running.len())) {
        return Ok(Some(AddressUpdate::ViaPeer(contact)));
    }
    if can_vote && is_quorum(running.len() + 1) {
        return Ok(Some(AddressUpdate::Resume(running)));
    }
    if is_forced || !is_quorum(silent.len()) {
        return Ok(None);
    }
    let silent: Vec<_> = silent.iter().map(|other| other.name.as_str()).collect();
    Err(Error::conflict(
        format!(
            "{} are not responding, but may have a quorum; a recovery from this machine would lose everything they stored since it left",
            silent.join(" and ")
        ),
        "let this machine reach them, and repeat the command; if they are stopped or lost, add --force",
    ))
}

impl AddressUpdate<'_> {
    /// Returns the membership with the new address.
    async fn follow(
        &self,
        client: &link::Client,
        own: &Membership,
        moved: &Machine,
    ) -> Result<Membership, Error> {
        match self {
            Self::ViaPeer(contact) => {
                let request = Request::Move(Box::new(moved.clone()));
                client.change(contact, &request).await?;
                membership_of(client, contact).await
            }
            Self::Resume(voters) => {
                let mut newest = own.clone();
                for voter in voters {
                    let theirs = membership_of(client, voter).await?;
                    if theirs.roster.is_newer_than(&newest.roster) {
                        newest = theirs;
                    }
                }
                newest.roster.relocate(moved, EtcdRole::Voter)?;
                newest.roster.version += 1;
                Ok(newest)
            }
        }
    }
}

async fn membership_of(client: &link::Client, other: &Machine) -> Result<Membership, Error> {
    match client.call(other, &Request::Membership).await {
        Ok(Response::Membership(membership)) => Ok(*membership),
        _ => Err(Error::unreachable(
            format!("node {} stopped responding", other.name),
            "repeat the command",
        )),
    }
}
