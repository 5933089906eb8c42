//! The paths of the AWS Lambda API. They are strings, because `hearth migrate` also signs and sends them to AWS.

use std::fmt::Display;

use crate::api::ApiPath;

pub(crate) const FUNCTIONS: &str = "/2015-03-31/functions";
pub(crate) const MAPPINGS: &str = "/2015-03-31/event-source-mappings";
pub(crate) const LAYERS: &str = "/2018-10-31/layers";
pub(crate) const TAGS: &str = "/2017-03-31/tags";

pub(crate) const ALIASES: Subresource = Subresource("2015-03-31", "aliases");
pub(crate) const CODE: Subresource = Subresource("2015-03-31", "code");
pub(crate) const CONFIGURATION: Subresource = Subresource("2015-03-31", "configuration");
pub(crate) const POLICY: Subresource = Subresource("2015-03-31", "policy");
pub(crate) const VERSIONS: Subresource = Subresource("2015-03-31", "versions");
pub(crate) const PUT_CONCURRENCY: Subresource = Subresource("2017-10-31", "concurrency");
pub(crate) const GET_CONCURRENCY: Subresource = Subresource("2019-09-30", "concurrency");
pub(crate) const INVOKE_CONFIG: Subresource = Subresource("2019-09-25", "event-invoke-config");
pub(crate) const INVOKE_CONFIGS: Subresource =
    Subresource("2019-09-25", "event-invoke-config/list");
pub(crate) const PROVISIONED: Subresource = Subresource("2019-09-30", "provisioned-concurrency");
pub(crate) const URL: Subresource = Subresource("2021-10-31", "url");
pub(crate) const RECURSION: Subresource = Subresource("2024-08-31", "recursion-config");

/// A resource below a function: its API version and its name.
pub(crate) struct Subresource(&'static str, &'static str);

impl Subresource {
    /// Returns the path of this resource for a function given as `NAME` or `NAME:QUALIFIER`.
    pub(crate) fn of(self, function: &str) -> String {
        let Self(version, resource) = self;
        match function.split_once(':') {
            Some((name, qualifier)) => {
                format!("/{version}/functions/{name}/{resource}?Qualifier={qualifier}")
            }
            None => format!("/{version}/functions/{function}/{resource}"),
        }
    }
}

pub(crate) fn function(name: &str) -> String {
    item(FUNCTIONS, name)
}

pub(crate) fn version(name: &str, number: &str) -> String {
    format!("{}?Qualifier={number}", function(name))
}

pub(crate) fn layer_versions(layer: &str) -> String {
    format!("{LAYERS}/{layer}/versions")
}

pub(crate) fn item(collection: &str, id: impl Display) -> String {
    format!("{collection}/{id}")
}

/// Converts one of these paths, without its query, for a request to the cluster.
pub(crate) fn in_cluster(path: &str) -> ApiPath {
    ApiPath::new(path.split('/').skip(1).map(str::to_owned).collect())
}
