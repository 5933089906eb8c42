//! `hearth space …`: lists spaces, and shows and changes the settings of one.

use clap::{Args, Subcommand};
use protocol::Space;
use reqwest::header::ETAG;
use serde_json::{Map, Value, json};

use crate::api::types::SpaceList;
use crate::api::{Api, ApiPath, Call, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records;

#[derive(Debug, Clone, Subcommand)]
pub enum SpaceCommand {
    /// List the non-empty spaces that you can access
    List,

    /// Print the space's event access, limits, groups and allowed domains as JSON
    Get,

    /// Change the space's event access, limits, groups and allowed domains
    Set(SetArgs),
}

#[derive(Debug, Clone, Args)]
pub struct SetArgs {
    /// Who may emit events to the space: anyone (`open`) or only its members (`authenticated`)
    #[arg(long, value_name = "WHO", value_parser = ["open", "authenticated"])]
    events: Option<String>,

    #[command(flatten)]
    limits: LimitArgs,

    /// Maximum number of functions in the space
    #[arg(long, value_name = "N")]
    functions: Option<u32>,

    /// Maximum number of queued events and invocations in the space
    #[arg(long, value_name = "N")]
    queued: Option<u32>,

    /// Maximum total size of the space's volumes, in MiB
    #[arg(long, value_name = "N")]
    volumes_mb: Option<u32>,

    /// Maximum memory that members can give to instances that are never evicted, in MiB [default: half of the smallest
    /// node]
    #[arg(long, value_name = "N")]
    protected_mb: Option<u32>,

    /// Host names that members may use as domains, such as `shop.org,*.example.com`; replaces the list, and '' clears
    /// it
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    domains: Option<Vec<String>>,

    /// Identity provider groups whose users become members at their next sign-in, such as `dev,ops`; repeat the option
    /// for LDAP names. Replaces the list, and '' clears it. The users of a removed group lose access at once
    #[arg(long, value_name = "GROUPS")]
    member_groups: Option<Vec<String>>,

    /// Groups whose users become viewers; same format as --member-groups
    #[arg(long, value_name = "GROUPS")]
    viewer_groups: Option<Vec<String>>,
}

/// Limits of a space (invocations) or a user (requests).
#[derive(Debug, Clone, Args)]
pub(crate) struct LimitArgs {
    /// Maximum calls per second across the cluster
    #[arg(long, value_name = "N")]
    rate: Option<u32>,

    /// Number of calls that --rate allows in a burst [default: one second's worth]
    #[arg(long, value_name = "N", requires = "rate")]
    burst: Option<u32>,

    /// Maximum concurrent calls across the cluster
    #[arg(long, value_name = "N")]
    concurrent: Option<u32>,

    /// Remove all limits, except those that this command sets
    #[arg(long)]
    no_limits: bool,
}

impl LimitArgs {
    /// Adds `limits` to the `body` of a change, from these options and `more`, and returns the request. The API replaces all
    /// limits, so the others are read from the record at `path`, which must not change meanwhile. Returns `None` if the body
    /// stays empty.
    pub(crate) async fn change(
        &self,
        options: &Options,
        path: &ApiPath,
        more: &[(&str, Option<u32>)],
        mut body: Map<String, Value>,
    ) -> Result<Option<Call>, Failure> {
        let mut call = path.patch();
        let concurrent = ("concurrent", self.concurrent);
        let named = std::iter::once(&concurrent).chain(more);
        let named = Vec::from_iter(named.filter_map(|(name, limit)| Some((*name, (*limit)?))));
        let mut limits = Value::Object(Map::new());
        if !self.no_limits {
            if named.is_empty() && self.rate.is_none() {
                return Ok((!body.is_empty()).then(|| call.json(&body)));
            }
            let read = Api::config(options)?.request(path.get()).await?;
            if let Some(tag) = read.headers.get(ETAG) {
                call = call.header("if-match", tag);
            }
            let current: Value = read.json()?;
            if current["limits"].is_object() {
                limits = current["limits"].clone();
            }
        }
        for (name, limit) in named {
            limits[name] = limit.into();
        }
        for (name, limit) in [("perSecond", self.rate), ("burst", self.burst)] {
            if let Some(limit) = limit {
                limits["rate"][name] = limit.into();
            }
        }
        body.insert("limits".to_owned(), limits);
        Ok(Some(call.json(&body)))
    }
}

/// Fails if the space is known to have no records. Spaces are created on first use, so the API accepts a misspelled name.
pub(crate) async fn require_existing(options: &Options, space: &Space) -> Result<(), Failure> {
    let list = Api::config(options)?.fetch(paths::spaces().get()).await;
    if list.is_ok_and(|list| !list.spaces.iter().any(|name| name == space.as_str())) {
        let message = format!("space {space} is empty or does not exist");
        return Err(
            Failure::new(Exit::Failed, message).hint("`hearth space list` shows your spaces")
        );
    }
    Ok(())
}

pub(crate) async fn run(
    options: &Options,
    command: &SpaceCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        SpaceCommand::List => list(options, console).await,
        SpaceCommand::Get => {
            let path = paths::space(&options.space);
            records::get(options, path.get(), console).await
        }
        SpaceCommand::Set(args) => set(options, args, console).await,
    }
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let call = paths::spaces().get();
    let SpaceList { mut spaces } = Api::config(options)?.fetch(call).await?;
    if let Some(only) = options.explicit_space() {
        spaces.retain(|space| space == only.as_str());
    }
    if options.json {
        return Ok(console.json(&json!({ "spaces": spaces }).to_string())?);
    }
    if spaces.is_empty() {
        writeln!(
            console.err,
            "no spaces to list; a space appears here once it has functions or other records and you can access it"
        )?;
    }
    Ok(console.text(&spaces.join("\n"))?)
}

