//! Access control for records that can reach the machine, other spaces or the node's credentials. Every API writes
//! through the catalog, so no API needs its own check. See docs/adr/0030.

mod audit;
#[cfg(test)]
mod fields;
mod images;
mod member_fields;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use config::Settings;
use config::settings::AuthMode;
use protocol::function::Provider;
use protocol::{Function, FunctionId, SecretName, Space, Subscription, VolumeName};

pub(crate) use self::audit::ImageChecks;
pub use self::audit::{Audit, Finding};
pub(crate) use self::images::IMAGES_PREFIX;
use self::member_fields::changed_admin_field;
use crate::domains::DomainRules;
use crate::{Catalog, Error, Rules};

/// The longest start or stop timeout that members may set. An instance holds its memory that long without serving.
const MEMBER_TIMEOUT_MAX: Duration = Duration::from_mins(5);

/// The permissions that the node's settings give to members and spaces.
#[derive(Debug)]
pub struct AccessRules {
    /// Whether auth is off, which makes every caller the operator.
    is_open: bool,
    member_capabilities: Vec<String>,
    /// The spaces that may use private images (`docker.spaces`).
    image_spaces: Vec<String>,
    base_images: BTreeSet<String>,
    pub(crate) domains: DomainRules,
}

/// A privilege that only admins can grant. Displays as the error that other callers receive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Privilege {
    /// A process runs as the node's own user.
    #[error(
        "type is process, expected another one such as container: functions of type process are for admins"
    )]
    Process,
    /// A capability that is not in `containers.member_capabilities`.
    #[error(
        "sandbox.capabilities has \"{name}\", expected only [{allowed}] (containers.member_capabilities): only admins grant others"
    )]
    Capability {
        /// The capability.
        name: String,
        /// The capabilities that members may grant.
        allowed: String,
    },
    /// Root in the container is root on the machine.
    #[error("sandbox.userNamespace is false, expected true: only admins switch it off")]
    NoUserNamespace,
    /// A new container could run on a node that cannot isolate it.
    #[error(
        "{0}, so only admins can deploy or run new containers: an admin can run `hearth doctor` to see how \
         to repair or accept that"
    )]
    Unisolated(String),
    /// A field of a privileged function that is not on the allow-list for members.
    #[error(
        "{field} differs from the stored function, expected no change: only admins change it while {reason}"
    )]
    Field {
        /// The path of the field. Its value is left out, because it may be a credential.
        field: String,
        /// What makes the function privileged.
        reason: String,
    },
    /// The files in a volume can be code or configuration.
    #[error(
        "volume \"{0}\" holds files of a privileged function, so only admins restore it, delete it or change which code mounts it"
    )]
    Volume(VolumeName),
    /// A start or stop timeout above the bound for members.
    #[error("{field} is {seconds}, expected at most {max}: only admins set longer ones")]
    Timeout {
        /// The field of the record.
        field: &'static str,
        /// Its value.
        seconds: u64,
        /// The maximum for members, in seconds.
        max: u64,
    },
    /// System events carry the requests and results of all spaces.
    #[error(
        "event is {0:?}, expected another one: system events report the calls of all spaces, and are for admins"
    )]
    SystemEvents(String),
    /// The value of a secret can be code, or a variable such as `LD_PRELOAD`.
    #[error(
        "secret \"{name}\" is used by function {function}, which has privileges that only admins grant, so only admins change it"
    )]
    Secret {
        /// The secret.
        name: SecretName,
        /// A privileged function that uses the secret, in its current record or in a version.
        function: FunctionId,
    },
}

impl AccessRules {
    /// Reads the rules from a node's settings.
    pub fn new(settings: &Settings) -> Self {
        Self {
            is_open: settings.auth.mode == AuthMode::Off,
            member_capabilities: settings.containers.member_capabilities.clone(),
            image_spaces: settings.docker.spaces.clone(),
            base_images: blob_store::base_images(&settings.packages)
                .into_values()
                .collect(),
            domains: DomainRules::new(settings),
        }
    }

    /// The privilege that a function gains, or the change to a privileged function that only admins may make.
    pub(crate) fn granted_by_function(
        &self,
        function: &Function,
        previous: Option<&Function>,
    ) -> Option<Privilege> {
        let privilege = self.privilege_of(function)?;
        let Some(previous) = previous.filter(|previous| self.is_privileged(previous)) else {
            return Some(privilege);
        };
        let reason = match &privilege {
            Privilege::Capability { name, .. } => format!("sandbox.capabilities has \"{name}\""),
            Privilege::NoUserNamespace => "sandbox.userNamespace is false".to_owned(),
            // Members may not change any field of a process.
            _ => return Some(privilege),
        };
        let field = changed_admin_field(function, previous)?;
        Some(Privilege::Field { field, reason })
    }

    /// Whether a function has a privilege that only admins grant.
    pub(crate) fn is_privileged(&self, function: &Function) -> bool {
        self.privilege_of(function).is_some()
    }

    fn privilege_of(&self, function: &Function) -> Option<Privilege> {
        if matches!(function.provider, Provider::Process(_)) {
            return Some(Privilege::Process);
        }
        if function.disables_user_namespace() {
            return Some(Privilege::NoUserNamespace);
        }
        Some(Privilege::Capability {
            name: self.admin_capability(function)?.to_owned(),
            allowed: self.member_capabilities.join(", "),
        })
    }

