//! Classifies every record field as harmless or privileged. The test parses the source code, so it fails until each new
//! field, provider or kind of record is listed here. `member_fields.rs` separately lists what members may change on a
//! privileged function.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use Decision::{Checked, Harmless};

enum Decision {
    /// The field only affects the record's space and container, or only the node sets it.
    Harmless,
    /// The field can reach the machine, other spaces or the node's credentials. The string is the start of its row in
    /// the table of privileged fields in docs/operate/security.md.
    Checked(&'static str),
}

const PROCESS: Decision = Checked("`type`: `process`");
const CAPABILITIES: Decision = Checked("`sandbox.capabilities`");
const USER_NAMESPACE: Decision = Checked("`sandbox.userNamespace`");
const TIMEOUTS: Decision = Checked("`limits.startTimeoutSeconds`");
const SECRET: Decision = Checked("the value of a secret");
const VOLUMES: Decision = Checked("`volumes`");
const IMAGE: Decision = Checked("`provider.image`");
const ARCHIVE: Decision = Checked("`provider.package`");
const SYSTEM_EVENTS: Decision = Checked("`event` of a subscription");
const URL: Decision = Checked("URLs");
const AWS: Decision = Checked("AWS resources");
const PUBLIC_URL: Decision = Checked("`AuthType`");
const HOST: Decision = Checked("`name` of a domain");
const ACCOUNT: Decision = Checked("role, spaces and limits");
const KEY: Decision = Checked("scopes and spaces");

/// Each row lists `FILE::TYPE`, a decision, and the fields or variants that it covers.
#[rustfmt::skip]
const DECISIONS: &[(&str, Decision, &str)] = &[
    ("alerting::AlertingSpec", Harmless, "enabled failed_percent failures_min"),
    ("application::RecordChange", Harmless, "action kind name fields"),
    ("application::VersionCheck", Harmless, "Health Responds Invoke"),
    ("aws::AwsCredentials", Harmless, "aws_access_key_id aws_secret_access_key aws_session_token"),
    ("aws::AwsFirehoseProvider", URL, "endpoint"),
    ("aws::AwsFirehoseProvider", AWS, "delivery_stream_name region credentials"),
    ("aws::AwsKinesisProvider", URL, "endpoint"),
    ("aws::AwsKinesisProvider", AWS, "stream_name region credentials"),
    ("aws::AwsLambdaProvider", URL, "endpoint"),
    ("aws::AwsLambdaProvider", AWS, "arn region credentials"),
    ("aws::AwsSqsProvider", URL, "queue_url endpoint"),
    ("aws::AwsSqsProvider", AWS, "region credentials"),
    ("backoff::BackoffSpec", Harmless, "initial_seconds max_seconds"),
    ("cloud::AzureFunctionProvider", URL, "url"),
    ("cloud::AzureFunctionProvider", Harmless, "function_key"),
    ("cloud::GcloudFunctionProvider", URL, "url service_account_key"),
    ("cloud::GcloudFunctionProvider", Harmless, "audience"),
    ("cloud::OpenWhiskProvider", URL, "api_host"),
    ("cloud::OpenWhiskProvider", Harmless, "namespace action key"),
    ("cors::CorsRecord", Harmless, "space cors_id method path allowed_origins allowed_methods allowed_headers allow_credentials"),
    ("cors::CorsRecord", Harmless, "metadata"),
    ("delivery::DeliverySpec", Harmless, "idempotent attempts max_age_seconds retry_on backoff on_success on_failure hops_max"),
    ("delivery::DeliverySpec", Harmless, "concurrent_per_group retry_in_workflows"),
    ("destination::Destination", URL, "Url"),
    ("destination::Destination", AWS, "Arn"),
    ("destination::Destination", Harmless, "Function Event"),
    ("domain::BasicAuth", Harmless, "user secret"),
    ("domain::Domain", HOST, "name redirect_to"),
    ("domain::Domain", Harmless, "space function_id alias authorizer_id jwt debug_headers basic_auth public compress buffer timeout_scope unmet"),
    ("durable::DurableSpec", Harmless, "execution_timeout_seconds retention_days"),
    ("event_source::EventSourceMapping", AWS, "queue"),
    ("event_source::EventSourceMapping", Harmless, "space uuid function_id qualifier enabled batch_size window_seconds"),
    ("event_source::EventSourceMapping", Harmless, "concurrency_max reports_item_failures filters metrics tags modified_at_ms"),
    ("event_type::EventTypeRecord", Harmless, "space name authorizer_id metadata"),
    ("function::ContainerProvider", IMAGE, "image digest"),
    ("function::ContainerProvider", ARCHIVE, "package"),
    ("function::ContainerProvider", Harmless, "contract port ports all_ports aliases port_variable entrypoint command working_directory env secrets secret_files"),
    ("function::Function", Harmless, "space function_id version provider limits scaling delivery sandbox placement event_format metadata"),
    ("function::Function", Harmless, "durable worker health health_host health_command log_output alerting affinity needs paused_at_ms resumed_at_ms"),
    ("function::Function", VOLUMES, "volumes"),
    ("function::HttpProvider", URL, "url headers"),
    ("function::ProcessProvider", PROCESS, "command contract env secrets"),
    ("function::Provider", PROCESS, "Process"),
    ("function::Provider", IMAGE, "Container"),
    ("function::Provider", AWS, "AwsLambda AwsKinesis AwsFirehose AwsSqs"),
    ("function::Provider", URL, "Http GcloudFunction AzureFunction OpenWhisk"),
    ("function_url::Cors", Harmless, "allow_credentials allow_headers allow_methods allow_origins expose_headers max_age"),
    ("function_url::FunctionUrl", PUBLIC_URL, "auth_type"),
    ("function_url::FunctionUrl", Harmless, "space function_id alias url_id invoke_mode cors created_at_ms modified_at_ms"),
    ("headers::HeaderSource", Harmless, "Text Secret"),
    ("headers::SecretHeader", Harmless, "secret prefix"),
    ("jwt::JwtRequirement", URL, "issuer jwks_url"),
    ("jwt::JwtRequirement", Harmless, "audience scopes claims from origins"),
    ("jwt::TokenLocation", Harmless, "Header Cookie"),
    ("key::Record", KEY, "scopes spaces"),
    ("key::Record", Harmless, "name hash created_at_ms expires_at_ms aws sealed_secret"),
    ("limits::LimitsSpec", Harmless, "memory_mb shm_mb disk_mb threads cpus timeout_ms concurrency body_bytes rate concurrent"),
    ("limits::LimitsSpec", TIMEOUTS, "start_timeout_seconds stop_timeout_seconds"),
    ("package::Archive", ARCHIVE, "sha256 size unpacked_size"),
    ("package::LayerUse", Harmless, "name version content"),
    ("package::LayerVersion", Harmless, "space name version content published_at_ms description license runtimes architectures policy"),
    ("package::Package", Harmless, "runtime code layers"),
    ("quota::RateSpec", Harmless, "per_second burst"),
    ("quota::SpaceLimits", ACCOUNT, "rate concurrent functions queued volumes_mb protected_mb"),
    ("quota::UserLimits", ACCOUNT, "rate concurrent"),
    ("release::Application", Harmless, "space name last_release live functions versions domains subscriptions schedules claim"),
    ("release::Application", Harmless, "releases retained"),
    ("release::ApplicationClaim", Harmless, "lease release adopting leftovers starts_workers started"),
    ("release::Release", Harmless, "space application number author commit created_at_ms restores previous functions changes"),
    ("release::Release", Harmless, "has_served error error_field output cron_functions"),
    ("release::ReleasedFunction", PROCESS, "command"),
    ("release::ReleasedFunction", Harmless, "record version check has_job_trial uses_entrypoint domains subscriptions schedules"),
    ("release::ReleasedFunction", Harmless, "temporary image_volumes"),
    ("sandbox::SandboxSpec", CAPABILITIES, "capabilities"),
    ("sandbox::SandboxSpec", USER_NAMESPACE, "user_namespace"),
    ("sandbox::SandboxSpec", Harmless, "read_only_root network user init short_names"),
    ("scaling::ScalingSpec", Harmless, "min max idle_seconds freeze sleep"),
    ("schedule::ScheduleRecord", Harmless, "space schedule_id cron time_zone every function_id event_type data missed enabled"),
    ("schedule::ScheduleRecord", Harmless, "alias overlap metadata"),
    ("certificate::UploadedCertificate", Harmless, "space host chain sealed version"),
    ("secret::PreviousValue", SECRET, "sealed"),
    ("secret::PreviousValue", Harmless, "replaced_by expires_at_ms"),
    ("secret::SecretRecord", SECRET, "sealed previous"),
    ("secret::SecretRecord", Harmless, "space name version follows created_at_ms updated_at_ms"),
    ("secret::SecretUse", Harmless, "name env file path"),
    ("space::SpaceSettings", ACCOUNT, "events limits domains member_groups viewer_groups trust_rules restricted_trust_rules"),
    ("space::SpaceSettings", Harmless, "rest"),
    ("subscription::Cors", Harmless, "origins methods headers allow_credentials"),
    ("subscription::DeliverySpec", Harmless, "attempts max_age_seconds retry_on when_full"),
    ("subscription::OneOrMany", Harmless, "One Many"),
    ("subscription::Subscription", SYSTEM_EVENTS, "event"),
    ("subscription::Subscription", Harmless, "space subscription_id mode function_id method path cors authorizer_id metadata filter"),
    ("subscription::Subscription", Harmless, "alias delivery jwt unmet"),
    ("template::Text", Harmless, "Plain template"),
    ("trust_rule::TrustRule", ACCOUNT, "name id issuer audience subject repository_id branch tag environment triggers workflow"),
    ("user::Identity", Harmless, "issuer subject"),
    ("user::Record", ACCOUNT, "role spaces viewer_spaces limits"),
    ("user::Record", Harmless, "email label password identity recovered_at_ms state created_at_ms rest"),
    ("version::Alias", Harmless, "space function_id name description target previous"),
    ("version::Canary", Harmless, "header value version"),
    ("version::PublishedVersion", Harmless, "version description function published_at_ms digest release"),
    ("version::Qualifier", Harmless, "Version Alias"),
    ("version::Target", Harmless, "version weights canary"),
    ("volume::Volume", Harmless, "space name function_id size_mb node_id node_name disk generation is_initialized created_at_ms"),
    ("volume::Volume", Harmless, "first_starts hostnames shared_resizes"),
    ("volume::Volume", VOLUMES, "is_privileged shared_with"),
    ("volumes::VolumeSpec", VOLUMES, "path shared seed"),
    ("volumes::VolumeSpec", Harmless, "size_mb"),
];

/// The records that are not a `protocol::Record`, and that requests can write.
const ACCOUNT_RECORDS: [&str; 3] = ["user::Record", "key::Record", "space::SpaceSettings"];

/// A struct or an enum in the sources.
struct Definition {
    file: String,
    name: String,
    /// The names and types of its fields, or of its variants that hold a value.
    fields: Vec<(String, String)>,
}

impl Definition {
    fn path(&self) -> String {
        format!("{}::{}", self.file, self.name)
    }
}

fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path)
}

