//! Every API path that the CLI requests, with the type of its response.
//!
//! Where methods on one path return different types, the path has a second name, such as `new_release`.
//! A path without a type returns a `serde_json::Value`. Records such as functions and schedules stay untyped,
//! so that a kind or field added by a newer node does not break a whole listing.

use protocol::alert::{AlertTargetList, AlertTargetStatus};
use protocol::application::{ApplicationView, ReleasePlan, ReleaseView};
use protocol::execution::Retried;
use protocol::package::Digest;
use protocol::silence::{AddedSilence, SilenceList};
use protocol::workflow::Timeline;
use protocol::{
    AlertTargetName, AliasName, ApplicationName, Execution, ExecutionId, FunctionId, SilenceId,
    Space, VolumeName, api,
};

use super::{ApiPath, types};
use crate::credentials::IssuedTokens;

pub(crate) mod lambda;

/// Defines one function for each line of the form `name(parameters) -> Response = parent(arguments) / segments;`.
macro_rules! paths {
    ($($name:ident($($parameter:ident: $kind:ty),*) $(-> $response:ty)?
        = $parent:ident($($argument:ident),*) $(/ $segment:tt)*;)*) => {$(
        pub(crate) fn $name($($parameter: $kind),*) -> ApiPath<$($response)?> {
            self::$parent($($argument),*).join(&[$(&$segment),*])
        }
    )*};
}

/// The base URL itself, where the events API accepts events.
pub(crate) fn root() -> ApiPath {
    ApiPath::new(Vec::new())
}

/// A subscription's ID is already percent-encoded, so it must not be encoded again.
pub(crate) fn subscription(space: &Space, id: &str) -> ApiPath {
    subscriptions(space).ending_with_escaped(id)
}

// The config API: the node and the cluster.
paths! {
    v1() = root() / "v1";
    status() = v1() / "status";
    ready() = v1() / "ready";
    addresses() -> crate::context::Node = v1() / "addresses";
    capabilities() -> api::Capabilities = v1() / "capabilities";
    export() = v1() / "export";
    import() -> types::ImportSummary = v1() / "import";
    users() -> types::UserPage = v1() / "users";
    new_user() = users();
    user(id: &str) = users() / id;
    cluster_audit() -> types::AuditPage = v1() / "audit";
    cluster_volumes() -> api::VolumeList = v1() / "volumes";

    node_dead_letters() -> api::DeadLetters = v1() / "dead-letters";
    dead_letter(id: &str) -> api::DeadLetter = node_dead_letters() / id;
    delete_dead_letter(id: &str) = dead_letter(id);
    redrive_dead_letter(id: &str) = dead_letter(id) / "redrive";

    imported_images() -> types::ImageList = v1() / "images";
    import_images() -> types::ImportedImages = imported_images();
    imported_blob(sha256: Digest) = imported_images() / "blobs" / sha256;
    shared_images() -> types::SharedImages = imported_images() / "shared";
    share_image() -> types::SharedImage = shared_images();

    cluster() -> api::Cluster = v1() / "cluster";
    cluster_addresses() -> types::NodeList = cluster() / "addresses";
    authority() -> types::ClusterCa = cluster() / "authority";
    acme() = cluster() / "acme";
    activity() = cluster() / "activity";
    findings() -> api::Findings = cluster() / "findings";
    alert_targets() -> AlertTargetList = cluster() / "alerts";
    new_alert_target() -> AlertTargetStatus = alert_targets();
    alert_target(name: &AlertTargetName) = alert_targets() / name;
    test_alert_target(name: &AlertTargetName) -> AlertTargetStatus = alert_target(name) / "test";
    silences() -> SilenceList = cluster() / "silences";
    new_silence() -> AddedSilence = silences();
    silence(id: &SilenceId) = silences() / id;
    drain(node: &str) -> api::DrainRequested = cluster() / "nodes" / node / "drain";
    machines() -> api::Machines = cluster() / "machines";
    machine(node: &str) = machines() / node;
    rotate_secret() = cluster() / "rotation";
    key_rotation() -> api::KeyRotation = cluster() / "key-rotation";
    admin_token() -> api::AdminToken = cluster() / "admin-token";
    join_tokens() -> api::JoinTokens = cluster() / "tokens";
    new_join_token() -> api::JoinToken = join_tokens();
    join_token(id: &str) = join_tokens() / id;
    backups() -> api::BackupReport = cluster() / "backups";
    backup_schedule() -> api::BackupReport = backups() / "schedule";
    volume_password() -> api::VolumePassword = backups() / "password";
}

