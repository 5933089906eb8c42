//! `hearth function list`.

use protocol::function::{Provider, Text};
use protocol::{Function, Space};
use serde::Deserialize;
use serde_json::Value;

use crate::api::{Api, ApiPath, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::{List, text};

/// Prints the functions of the space, sorted by ID.
pub(crate) async fn run(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::functions(&options.space),
        member: "functions",
        none: format!(
            "space {} has no functions; `hearth function register` registers one",
            options.space
        ),
        heading: [
            "FUNCTION", "TYPE", "CONTRACT", "SLOTS", "MIN-MAX", "MEMORY", "TIMEOUT", "RUNS",
        ],
        row,
    };
    if options.json {
        return list.print(options, console).await;
    }
    let api = Api::config(options)?;
    let response = api.request(list.path.get()).await?;
    let mut records = response.list(list.member)?;
    if !records.is_empty() {
        Box::pin(use_live_scaling(&api, &options.space, &mut records)).await;
    }
    list.print_records(&records, console)
}

/// Replaces each application function's `scaling` with its live version's, because only that version has the minimum.
async fn use_live_scaling(api: &Api, space: &Space, records: &mut [Value]) {
    let listed = read(api, &paths::applications(space)).await;
    let Some(applications) = listed["applications"].as_array() else {
        return;
    };
    for record in records {
        let id = text(&record["functionId"]);
        let version = applications
            .iter()
            .find_map(|app| app["functions"][id.as_str()].as_u64());
        let Some((version, id)) = version.zip(id.parse().ok()) else {
            continue;
        };
        let live = read(api, &paths::version(space, &id, version)).await;
        let scaling = &live["function"]["scaling"];
        if scaling.is_object() {
            record["scaling"] = scaling.clone();
        }
    }
}

/// Returns null on failure: the node may not support applications, or a release may have just removed the version.
async fn read<T>(api: &Api, path: &ApiPath<T>) -> Value {
    let response = api.request(path.get()).await;
    let value = response.and_then(|response| response.json::<Value>());
    value.unwrap_or_default()
}

fn row(record: &Value) -> [String; 8] {
    let Ok(function) = Function::deserialize(record) else {
        let field = |name: &str| text(&record[name]);
        let unknown = String::new;
        return [
            field("functionId"),
            field("type"),
            unknown(),
            unknown(),
            unknown(),
            unknown(),
            unknown(),
            record["provider"].to_string(),
        ];
    };
    let limits = function.limits();
    let scaling = function.scaling();
    let is_pooled = function.is_pooled();
    let has_instances = function.contract().is_some();
    let mark = if function.is_paused() {
        " (paused)"
    } else {
        ""
    };
    [
        format!("{}{mark}", function.function_id),
        function.type_name().to_owned(),
        function
            .contract()
            .map(contract_name)
            .unwrap_or_default()
            .to_owned(),
        limits.concurrency.to_string(),
        if is_pooled {
            format!("{}-{}", scaling.min, scaling.max)
        } else {
            String::new()
        },
        if has_instances {
            format!("{} MiB", limits.memory_mb)
        } else {
            String::new()
        },
        protocol::time::format_duration(limits.timeout),
        runs(&function),
    ]
}

fn contract_name(contract: protocol::function::Contract) -> &'static str {
    match contract {
        protocol::function::Contract::Http => "http",
        protocol::function::Contract::Stdio => "stdio",
        protocol::function::Contract::Lambda => "lambda",
    }
}

/// What the function runs: an image, a command or a remote address.
fn runs(function: &Function) -> String {
    match &function.provider {
        Provider::Container(provider) if provider.command.is_empty() => provider.image.clone(),
        Provider::Container(provider) => {
            format!(
                "{} {}",
                provider.image,
                Text::strings(&provider.command).join(" ")
            )
        }
        Provider::Process(provider) => Text::strings(&provider.command).join(" "),
        Provider::Http(provider) => provider.url.clone(),
        Provider::AwsLambda(provider) => provider.arn.clone(),
        Provider::AwsKinesis(provider) => provider.stream_name.clone(),
        Provider::AwsFirehose(provider) => provider.delivery_stream_name.clone(),
        Provider::AwsSqs(provider) => provider.queue_url.clone(),
        Provider::GcloudFunction(provider) => provider.url.clone(),
        Provider::AzureFunction(provider) => provider.url.clone(),
        Provider::OpenWhisk(provider) => {
            let host = &provider.api_host;
            let action = &provider.action;
            format!("{host} {}/{action}", provider.namespace())
        }
    }
}