/// The name and the text of each file below a directory.
fn sources(dir: &Path) -> Vec<(String, String)> {
    let paths = fs::read_dir(dir).unwrap();
    let read = |path: PathBuf| {
        if path.is_dir() {
            sources(&path)
        } else {
            let name = path.file_stem().unwrap().to_string_lossy().into_owned();
            vec![(name, fs::read_to_string(&path).unwrap())]
        }
    };
    paths
        .flat_map(|entry| read(entry.unwrap().path()))
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty())
}

/// Parses the type definitions in a file, which must be formatted by rustfmt.
fn definitions(file: &str, text: &str) -> Vec<Definition> {
    let mut found = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let mut head = words(line).skip_while(|word| !["struct", "enum"].contains(word));
        let Some(name) = head.nth(1) else { continue };
        if !line.starts_with("pub") || !line.ends_with('{') {
            continue;
        }
        let body = lines.by_ref().take_while(|line| *line != "}");
        let fields = body.filter_map(|line| {
            let line = line.trim_start().trim_start_matches("pub(crate) ");
            let (name, kind) = line.trim_start_matches("pub ").split_once([':', '('])?;
            (words(name).next() == Some(name)).then(|| (name.to_owned(), kind.to_owned()))
        });
        found.push(Definition {
            file: file.to_owned(),
            name: name.to_owned(),
            fields: fields.collect(),
        });
    }
    found
}

