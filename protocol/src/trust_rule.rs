//! Trust rules: which jobs of a CI service may exchange their OIDC token for a token of a space.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use self::ci_service::CiService;
use crate::jwt::{check_issuer, check_text};

mod ci_service;

const NAME_LEN_MAX: usize = 64;
const TRIGGERS_MAX: usize = 20;

/// The triggers that only people with write access can cause. A manual run is `workflow_dispatch` on GitHub and `web` on
/// GitLab.
const DEFAULT_TRIGGERS: [&str; 5] = ["push", "workflow_dispatch", "web", "schedule", "release"];

/// A rule that lets matching CI jobs act as members of a space. It must set `subject`, or `repositoryId` together with
/// a branch, tag or environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrustRule {
    /// The rule's name in the space: 1 to 64 letters, digits, `-` and `_`.
    pub name: String,
    /// An ID assigned by the node. Tokens refer to it, so recreating a deleted rule under the same name does not make
    /// them valid again.
    #[serde(default)]
    #[schema(read_only)]
    pub id: String,
    /// The required `iss` claim.
    pub issuer: String,
    /// A value that the `aud` claim must contain.
    pub audience: String,
    /// The required `sub` claim, matched exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The required `repository_id` claim (GitHub) or `project_id` claim (GitLab). Unlike a name, an ID is never
    /// reassigned to another repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository_id: Option<String>,
    /// The branch of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// The tag of the job. A trailing `*` matches any suffix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The deployment environment of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<String>,
    /// The allowed values of the `event_name` claim (GitHub) or `pipeline_source` claim (GitLab). Defaults to `push`,
    /// `workflow_dispatch`, `web`, `schedule` and `release`, or to `pull_request` if the subject ends in
    /// `:pull_request`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub triggers: Option<Vec<String>>,
    /// The job's workflow: a file in its repository, such as `.github/workflows/deploy.yml` or `.gitlab-ci.yml`, or the
    /// full reference of a reusable workflow, such as `acme/ci/.github/workflows/deploy.yml@refs/heads/main`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
}

/// The claims of a job's token, in the format of GitHub or of GitLab.
#[derive(Debug, Clone, Copy)]
pub struct JobClaims<'a>(pub &'a Value);

impl TrustRule {
    /// Checks that the fields of a new rule are valid, and that the rule is specific enough.
    ///
    /// # Errors
    /// A message that begins with the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let name = &self.name;
        check_text("name", name)?;
        if name.len() > NAME_LEN_MAX
            || name.contains(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_'))
        {
            return Err(format!(
                "name is {name:?}, expected 1 to {NAME_LEN_MAX} letters, digits, - and _"
            ));
        }
        check_issuer(&self.issuer)?;
        check_text("audience", &self.audience)?;
        for (field, value) in [
            ("subject", &self.subject),
            ("repositoryId", &self.repository_id),
            ("branch", &self.branch),
            ("tag", &self.tag),
            ("environment", &self.environment),
            ("workflow", &self.workflow),
        ] {
            let Some(value) = value else { continue };
            check_text(field, value)?;
            let fixed = value
                .strip_suffix('*')
                .filter(|_| field == "tag")
                .unwrap_or(value);
            let expected = match field {
                "repositoryId" if value.parse::<u64>().is_err() => {
                    "the repository's numeric ID, not its name"
                }
                "branch" | "tag" if value.starts_with("refs/") => {
                    "a short name, such as main or v1.0"
                }
                "workflow" if !is_workflow(value) => {
                    "a path such as .github/workflows/deploy.yml or .gitlab-ci.yml, not the workflow's name"
                }
                _ if fixed.contains('*') => "an exact value; only a tag may end with *",
                _ => continue,
            };
            return Err(format!("{field} is {value:?}, expected {expected}"));
        }
        self.triggers.as_deref().map_or(Ok(()), check_triggers)?;
        CiService::of_issuer(&self.issuer).map_or(Ok(()), |service| service.check(self))?;
        if self.branch.is_some() && self.tag.is_some() {
            return Err("branch and tag are both set, expected one: no job has both".to_owned());
        }
        let is_narrowed = self.branch.is_some() || self.tag.is_some() || self.environment.is_some();
        if self.subject.is_none() && !(self.repository_id.is_some() && is_narrowed) {
            return Err("subject is absent: set subject, or set repositoryId with a branch, a tag or an environment".to_owned());
        }
        Ok(())
    }