// The config API: one space.
paths! {
    spaces() -> types::SpaceList = v1() / "spaces";
    space(space: &Space) = spaces() / space;
    member(space: &Space, user: &str) = space(space) / "members" / user;
    viewer(space: &Space, user: &str) = space(space) / "viewers" / user;
    audit(space: &Space) -> types::AuditPage = space(space) / "audit";
    calls(space: &Space) -> types::CallList = space(space) / "calls";
    space_activity(space: &Space) = space(space) / "activity";
    logs(space: &Space) = space(space) / "logs";

    functions(space: &Space) = space(space) / "functions";
    function(space: &Space, id: &FunctionId) = functions(space) / id;
    function_logs(space: &Space, id: &FunctionId) = function(space, id) / "logs";
    scaling(space: &Space, id: &FunctionId) -> api::FunctionScaling = function(space, id) / "scaling";
    deploy_function(space: &Space, id: &FunctionId) = function(space, id) / "deploy";
    restart_function(space: &Space, id: &FunctionId) -> api::Restarted = function(space, id) / "restart";
    pause_function(space: &Space, id: &FunctionId) = function(space, id) / "pause";
    resume_function(space: &Space, id: &FunctionId) = function(space, id) / "resume";
    run_command(space: &Space, id: &FunctionId) = function(space, id) / "run";
    exec_command(space: &Space, id: &FunctionId) = function(space, id) / "exec";
    connect(space: &Space, id: &FunctionId) = function(space, id) / "connect";
    versions(space: &Space, id: &FunctionId) -> types::VersionList = function(space, id) / "versions";
    new_version(space: &Space, id: &FunctionId) -> types::VersionSummary = versions(space, id);
    version(space: &Space, id: &FunctionId, number: impl std::fmt::Display) = versions(space, id) / number;
    aliases(space: &Space, id: &FunctionId) = function(space, id) / "aliases";
    alias(space: &Space, id: &FunctionId, name: &AliasName) = aliases(space, id) / name;
    roll_back_alias(space: &Space, id: &FunctionId, name: &AliasName) = alias(space, id, name) / "rollback";

    space_findings(space: &Space) -> api::Findings = space(space) / "findings";
    applications(space: &Space) -> types::Applications = space(space) / "applications";
    application(space: &Space, app: &ApplicationName) -> ApplicationView = applications(space) / app;
    releases(space: &Space, app: &ApplicationName) -> types::Releases = application(space, app) / "releases";
    new_release(space: &Space, app: &ApplicationName) -> ReleasePlan = releases(space, app);
    release(space: &Space, app: &ApplicationName, number: u64) -> ReleaseView = releases(space, app) / number;
    roll_back(space: &Space, app: &ApplicationName) -> ReleasePlan = application(space, app) / "rollback";
    restart_application(space: &Space, app: &ApplicationName) -> api::Restarted = application(space, app) / "restart";

    executions(space: &Space) -> api::Executions = space(space) / "executions";
    execution(space: &Space, id: ExecutionId) -> Execution = executions(space) / id;
    execution_result(space: &Space, id: ExecutionId) = execution(space, id) / "result";
    execution_results(space: &Space) = executions(space) / "results";
    timeline(space: &Space, id: ExecutionId) -> Timeline = execution(space, id) / "operations";
    retry_execution(space: &Space, id: ExecutionId) -> Retried = execution(space, id) / "retry";
    delete_execution(space: &Space, id: ExecutionId) = execution(space, id) / "delete";
    resume_execution(space: &Space, id: ExecutionId) = execution(space, id) / "resume";
    groups(space: &Space) = space(space) / "groups";
    cancel_groups(space: &Space) -> api::GroupsCancelled = groups(space) / "cancel";
    grouped_events(space: &Space) -> api::GroupedEvents = groups(space) / "events";
    grouped_event(space: &Space, id: &str) -> api::GroupedEvent = grouped_events(space) / id;
    retry_grouped_event(space: &Space, id: &str) -> api::GroupedEvent = grouped_event(space, id) / "retry";
    callback(space: &Space, id: &str) = executions(space) / "callbacks" / id;
    complete_callback(space: &Space, id: &str) = callback(space, id) / "succeed";
    fail_callback(space: &Space, id: &str) = callback(space, id) / "fail";
    callback_heartbeat(space: &Space, id: &str) = callback(space, id) / "heartbeat";

    dead_letters(space: &Space) -> types::DeadLetterSearch = space(space) / "dead-letters";
    redrive_dead_letters(space: &Space) -> types::DeadLetterUpdate = dead_letters(space) / "redrive";
    purge_dead_letters(space: &Space) -> types::DeadLetterUpdate = dead_letters(space) / "delete";

    subscriptions(space: &Space) = space(space) / "subscriptions";
    event_steps(space: &Space) -> types::EventSteps = space(space) / "events";
    event_types(space: &Space) = space(space) / "eventtypes";
    event_type(space: &Space, name: &str) = event_types(space) / name;
    schedules(space: &Space) = space(space) / "schedules";
    schedule(space: &Space, id: &str) = schedules(space) / id;
    run_schedule(space: &Space, id: &str) -> api::ScheduleRun = schedule(space, id) / "run";
    secrets(space: &Space) = space(space) / "secrets";
    secret(space: &Space, name: &str) = secrets(space) / name;
    restore_secret(space: &Space, name: &str) = secret(space, name) / "restore";
    trust_rules(space: &Space) = space(space) / "trust-rules";
    trust_rule(space: &Space, name: &str) = trust_rules(space) / name;
    domains(space: &Space) = space(space) / "domains";
    domain(space: &Space, name: &str) = domains(space) / name;
    certificates(space: &Space) = space(space) / "certificates";
    certificate(space: &Space, host: &str) = certificates(space) / host;
    retry_certificate(space: &Space, host: &str) = certificate(space, host) / "retry";

    images(space: &Space) -> types::ImageList = space(space) / "images";
    archive(space: &Space, sha256: Digest) = space(space) / "archives" / sha256;
    blob(space: &Space, sha256: Digest) = space(space) / "blobs" / sha256;
    missing_blobs(space: &Space) -> types::MissingBlobs = space(space) / "missing-blobs";
    pull_image(space: &Space) -> protocol::image::PulledImage = images(space) / "pull";
    build_support(space: &Space) -> protocol::build::BuildSupport = images(space) / "build";
    build_step(space: &Space) = images(space) / "build";

    volumes(space: &Space) -> api::VolumeList = space(space) / "volumes";
    volume(space: &Space, name: &VolumeName) = volumes(space) / name;
    volume_backups(space: &Space, name: &VolumeName) -> api::VolumeBackups = volume(space, name) / "backups";
    back_up_volume(space: &Space, name: &VolumeName) -> api::VolumeOperation = volume_backups(space, name);
    restore_volume(space: &Space, name: &VolumeName) -> api::VolumeOperation = volume(space, name) / "restore";
    move_volume(space: &Space, name: &VolumeName) -> api::VolumeOperation = volume(space, name) / "move";
    volume_operation(space: &Space, id: &str) -> api::VolumeOperation = space(space) / "volume-operations" / id;
}

// The functions API: invocations and accounts.
paths! {
    invoke() = root() / "invoke";
    invoke_batch() -> api::BatchResults = invoke() / "batch";

    api_v1() = root() / "api" / "v1";
    init_admin() = api_v1() / "admin" / "init";
    recover_admin() = api_v1() / "admin" / "recover";
    keys() = api_v1() / "keys";
    key(id: &str) = keys() / id;
    accounts() = api_v1() / "users";
    login() -> IssuedTokens = accounts() / "login";
    refresh_login() -> IssuedTokens = accounts() / "refresh";
    logout() = accounts() / "logout";
    me() = accounts() / "me";
    password() = me() / "password";
    oidc() = api_v1() / "oidc";
    oidc_start() -> types::SignInStarted = oidc() / "start";
    oidc_token() -> IssuedTokens = oidc() / "token";
    oidc_exchange() -> types::ExchangedToken = oidc() / "exchange";
}
