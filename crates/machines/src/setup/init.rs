//! `hearth cluster init`: makes this machine the first of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use config::Settings;
use futures_util::future::BoxFuture;
use protocol::api::{EtcdRole, MachineSetup};
use protocol::time::duration_ms;
use support::clock::now_ms;

use super::SetupOptions;
use super::draft::SettingsDraft;
use super::finish::{PreparedSetup, StoppedNode, leave_instructions};
use crate::authority::{key_hash, random_hex};
use crate::credentials::{Credentials, Step};
use crate::etcd::program::Program;
use crate::etcd::store::RosterStore;
use crate::messages::Request;
use crate::ports::BoundPorts;
use crate::roster::{AdminTokenHash, Machine, Roster};
use crate::state::{Bootstrap, Membership, State};
use crate::token::Token;
use crate::{Error, layout, link};

const FIRST_TOKEN_LIFETIME: Duration = Duration::from_hours(24);

/// Checks that a node with these settings can move its data to etcd.
type MoveCheck = fn(Settings) -> BoxFuture<'static, Result<(), Error>>;

/// The options specific to `init`.
#[derive(Debug, Clone, Default)]
pub struct InitOptions {
    /// The URLs of a shared etcd.
    pub etcd: Vec<String>,
    /// Additional names for the certificates of all nodes.
    pub tls_names: Vec<String>,
    /// Runs on a single node while it is stopped, before anything is written.
    pub check_move: Option<MoveCheck>,
}

/// Sets up the first machine, or resumes an earlier attempt.
///
/// # Errors
/// Fails if an option is invalid, a port or etcd is unavailable, or the machine belongs to another cluster.
pub async fn init(target: &SetupOptions, options: &InitOptions) -> Result<MachineSetup, Error> {
    let draft = SettingsDraft::open(target)?;
    let own_key = key_hash(&draft.layout.key_or_new()?);
    let is_first = |state: &State| {
        state
            .roster()
            .machines
            .first()
            .is_some_and(|first| first.key == own_key)
    };
    let prepared = match State::load(&draft.layout)? {
        Some(state) if !is_first(&state) || state.is_removed => {
            let cause = if state.is_removed {
                "this machine still has the data of a cluster that removed it"
            } else {
                "this machine is in a cluster already"
            };
            return Err(Error::conflict(
                cause,
                format!("to create a new cluster, {}", leave_instructions(&draft)),
            ));
        }
        Some(state) => {
            check_same_etcd(&draft, &state, &options.etcd)?;
            if !draft.before.machine.managed {
                StoppedNode::ensure(&draft).await?;
            }
            let mut prepared = Box::pin(PreparedSetup::resume(draft, state, target)).await?;
            add_tls_names(&mut prepared, &options.tls_names).await?;
            prepared
        }
        None => Box::pin(create(draft, target, options)).await?,
    };
    let roster = prepared.state.roster();
    let is_valid = |text: &String| {
        text.parse::<Token>()
            .is_ok_and(|token| roster.check_token(&token.secret, now_ms()).is_ok())
    };
    let join_token = prepared.state.first_token.clone().filter(is_valid);
    let file = &prepared.draft.admin_token_file;
    let admin_token_file = file.exists().then(|| file.display().to_string());
    Ok(MachineSetup {
        join_token,
        admin_token_file,
        ..Box::pin(prepared.finish()).await?
    })
}

/// A repeated `init` cannot change the etcd that the first one chose.
fn check_same_etcd(
    draft: &SettingsDraft,
    state: &State,
    requested: &[String],
) -> Result<(), Error> {
    // An interrupted `init` may have saved the state, but not the settings file.
    let is_same = if draft.before.machine.managed {
        draft.before.store.etcd.endpoints == requested
    } else {
        let saved = state.membership.settings.values.get("store.etcd.endpoints");
        saved == Some(&toml::Value::from(requested.to_vec()))
    };
    if requested.is_empty() || is_same {
        return Ok(());
    }
    Err(Error::conflict(
        format!(
            "--etcd is {}, but this machine is already set up with another etcd",
            requested.join(",")
        ),
        format!(
            "leave out --etcd, or change store.etcd.endpoints in {} if that etcd has moved",
            draft.settings_file.display()
        ),
    ))
}

