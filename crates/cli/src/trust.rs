//! `hearth trust …`: manages the rules that let CI jobs obtain tokens for a space.

use clap::{Args, Subcommand};
use protocol::TrustRule;
use serde_json::{Value, json};

use crate::api::{Api, default_audience, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::{self, List, confirm, text};

#[derive(Debug, Clone, Subcommand)]
pub enum TrustCommand {
    /// Let a repository's CI jobs act as members of the space (admins only)
    Add(Box<AddArgs>),

    /// List the space's trust rules
    List,

    /// Remove a trust rule and revoke its tokens (admins only)
    Remove {
        /// Name of the rule
        #[arg(value_name = "NAME")]
        name: String,
    },
}

#[derive(Debug, Clone, Args)]
pub struct AddArgs {
    /// Name of the rule
    #[arg(value_name = "NAME")]
    name: String,

    /// Issuer of the jobs' tokens: `github`, `gitlab`, or a URL
    #[arg(long, value_name = "ISSUER")]
    issuer: String,

    /// Required token audience [default: the config API URL that this command uses]
    #[arg(long, value_name = "AUDIENCE")]
    audience: Option<String>,

    /// Numeric ID of the repository or project; requires --branch, --tag or --environment
    #[arg(long, value_name = "ID", required_unless_present = "subject")]
    repository_id: Option<String>,

    /// Allow only jobs on this branch
    #[arg(long, value_name = "NAME", conflicts_with = "tag")]
    branch: Option<String>,

    /// Allow only jobs on this tag; a trailing `*` matches any suffix
    #[arg(long, value_name = "NAME")]
    tag: Option<String>,

    /// Allow only jobs in this deployment environment
    #[arg(long, value_name = "NAME")]
    environment: Option<String>,

    /// Allow only jobs that these events start, such as `push,workflow_run` [default: push, manual, scheduled and
    /// release jobs]
    #[arg(long, value_name = "EVENTS", value_delimiter = ',')]
    triggers: Option<Vec<String>>,

    /// Allow only jobs of this workflow file, such as `.github/workflows/deploy.yml`
    #[arg(long, value_name = "PATH")]
    workflow: Option<String>,

    /// Exact subject of the jobs' tokens, for any CI service
    #[arg(long, value_name = "SUBJECT")]
    subject: Option<String>,
}

pub(crate) async fn run(
    options: &Options,
    command: &TrustCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let path = paths::trust_rules(space);
    match command {
        TrustCommand::Add(args) => {
            let rule = args.clone().into_rule(options);
            rule.check().map_err(Failure::usage)?;
            let call = path.post().json(&json!(rule));
            let response = Api::config(options)?.request(call).await?;
            let message = format!(
                "added {} to space {space}, for tokens with the audience {}",
                rule.name, rule.audience
            );
            confirm(options, &response, &message, console)
        }
        TrustCommand::List => {
            let list = List {
                path,
                member: "trustRules",
                none: format!("space {space} has no trust rules; `hearth trust add` adds one"),
                heading: ["NAME", "ISSUER", "AUDIENCE", "JOBS"],
                row,
            };
            list.print(options, console).await
        }
        TrustCommand::Remove { name } => {
            let path = paths::trust_rule(space, name);
            records::delete(options, path.delete(), name, console).await
        }
    }
}

impl AddArgs {
    fn into_rule(self, options: &Options) -> TrustRule {
        TrustRule {
            name: self.name,
            id: String::new(),
            issuer: match self.issuer.to_ascii_lowercase().as_str() {
                "github" => "https://token.actions.githubusercontent.com".to_owned(),
                "gitlab" => "https://gitlab.com".to_owned(),
                _ => self.issuer,
            },
            audience: self.audience.unwrap_or_else(|| default_audience(options)),
            subject: self.subject,
            repository_id: self.repository_id,
            branch: self.branch,
            tag: self.tag,
            environment: self.environment,
            triggers: self.triggers,
            workflow: self.workflow,
        }
    }
}

fn row(rule: &Value) -> [String; 4] {
    let fields = [
        "subject",
        "repositoryId",
        "branch",
        "tag",
        "environment",
        "workflow",
    ]
    .iter();
    let mut pinned: Vec<_> = fields
        .filter_map(|field| Some(format!("{field}={}", rule[field].as_str()?)))
        .collect();
    let triggers = rule["triggers"].as_array().into_iter().flatten();
    let triggers: Vec<_> = triggers.map(text).collect();
    pinned.push(format!("triggers={}", triggers.join(",")));
    [
        text(&rule["name"]),
        text(&rule["issuer"]),
        text(&rule["audience"]),
        pinned.join(" "),
    ]
}