async fn set(options: &Options, args: &SetArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let more = [
        ("functions", args.functions),
        ("queued", args.queued),
        ("volumesMb", args.volumes_mb),
        ("protectedMb", args.protected_mb),
    ];
    let mut body = Map::new();
    let events = args.events.clone().map(Value::from);
    body.extend(events.map(|events| ("events".to_owned(), events)));
    let lists = [
        ("domains", &args.domains),
        ("memberGroups", &args.member_groups),
        ("viewerGroups", &args.viewer_groups),
    ];
    for (field, names) in lists {
        let Some(names) = names else { continue };
        // The commas of an LDAP name, such as `CN=Dev,DC=corp`, are part of it.
        let names = names
            .iter()
            .flat_map(|list| {
                let is_ldap = list.contains('=');
                list.split(move |letter| letter == ',' && !is_ldap)
            })
            .map(str::trim);
        body.insert(
            field.to_owned(),
            names.filter(|name| !name.is_empty()).collect(),
        );
    }
    let path = paths::space(&options.space);
    let call = args.limits.change(options, &path, &more, body).await?;
    let call =
        call.ok_or_else(|| Failure::usage("no change given: see hearth space set --help"))?;
    let response = Api::config(options)?.request(call).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let set: Value = response.json()?;
    let events = set["events"].as_str().unwrap_or_default();
    let limits = shown(&set["limits"]);
    let lists: String = lists
        .iter()
        .filter_map(|(field, _)| Some(format!(", {field} {}", set.get(field)?)))
        .collect();
    Ok(console.text(&format!(
        "space {}: events {events}, limits {limits}{lists}",
        options.space
    ))?)
}

pub(crate) fn shown(limits: &Value) -> String {
    match limits.as_object() {
        Some(_) => limits.to_string(),
        None => "default".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn empty_list_is_explained_on_stderr() {
        let server = Server::new(&[("200 OK", &[], r#"{"spaces":[]}"#)]);
        let outcome = server.run("space list");
        check_ok(&outcome, "");
        assert!(outcome.err.contains("no spaces to list"), "{outcome:?}");
    }

    #[test]
    fn only_named_limits_change() {
        let current = r#"{"limits":{"concurrent":3,"rate":{"burst":8,"perSecond":5}}}"#;
        for (line, expected) in [
            (
                "space set --queued 9",
                r#"{"concurrent":3,"queued":9,"rate":{"burst":8,"perSecond":5}}"#,
            ),
            (
                "admin set-limits 7 --rate 6",
                r#"{"concurrent":3,"rate":{"burst":8,"perSecond":6}}"#,
            ),
            ("space set --no-limits --queued 9", r#"{"queued":9}"#),
        ] {
            let server = Server::new(&[("200 OK", &[], current)]);
            assert_eq!(server.run(line).code, 0);
            assert_eq!(
                server.last_request().body,
                format!(r#"{{"limits":{expected}}}"#)
            );
        }
    }

    #[test]
    fn limits_are_replaced_only_as_they_were_read() {
        for line in ["space set --queued 9", "admin set-limits 7 --rate 6"] {
            let server = Server::new(&[("200 OK", &["etag: \"5\""], "{}")]);
            assert_eq!(server.run(line).code, 0);
            assert_eq!(server.last_request().header("if-match"), Some("\"5\""));
        }
    }

    #[test]
    fn unreadable_limits_are_not_replaced() {
        let server = Server::new(&[("403 Forbidden", &[], "{}"), ("200 OK", &[], "{}")]);
        assert_eq!(server.run("space set --queued 9").code, 77);
        assert_eq!(server.request().line, "GET /v1/spaces/default");
    }

    #[test]
    fn clearing_a_list_causes_no_warning() {
        let server = Server::new(&[
            ("200 OK", &[], r#"{"memberGroups":["dev"]}"#),
            ("200 OK", &[], "{}"),
        ]);
        let outcome = server.run("space set --member-groups=");
        assert_eq!((outcome.code, outcome.err.as_str()), (0, ""));
    }
}