async fn create(
    mut draft: SettingsDraft,
    target: &SetupOptions,
    options: &InitOptions,
) -> Result<PreparedSetup, Error> {
    draft.reject_manual_cluster()?;
    if !options.etcd.is_empty() {
        draft.set("store.etcd.endpoints", options.etcd.clone());
    }
    let mut shared = draft.shared_settings()?;
    if !options.etcd.is_empty() {
        shared.values.insert(
            "store.etcd.endpoints".to_owned(),
            options.etcd.clone().into(),
        );
    }
    let is_etcd_shared = shared.values.contains_key("store.etcd.endpoints");
    let secret = existing_secret(&draft)?;
    let admin_token = admin_token(&draft)?;
    draft.describe_machine(target).await?;
    shared.values.extend(
        draft
            .text("auth.sign_up")
            .map(|mode| ("auth.sign_up".to_owned(), mode.into())),
    );
    if !is_etcd_shared {
        draft.use_own_etcd();
    }
    let reserved = reserved_hosts(draft.settings()?.domains.reserved, &options.tls_names);
    if !reserved.is_empty() {
        draft.set("domains.reserved", reserved.clone());
        shared
            .values
            .insert("domains.reserved".to_owned(), reserved.into());
    }
    let settings = draft.settings()?;
    options
        .tls_names
        .iter()
        .try_for_each(|name| check_tls_name(name))?;
    if is_etcd_shared {
        check_shared_etcd(&settings).await?;
    } else {
        Program::find(&settings.machine.etcd_program).await?;
    }
    let stopped = StoppedNode::ensure(&draft).await?;
    stopped
        .undo_on_error(BoundPorts::bind(&settings, !is_etcd_shared).await)
        .await?;
    if let Some(check) = options.check_move
        && draft.layout.embedded_store.exists()
    {
        stopped.undo_on_error(check(settings.clone()).await).await?;
    }

    let lock = draft.layout.lock()?;
    let key = draft.layout.key_or_new()?;
    let credentials = Credentials::generate(secret)?;
    let mut machine = Machine::new(&settings, key_hash(&key));
    machine.role = if is_etcd_shared {
        EtcdRole::Client
    } else {
        EtcdRole::Voter
    };
    let mut roster = Roster {
        uid: random_hex::<8>(),
        generation: 1,
        version: 1,
        authority: credentials.authority.hash(),
        step: Step::Done,
        needs_rotation: false,
        is_etcd_shared,
        machines: vec![machine],
        tokens: Vec::new(),
        admin_token: AdminTokenHash::of(&admin_token),
        tls_names: options.tls_names.clone(),
        notices: Vec::new(),
        token_owners: BTreeMap::new(),
        unknown: serde_json::Map::new(),
    };
    let token = roster.add_token(
        &key_hash(&key),
        now_ms(),
        now_ms() + duration_ms(FIRST_TOKEN_LIFETIME),
    )?;
    let mut state = State::new(
        Membership {
            roster,
            credentials,
            settings: shared,
        },
        Some(Bootstrap::New),
    );
    state.first_token = Some(token.expose());

    let mut notes = Vec::new();
    draft
        .admin_token_file
        .parent()
        .map_or(Ok(()), layout::create_directory)?;
    layout::write(&draft.admin_token_file, &format!("{admin_token}\n"))?;
    if draft.layout.embedded_store.exists() {
        layout::write(&draft.layout.move_marker, "")?;
        notes.push("The node keeps its records, secrets, code and waiting events. Its clients now need https and a token.".to_owned());
    }
    draft.layout.save_key(&key)?;
    state.save(&draft.layout)?;
    Ok(PreparedSetup {
        draft,
        key,
        state,
        lock: Some(lock),
        waits_for_etcd: true,
        notes,
    })
}