    /// Describes likely mistakes that [`check`](Self::check) cannot reject, because the issuer is not a known service.
    pub fn warnings(&self) -> Vec<String> {
        match CiService::of_issuer(&self.issuer) {
            Some(_) => Vec::new(),
            None => ci_service::warnings(self),
        }
    }

    /// Whether the rule applies to the job's issuer, repository and subject.
    pub fn concerns(&self, job: JobClaims<'_>) -> bool {
        job.text("iss") == Some(&self.issuer)
            && (self.subject.is_some() || self.repository_id.is_some())
            && is_met(self.subject.as_deref(), job.text("sub"))
            && is_met(self.repository_id.as_deref(), job.repository_id())
    }

    /// Why the rule rejects a job that it [concerns](Self::concerns). The token verifier checks the audience.
    pub fn refusal(&self, job: JobClaims<'_>) -> Option<String> {
        self.trigger_refusal(job)
            .or_else(|| self.workflow_refusal(job))
            .or_else(|| self.target_refusal(job))
    }

    /// Whether the rule limits the triggers or the workflow of CI jobs.
    pub fn is_restricted(&self) -> bool {
        self.triggers.is_some() || self.workflow.is_some()
    }

    /// Gives the rule the default triggers, unless it lists its own.
    pub fn apply_default_triggers(&mut self) {
        self.triggers = Some(self.allowed_triggers());
    }

    fn allowed_triggers(&self) -> Vec<String> {
        match &self.triggers {
            Some(triggers) => triggers.clone(),
            None if self.names_pull_requests() => vec!["pull_request".to_owned()],
            None => DEFAULT_TRIGGERS.map(str::to_owned).into(),
        }
    }

    fn names_pull_requests(&self) -> bool {
        let subject = self.subject.as_deref();
        subject.is_some_and(|subject| subject.ends_with(":pull_request"))
    }

    fn trigger_refusal(&self, job: JobClaims<'_>) -> Option<String> {
        let allowed = self.allowed_triggers();
        let is_listed = |trigger: &str| allowed.iter().any(|name| name == trigger);
        // A pull request can look like a trusted job: `pull_request_target` carries the base's subject and branch, and
        // a merge request carries its source's.
        let allows_pull_request = self.names_pull_requests()
            || job
                .trigger()
                .is_some_and(|trigger| is_pull_request_trigger(trigger) && is_listed(trigger));
        if job.is_pull_request() && !allows_pull_request {
            return Some("the job runs for a pull request".to_owned());
        }
        let trigger = job.trigger().filter(|trigger| !is_listed(trigger))?;
        Some(format!(
            "the job's trigger is {trigger}, expected one of {}",
            allowed.join(", ")
        ))
    }

    fn workflow_refusal(&self, job: JobClaims<'_>) -> Option<String> {
        let wanted = self.workflow.as_deref()?;
        let actual = if wanted.contains('@') {
            job.text("job_workflow_ref")
                .or_else(|| job.text("ci_config_ref_uri"))
        } else {
            job.workflow_path()
        };
        (actual != Some(wanted)).then(|| {
            let actual = actual.unwrap_or("absent");
            format!("the job's workflow is {actual}, expected {wanted}")
        })
    }