    /// The first capability of a container that members may not grant. Other types ignore the sandbox.
    fn admin_capability<'a>(&self, function: &'a Function) -> Option<&'a str> {
        if !matches!(function.provider, Provider::Container(_)) {
            return None;
        }
        let names = function.sandbox.as_ref()?.capabilities.as_ref()?;
        names
            .iter()
            .map(String::as_str)
            .find(|name| !self.is_member_capability(name))
    }

    /// Whether members may grant a capability.
    pub fn is_member_capability(&self, name: &str) -> bool {
        fn short(name: &str) -> &str {
            name.trim_prefix("CAP_")
        }
        let mut allowed = self.member_capabilities.iter();
        allowed.any(|allowed| allowed == "ALL" || short(allowed) == short(name))
    }
}

/// The default settings, with auth.
impl Default for AccessRules {
    fn default() -> Self {
        Self {
            is_open: false,
            ..Self::new(&Settings::default())
        }
    }
}

impl Privilege {
    /// Members may keep or lower a timeout that an admin has set.
    pub(crate) fn of_timeouts(function: &Function, previous: Option<&Function>) -> Option<Self> {
        let raised = |field: &'static str, read: fn(&Function) -> Option<Duration>| {
            let before = previous.and_then(read).unwrap_or_default();
            let timeout =
                read(function).filter(|timeout| *timeout > before.max(MEMBER_TIMEOUT_MAX))?;
            Some(Self::Timeout {
                field,
                seconds: timeout.as_secs(),
                max: MEMBER_TIMEOUT_MAX.as_secs(),
            })
        };
        raised("limits.startTimeoutSeconds", Function::own_start_timeout)
            .or_else(|| raised("limits.stopTimeoutSeconds", Function::stop_timeout))
    }

    /// Only the prefix needs checking, because other patterns never match system events.
    pub(crate) fn of_subscription(subscription: &Subscription) -> Option<Self> {
        let event = || Self::SystemEvents(subscription.event.as_str().to_owned());
        subscription.is_system().then(event)
    }
}

impl Catalog {
    /// Sets the access rules to enforce.
    #[must_use]
    pub fn with_access(self, rules: AccessRules) -> Self {
        let access = Arc::new(rules);
        Self { access, ..self }
    }

    /// Returns a catalog whose changes have the rights of `caller`. By default, changes have the rights of a member.
    #[must_use]
    pub fn on_behalf_of(&self, caller: &Caller) -> Self {
        Self {
            is_admin: caller.is_admin(),
            ..self.clone()
        }
    }

    /// Checks that the caller may store a record.
    pub(crate) fn authorize<R: Rules>(
        &self,
        record: &R,
        previous: Option<&R>,
    ) -> Result<(), Error> {
        // Compare the record that would be stored: a field that the client left out may keep its value.
        let mut record = record.clone();
        if !self.is_staged {
            record.fill_defaults(previous);
        }
        self.require_admin_for(record.grants(previous, &self.access))?;
        self.require_admin_for(record.exceeds_member_limit(previous))
    }

    /// Checks that the caller may set a secret.
    pub(crate) fn authorize_secret(&self, space: &Space, name: &SecretName) -> Result<(), Error> {
        let registry = self.registry.load();
        let mut users = registry.functions.naming(space.as_str(), name.as_str());
        users.extend(registry.versions.naming(space.as_str(), name.as_str()));
        let mut functions = users.into_iter().map(|found| &*found.function);
        self.require_admin_for(functions.find_map(|function| {
            if !self.access.is_privileged(function) {
                return self.volumes().shared_privilege(function);
            }
            Some(Privilege::Secret {
                name: name.clone(),
                function: function.function_id.clone(),
            })
        }))
    }

    /// Checks that the caller may run arbitrary code with the privileges of a function.
    ///
    /// # Errors
    /// Fails if the function is privileged or shares a volume with a privileged one, and the caller is not an admin.
    pub fn authorize_command(&self, function: &Function) -> Result<(), Error> {
        self.require_admin_for(function.grants(None, &self.access))?;
        self.require_admin_for(self.volumes().shared_privilege(function))
    }

    /// Checks that the caller may start new code in a function's containers. Members may only if all nodes isolate it.
    ///
    /// # Errors
    /// Fails if a node lacks the firewall or user namespaces, and the caller is not an admin.
    pub async fn require_isolation(&self, function: &Function) -> Result<(), Error> {
        if self.has_admin_rights() || !matches!(function.provider, Provider::Container(_)) {
            return Ok(());
        }
        let missing = self.cluster.missing_isolation().await;
        self.require_admin_for(missing.map(Privilege::Unisolated))
    }

    /// Like [`Catalog::require_isolation`], but allows what is already deployed: the code of the previous record or
    /// of a published version, which a rollback restores.
    pub(crate) async fn require_isolation_if_new(
        &self,
        function: &Function,
        previous: Option<&Function>,
    ) -> Result<(), Error> {
        let Err(error) = self.require_isolation(function).await else {
            return Ok(());
        };
        let registry = self.registry.load();
        let published = registry.versions_of(&function.space, &function.function_id);
        let versions = published.into_iter().flat_map(|all| all.versions.values());
        let mut deployed = versions.map(|version| &*version.function).chain(previous);
        if deployed.any(|deployed| changed_admin_field(function, deployed).is_none()) {
            return Ok(());
        }
        Err(error)
    }

    /// Whether the caller is an admin, or auth is off.
    pub fn has_admin_rights(&self) -> bool {
        self.is_admin || self.access.is_open
    }

    fn require_admin_for(&self, privilege: Option<Privilege>) -> Result<(), Error> {
        match privilege {
            Some(privilege) if !self.is_admin && !self.access.is_open => Err(privilege.into()),
            _ => Ok(()),
        }
    }
}