/// Adds names to a cluster that exists.
async fn add_tls_names(prepared: &mut PreparedSetup, names: &[String]) -> Result<(), Error> {
    names.iter().try_for_each(|name| check_tls_name(name))?;
    let roster = prepared.state.roster();
    if names.iter().all(|name| roster.tls_names.contains(name)) {
        return Ok(());
    }
    let settings = prepared.draft.settings()?;
    let is_alone = roster.machines.len() == 1;
    if prepared.lock.is_none() {
        let own = prepared.local_machine(&settings);
        let request = Request::AddTlsNames(names.to_vec());
        link::Client::new(&prepared.key)?
            .change(&own, &request)
            .await?;
    } else if is_alone {
        let roster = &mut prepared.state.membership.roster;
        roster.add_tls_names(names);
        roster.version += 1;
        prepared.state.save(&prepared.draft.layout)?;
    } else {
        return Err(Error::conflict(
            "cannot add a --tls-name while this node is stopped, because it must notify the other machines",
            "start the node, and repeat the command",
        ));
    }
    let reserved = reserved_hosts(settings.domains.reserved.clone(), names);
    if reserved != settings.domains.reserved {
        if !is_alone {
            prepared.notes.push(format!(
                "Set domains.reserved = {reserved:?} on the other machines, and restart them. Until then, any \
                 member of a space can register that name as a domain."
            ));
        }
        prepared.draft.set("domains.reserved", reserved);
    }
    Ok(())
}

/// Reserves the host names of `--tls-name`. A domain with such a name would receive events API requests, including
/// their credentials.
fn reserved_hosts(mut reserved: Vec<String>, tls_names: &[String]) -> Vec<String> {
    for name in tls_names {
        if let Ok(parsed) = name.parse::<protocol::DomainName>()
            && !reserved.iter().any(|host| host == parsed.host())
        {
            reserved.push(parsed.host().to_owned());
        }
    }
    reserved
}

/// The secret with which a single node has sealed its data.
fn existing_secret(draft: &SettingsDraft) -> Result<Option<String>, Error> {
    let mut cluster = draft.before.cluster.clone();
    let own = draft.layout.data_dir.join("secret");
    let named = draft
        .text("cluster.secret_file")
        .map(Into::into)
        .filter(|file| *file != draft.layout.secret);
    cluster.secret_file = named.or_else(|| own.exists().then_some(own));
    Ok(cluster
        .read_secrets()?
        .first()
        .map(|secret| secret.expose().to_owned()))
}

/// Returns the node's existing admin token, the token from an interrupted attempt, or a new one.
fn admin_token(draft: &SettingsDraft) -> Result<String, Error> {
    let mut auth = draft.before.auth.clone();
    let named = draft
        .text("auth.admin_token_file")
        .map(Into::into)
        .filter(|file| *file != draft.layout.local_token);
    auth.admin_token_file = named.or_else(|| {
        draft
            .admin_token_file
            .exists()
            .then(|| draft.admin_token_file.clone())
    });
    Ok(auth
        .read_admin_token()?
        .map_or_else(random_hex::<32>, |token| token.expose().to_owned()))
}

fn check_tls_name(name: &str) -> Result<(), Error> {
    match rustls::pki_types::ServerName::try_from(name.trim_prefix("*.")) {
        Ok(_) => Ok(()),
        Err(_) => Err(Error::invalid(
            format!("--tls-name is {name:?}, expected a host name or an IP address"),
            "leave out scheme and port",
        )),
    }
}

async fn check_shared_etcd(settings: &Settings) -> Result<(), Error> {
    let remedy = "check --etcd; if etcd needs certificates or a user, pass --set store.etcd.ca_file=FILE and the other [store.etcd] settings";
    let has_cluster = async { RosterStore::new(settings).await?.has_cluster().await };
    if has_cluster
        .await
        .map_err(|error| Error::unreachable(error.cause(), remedy))?
    {
        let cause = format!(
            "this etcd has a cluster with the ID {} already",
            settings.cluster.id
        );
        return Err(Error::conflict(
            cause,
            "join that cluster, or choose another ID with --set cluster.id=ID",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_names_are_reserved_beside_the_operators_hosts() {
        let names = ["LB.example.", "a.example", "*.b.example", "10.0.0.1"].map(str::to_owned);
        let reserved = reserved_hosts(vec!["a.example".to_owned()], &names);
        assert_eq!(reserved, ["a.example", "lb.example"]);
    }
}