    fn target_refusal(&self, job: JobClaims<'_>) -> Option<String> {
        let conditions = [
            (
                "branch",
                &self.branch,
                job.reference("branch", "refs/heads/"),
            ),
            ("tag", &self.tag, job.reference("tag", "refs/tags/")),
            ("environment", &self.environment, job.text("environment")),
        ];
        let (field, wanted, actual) = conditions
            .into_iter()
            .find(|(_, wanted, actual)| !is_met(wanted.as_deref(), *actual))?;
        Some(format!(
            "the job's {field} is {}, expected {}",
            actual.unwrap_or("absent"),
            wanted.as_deref().unwrap_or_default()
        ))
    }
}

fn check_triggers(triggers: &[String]) -> Result<(), String> {
    if !(1..=TRIGGERS_MAX).contains(&triggers.len()) {
        return Err(format!(
            "triggers has {} entries, expected 1 to {TRIGGERS_MAX}",
            triggers.len()
        ));
    }
    for trigger in triggers {
        check_text("triggers", trigger)?;
        let expected = if trigger == "manual" {
            "workflow_dispatch for GitHub, or web for GitLab"
        } else if trigger.contains(|c: char| !c.is_ascii_lowercase() && c != '_') {
            "a name such as push or workflow_run"
        } else {
            continue;
        };
        return Err(format!("triggers has {trigger:?}, expected {expected}"));
    }
    Ok(())
}

fn is_workflow(value: &str) -> bool {
    let path = value.split_once('@').map_or(value, |(path, _)| path);
    let extension = path.rsplit_once('.').map(|(_, extension)| extension);
    matches!(extension, Some("yml" | "yaml")) && !path.starts_with('/') && !path.starts_with("./")
}

fn is_pull_request_trigger(trigger: &str) -> bool {
    trigger.contains("pull_request") || trigger.contains("merge_request")
}

fn is_met(wanted: Option<&str>, actual: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| match wanted.strip_suffix('*') {
        Some(prefix) => actual.is_some_and(|actual| actual.starts_with(prefix)),
        None => actual == Some(wanted),
    })
}

