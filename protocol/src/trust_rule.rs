//! Trust rules: which jobs of a CI service may exchange their OIDC token for a token of a space.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::jwt::{check_issuer, check_text};

const NAME_LEN_MAX: usize = 64;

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
}

/// The claims of a job's token, in the format of GitHub or of GitLab.
#[derive(Debug, Clone, Copy)]
pub struct JobClaims<'a>(pub &'a Value);

impl TrustRule {
    /// Checks that the fields are valid and the rule is specific enough.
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
                _ if fixed.contains('*') => "an exact value; only a tag may end with *",
                _ => continue,
            };
            return Err(format!("{field} is {value:?}, expected {expected}"));
        }
        if self.branch.is_some() && self.tag.is_some() {
            return Err("branch and tag are both set, expected one: no job has both".to_owned());
        }
        let is_narrowed = self.branch.is_some() || self.tag.is_some() || self.environment.is_some();
        if self.subject.is_none() && !(self.repository_id.is_some() && is_narrowed) {
            return Err("subject is absent: set subject, or set repositoryId with a branch, a tag or an environment".to_owned());
        }
        Ok(())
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
        // A pull request can look like a trusted job: `pull_request_target` carries the base's subject and branch, and
        // a merge request carries its source's.
        let names_pull_requests = self
            .subject
            .as_ref()
            .is_some_and(|subject| subject.ends_with(":pull_request"));
        if job.is_pull_request() && !names_pull_requests {
            return Some("the job runs for a pull request".to_owned());
        }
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

    fn is_pull_request(self) -> bool {
        let trigger = self
            .text("event_name")
            .or_else(|| self.text("pipeline_source"));
        trigger
            .is_some_and(|event| event.contains("pull_request") || event.contains("merge_request"))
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
}
