//! Lists every kind of record. Add a new kind here, and put its rules here or in a module of its own.

use accounts::backup::{check_key, check_space, check_user};
use accounts::records::{key, space, user};
use protocol::application::{Application, Release};
use protocol::certificate::UploadedCertificate;
use protocol::package::LayerVersion;
use protocol::{
    Alias, CorsRecord, Domain, EventSourceMapping, EventTypeRecord, Function, FunctionUrl,
    PublishedVersion, ScheduleRecord, SecretRecord, Subscription, Volume,
};

use crate::backup::kinds::{Kind, check_numbers};
use crate::guards::NUMBERS_PREFIX;
use crate::registry::tables::{TableKind, table_of};

/// The kinds that each node looks up by space and id only.
pub(crate) fn table_kinds() -> Vec<Box<dyn TableKind>> {
    vec![
        table_of::<Domain>(),
        table_of::<Application>(),
        table_of::<EventSourceMapping>(),
        table_of::<EventTypeRecord>(),
        table_of::<FunctionUrl>(),
        table_of::<ScheduleRecord>(),
        table_of::<SecretRecord>(),
        table_of::<Volume>(),
    ]
}

/// The exported kinds, in import order: each record comes after the records that it refers to.
pub(crate) const BACKUP_KINDS: [Kind; 26] = [
    Kind::account(user::PREFIX, check_user),
    // An import rebuilds the email index from the users.
    Kind::account(user::EMAILS_PREFIX, |_, _| Ok(())),
    Kind::account(key::PREFIX, check_key),
    Kind::plain(space::PREFIX, check_space),
    Kind::plain(crate::access::IMAGES_PREFIX, crate::stored_images::check),
    Kind::record::<SecretRecord>(),
    Kind::record::<UploadedCertificate>(),
    Kind::ACME,
    Kind::ALERT_TARGET,
    Kind::plain(crate::layers::NUMBERS_PREFIX, check_numbers),
    Kind::record::<LayerVersion>(),
    Kind::record::<Volume>(),
    Kind::record::<Function>(),
    Kind::plain(NUMBERS_PREFIX, check_numbers),
    Kind::record::<PublishedVersion>(),
    Kind::record::<Alias>(),
    Kind::record::<FunctionUrl>(),
    Kind::record::<Domain>(),
    Kind::plain(crate::domains::HOSTS_PREFIX, crate::domains::check_claim),
    Kind::record::<EventTypeRecord>(),
    Kind::record::<Subscription>(),
    Kind::record::<CorsRecord>(),
    Kind::record::<ScheduleRecord>(),
    Kind::record::<EventSourceMapping>(),
    Kind::record::<Release>(),
    Kind::record::<Application>(),
];