impl<'a> JobClaims<'a> {
    /// The value of a string claim.
    pub fn text(self, name: &str) -> Option<&'a str> {
        self.0[name].as_str()
    }

    /// The repository's numeric ID.
    pub fn repository_id(self) -> Option<&'a str> {
        self.text("repository_id")
            .or_else(|| self.text("project_id"))
    }

    /// The name of the repository, or else the subject.
    pub fn repository(self) -> &'a str {
        let mut names = ["repository", "project_path", "sub"].into_iter();
        names.find_map(|name| self.text(name)).unwrap_or_default()
    }

    /// The job's branch or tag. GitHub puts the full name in `ref`. GitLab puts the short name there, which may imitate
    /// a full one.
    fn reference(self, kind: &str, prefix: &str) -> Option<&'a str> {
        let name = self.text("ref")?;
        if self.text("project_id").is_some() {
            return (self.text("ref_type") == Some(kind)).then_some(name);
        }
        name.strip_prefix(prefix)
    }

    /// The event that started the job. Only GitHub and GitLab report it.
    fn trigger(self) -> Option<&'a str> {
        self.text("event_name")
            .or_else(|| self.text("pipeline_source"))
    }

    /// The path of the job's top-level workflow, if that file is in the job's own repository. GitHub reports
    /// `OWNER/NAME/PATH@REF`, and GitLab reports `HOST/GROUP/NAME//PATH@REF`.
    fn workflow_path(self) -> Option<&'a str> {
        let path_and_ref = if let Some(uri) = self.text("ci_config_ref_uri") {
            let (project, rest) = uri.split_once("//")?;
            let host = project.strip_suffix(self.text("project_path")?)?;
            host.ends_with('/').then_some(rest)?
        } else {
            self.text("workflow_ref")?
                .strip_prefix(self.text("repository")?)?
                .strip_prefix('/')?
        };
        path_and_ref.split_once("@refs/").map(|(path, _)| path)
    }

    fn is_pull_request(self) -> bool {
        self.trigger().is_some_and(is_pull_request_trigger)
            || self
                .text("ref")
                .is_some_and(|name| name.starts_with("refs/pull/"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rule(mut fields: Value) -> TrustRule {
        fields["name"] = "deploy".into();
        fields["issuer"] = "https://ci.example.com".into();
        fields["audience"] = "hearth".into();
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn rule_that_pins_too_little_is_refused() {
        #[rustfmt::skip]
        let cases = [
            (json!({}), "subject is absent"),
            (json!({"branch": "main"}), "subject is absent"),
            (json!({"repositoryId": "7"}), "subject is absent"),
            (json!({"subject": "repo:acme/*"}), "subject is \"repo"),
            (json!({"repositoryId": "acme/shop", "branch": "main"}), "repositoryId is"),
            (json!({"repositoryId": "7", "branch": "*"}), "branch is"),
            (json!({"repositoryId": "7", "branch": "refs/heads/main"}), "branch is"),
            (json!({"repositoryId": "7", "branch": "a", "tag": "b"}), "branch and tag"),
            (json!({"subject": "s", "triggers": []}), "triggers has 0 entries"),
            (json!({"subject": "s", "triggers": ["*"]}), "triggers has \"*\""),
            (json!({"subject": "s", "triggers": ["manual"]}), "triggers has \"manual\""),
            (json!({"subject": "s", "workflow": "Deploy"}), "workflow is"),
            (json!({"subject": "s", "workflow": "./.gitlab-ci.yml"}), "workflow is"),
            (json!({"subject": "s", "workflow": ".github/workflows/*.yml"}), "workflow is"),
        ];
        for (fields, expected) in cases {
            let why = rule(fields).check().unwrap_err();
            assert!(why.starts_with(expected), "{why}");
        }
    }

    #[test]
    fn rule_accepts_only_the_jobs_that_it_pins() {
        let main = rule(json!({"repositoryId": "7", "branch": "main"}));
        let tags = rule(json!({"repositoryId": "7", "tag": "v*"}));
        let production = rule(json!({"repositoryId": "7", "environment": "production"}));
        let preview = rule(json!({"subject": "repo:a/b:pull_request"}));
        #[rustfmt::skip]
        let cases = [
            (&main, json!({"repository_id": "7", "ref": "refs/heads/main", "event_name": "push"}), true),
            (&main, json!({"repository_id": "8", "ref": "refs/heads/main"}), false),
            (&main, json!({"repository_id": "7", "ref": "refs/heads/main2"}), false),
            (&main, json!({"repository_id": "7", "ref": "refs/tags/main"}), false),
            (&main, json!({"repository_id": "7", "ref": "refs/heads/main", "event_name": "pull_request_target"}), false),
            (&main, json!({"project_id": "7", "ref": "main", "ref_type": "branch", "pipeline_source": "push"}), true),
            (&main, json!({"project_id": "7", "ref": "main", "ref_type": "tag"}), false),
            (&main, json!({"project_id": "7", "ref": "refs/heads/main", "ref_type": "branch"}), false),
            (&main, json!({"project_id": "7", "ref": "main", "ref_type": "branch", "pipeline_source": "merge_request_event"}), false),
            (&tags, json!({"repository_id": "7", "ref": "refs/tags/v1.2"}), true),
            (&tags, json!({"repository_id": "7", "ref": "refs/heads/v1.2"}), false),
            (&production, json!({"repository_id": "7", "environment": "production"}), true),
            (&production, json!({"repository_id": "7", "environment": "production", "ref": "refs/pull/1/merge"}), false),
            (&production, json!({"repository_id": "7"}), false),
            (&preview, json!({"sub": "repo:a/b:pull_request", "event_name": "pull_request"}), true),
            (&preview, json!({"sub": "repo:a/c:pull_request"}), false),
        ];
        for (rule, mut claims, expected) in cases {
            rule.check().unwrap();
            claims["iss"] = "https://other.example.com".into();
            assert!(!rule.concerns(JobClaims(&claims)));
            claims["iss"] = rule.issuer.as_str().into();
            let job = JobClaims(&claims);
            assert_eq!(
                rule.concerns(job) && rule.refusal(job).is_none(),
                expected,
                "{claims}"
            );
        }
    }

    fn new_rule(fields: Value) -> TrustRule {
        let mut rule = rule(fields);
        rule.apply_default_triggers();
        rule.check().unwrap();
        rule
    }

    #[test]
    fn rule_accepts_only_its_triggers() {
        let absent = rule(json!({"subject": "s"}));
        let default = new_rule(json!({"subject": "s"}));
        let preview = new_rule(json!({"subject": "repo:a/b:pull_request"}));
        let listed = new_rule(
            json!({"subject": "s", "triggers": ["deployment", "pull_request", "merge_request_event"]}),
        );
        #[rustfmt::skip]
        let cases = [
            (&absent, json!({"event_name": "issue_comment"}), false),
            (&absent, json!({"event_name": "push"}), true),
            (&default, json!({}), true),
            (&default, json!({"event_name": "push"}), true),
            (&default, json!({"event_name": "workflow_dispatch"}), true),
            (&default, json!({"event_name": "schedule"}), true),
            (&default, json!({"event_name": "release"}), true),
            (&default, json!({"pipeline_source": "web"}), true),
            (&default, json!({"event_name": "issue_comment"}), false),
            (&default, json!({"event_name": "workflow_run"}), false),
            (&default, json!({"pipeline_source": "parent_pipeline"}), false),
            (&default, json!({"pipeline_source": "merge_request_event"}), false),
            (&preview, json!({"event_name": "pull_request"}), true),
            (&preview, json!({"event_name": "pull_request_target"}), false),
            (&listed, json!({"event_name": "pull_request", "ref": "refs/pull/1/merge"}), true),
            (&listed, json!({"pipeline_source": "merge_request_event"}), true),
            (&listed, json!({"event_name": "pull_request_target"}), false),
            (&listed, json!({"event_name": "deployment", "ref": "refs/pull/1/merge"}), false),
            (&listed, json!({"event_name": "push"}), false),
        ];
        for (rule, claims, expected) in cases {
            let refusal = rule.refusal(JobClaims(&claims));
            assert_eq!(refusal.is_none(), expected, "{claims}: {refusal:?}");
        }
    }

    #[test]
    fn pinned_workflow_matches_only_that_file() {
        let github = |reference: &str| json!({"repository": "a/b", "workflow_ref": reference});
        let gitlab = |uri: &str| json!({"project_path": "a/b", "ci_config_ref_uri": uri});
        let file = ".github/workflows/up.yml";
        let reusable = "a/ci/.github/workflows/up.yml@refs/tags/v1";
        #[rustfmt::skip]
        let cases = [
            (file, github("a/b/.github/workflows/up.yml@refs/heads/main"), true),
            (file, github("a/b/.github/workflows/test.yml@refs/heads/main"), false),
            (file, github("a/b/.github/workflows/up.yml@x.yml@refs/heads/main"), false),
            (file, github("a/bc/.github/workflows/up.yml@refs/heads/main"), false),
            (file, json!({}), false),
            (reusable, json!({"job_workflow_ref": reusable}), true),
            (reusable, json!({"job_workflow_ref": "a/ci/.github/workflows/up.yml@refs/heads/v1"}), false),
            (".gitlab-ci.yml", gitlab("gitlab.com/a/b//.gitlab-ci.yml@refs/heads/main"), true),
            (".gitlab-ci.yml", gitlab("gitlab.com/xa/b//.gitlab-ci.yml@refs/heads/main"), false),
            (".gitlab-ci.yml", json!({"project_path": "a/b", "ci_config_ref_uri": null}), false),
        ];
        for (workflow, claims, expected) in cases {
            let rule = new_rule(json!({"subject": "s", "workflow": workflow}));
            let refusal = rule.refusal(JobClaims(&claims));
            assert_eq!(refusal.is_none(), expected, "{claims}: {refusal:?}");
        }
    }
}
