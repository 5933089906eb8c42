//! Errors for versions and aliases.

use protocol::{AliasName, ErrorCode, Version};

/// An error from reading or changing a version or alias. Nothing was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// The function has no such version.
    #[error("Version {version} of function \"{function}\" not found.")]
    NotFound {
        /// The function.
        function: String,
        /// The version.
        version: Version,
    },
    /// The function has reached its version limit.
    #[error(
        "function {function} has {max} versions, the maximum (versions.per_function_max): delete versions that no alias uses"
    )]
    TooMany {
        /// The function.
        function: String,
        /// The limit.
        max: usize,
    },
    /// Aliases still target the version.
    #[error(
        "Version {version} of function \"{function}\" cannot be deleted because it's used by aliases: {aliases}."
    )]
    InUse {
        /// The function.
        function: String,
        /// The version.
        version: Version,
        /// The aliases.
        aliases: String,
    },
    /// Workflows are still running the version.
    #[error(
        "Version {version} of function \"{function}\" cannot be deleted because it has running workflows."
    )]
    HasWorkflows {
        /// The function.
        function: String,
        /// The version.
        version: Version,
    },
    /// The function has no such alias.
    #[error("Alias \"{name}\" of function \"{function}\" not found.")]
    AliasNotFound {
        /// The function.
        function: String,
        /// The alias.
        name: String,
    },
    /// The function has an alias of that name.
    #[error("Alias \"{name}\" of function \"{function}\" already exists.")]
    AliasExists {
        /// The function.
        function: String,
        /// The alias.
        name: AliasName,
    },
    /// The alias is not at the expected revision.
    #[error("Alias \"{name}\" of function \"{function}\" changed meanwhile.")]
    AliasChanged {
        /// The function.
        function: String,
        /// The alias.
        name: String,
    },
    /// An alias names a version that the function does not have.
    #[error("{field} is {version}, expected a version that function \"{function}\" has")]
    Unknown {
        /// The field of the record.
        field: String,
        /// The missing version.
        version: Version,
        /// The function.
        function: String,
    },
    /// A record names an alias that the function does not have.
    #[error("{field} is \"{name}\", expected an alias that function \"{function}\" has")]
    UnknownAlias {
        /// The field of the record.
        field: String,
        /// The missing alias.
        name: AliasName,
        /// The function.
        function: String,
    },
    /// A record calls the alias.
    #[error(
        "Alias \"{name}\" of function \"{function}\" cannot be deleted because it's used by {user}."
    )]
    AliasInUse {
        /// The function.
        function: String,
        /// The alias.
        name: AliasName,
        /// The kind and id of the record.
        user: String,
    },
    /// The function has reached its alias limit.
    #[error(
        "function {function} has {max} aliases, the maximum (versions.aliases_per_function_max)"
    )]
    TooManyAliases {
        /// The function.
        function: String,
        /// The limit.
        max: usize,
    },
    /// The alias has always sent all its calls to the same version.
    #[error(
        "Alias \"{name}\" of function \"{function}\" has nothing to roll back to: it has only ever pointed to one version."
    )]
    NoPreviousVersion {
        /// The function.
        function: String,
        /// The alias.
        name: AliasName,
    },
    /// The version that an alias would be rolled back to was deleted.
    #[error(
        "Alias \"{name}\" of function \"{function}\" cannot be rolled back: version {version} was deleted."
    )]
    PreviousVersionDeleted {
        /// The function.
        function: String,
        /// The alias.
        name: AliasName,
        /// The version.
        version: Version,
    },
    /// A field of a version or an alias is invalid.
    #[error(transparent)]
    Invalid(#[from] protocol::version::Invalid),
}

impl VersionError {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound { .. } | Self::AliasNotFound { .. } => ErrorCode::NotFound,
            Self::Unknown { .. } | Self::UnknownAlias { .. } | Self::Invalid(_) => {
                ErrorCode::InvalidRequest
            }
            Self::TooMany { .. }
            | Self::InUse { .. }
            | Self::HasWorkflows { .. }
            | Self::AliasInUse { .. }
            | Self::AliasExists { .. }
            | Self::AliasChanged { .. }
            | Self::TooManyAliases { .. }
            | Self::NoPreviousVersion { .. }
            | Self::PreviousVersionDeleted { .. } => ErrorCode::Conflict,
        }
    }
}