/// The fields of all records and of the types within them, as `FILE::TYPE.FIELD`.
fn record_fields() -> BTreeSet<String> {
    let dirs = ["protocol/src", "crates/accounts/src/records"].map(project_file);
    let files: Vec<_> = dirs.iter().flat_map(|dir| sources(dir)).collect();
    let all = files
        .iter()
        .flat_map(|(file, text)| definitions(file, text));
    let all: Vec<_> = all.collect();
    let is_record = |definition: &&Definition| {
        let implementation = format!("Record for {} {{", definition.name);
        ACCOUNT_RECORDS.contains(&definition.path().as_str())
            || files.iter().any(|(_, text)| text.contains(&implementation))
    };
    let mut pending: Vec<_> = all.iter().filter(is_record).collect();
    let mut fields = BTreeSet::new();
    while let Some(outer) = pending.pop() {
        for (field, kind) in &outer.fields {
            if !fields.insert(format!("{}.{field}", outer.path())) {
                continue;
            }
            for word in words(kind) {
                let named = all.iter().filter(|definition| definition.name == word);
                match named
                    .clone()
                    .find(|definition| definition.file == outer.file)
                {
                    Some(own) => pending.push(own),
                    None => pending.extend(named),
                }
            }
        }
    }
    fields
}

#[test]
fn every_field_of_every_record_has_a_decision() {
    let decided = DECISIONS
        .iter()
        .flat_map(|(path, _, fields)| words(fields).map(move |field| format!("{path}.{field}")));
    let decided = decided.collect::<BTreeSet<_>>();
    let fields = record_fields();
    let undecided: Vec<_> = fields.difference(&decided).collect();
    assert!(
        undecided.is_empty(),
        "decide whether these fields reach the machine, other spaces or a credential of the node, and add them to DECISIONS: {undecided:#?}"
    );
    let gone: Vec<_> = decided.difference(&fields).collect();
    assert!(gone.is_empty(), "no record has these fields: {gone:#?}");
}

#[test]
fn checked_fields_are_documented() {
    let page = fs::read_to_string(project_file("docs/operate/security.md")).unwrap();
    for (path, decision, fields) in DECISIONS {
        if let Checked(row) = decision {
            let is_listed = page.contains(&format!("\n| {row}"));
            assert!(is_listed, "{path} {fields}: no row begins with {row}");
        }
    }
}
