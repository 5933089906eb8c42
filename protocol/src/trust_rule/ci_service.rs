//! The triggers and workflows that GitHub and GitLab can report, used to find rules that no job would ever match.

use super::{DEFAULT_TRIGGERS, TrustRule};
use crate::nearest::nearest;

/// The values of GitHub's `event_name` claim.
const GITHUB_TRIGGERS: &str = "branch_protection_rule check_run check_suite create delete deployment \
    deployment_status discussion discussion_comment dynamic fork gollum image_version issue_comment issues label \
    merge_group milestone page_build public pull_request pull_request_review pull_request_review_comment \
    pull_request_target push registry_package release repository_dispatch schedule status watch workflow_dispatch \
    workflow_run";

/// The values of GitLab's `pipeline_source` claim.
const GITLAB_TRIGGERS: &str = "api chat container_registry_push duo_workflow external external_pull_request_event \
    merge_request_event ondemand_dast_scan ondemand_dast_validation parent_pipeline pipeline \
    pipeline_execution_policy_schedule push schedule security_orchestration_policy trigger web webide";

const GITHUB_WORKFLOWS: &str = ".github/workflows/";
const GITLAB_WORKFLOW: &str = ".gitlab-ci.yml";

/// A CI service whose tokens are known.
#[derive(Debug, Clone, Copy)]
pub(super) enum CiService {
    GitHub,
    GitLab,
}

impl CiService {
    /// Recognizes the hosted services and GitHub Enterprise. A self-hosted GitLab can have any URL.
    pub(super) fn of_issuer(issuer: &str) -> Option<Self> {
        let rest = issuer.strip_prefix("https://")?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_enterprise_cloud = host.starts_with("token.actions.") && host.ends_with(".ghe.com");
        if host == "token.actions.githubusercontent.com"
            || is_enterprise_cloud
            || path == "_services/token"
        {
            return Some(Self::GitHub);
        }
        (host == "gitlab.com").then_some(Self::GitLab)
    }

    /// Checks that the service can report each trigger of the rule, and its workflow.
    pub(super) fn check(self, rule: &TrustRule) -> Result<(), String> {
        let triggers = rule.triggers.as_deref().unwrap_or_default();
        // The default list has the names of both services, and users copy it to extend it.
        let has_defaults = DEFAULT_TRIGGERS
            .iter()
            .all(|default| triggers.iter().any(|trigger| trigger == default));
        for trigger in triggers {
            if !(has_defaults && DEFAULT_TRIGGERS.contains(&trigger.as_str())) {
                self.check_trigger(trigger)?;
            }
        }
        let Some(workflow) = &rule.workflow else {
            return Ok(());
        };
        match self.expected_workflow(workflow) {
            Some(expected) => Err(format!("workflow is {workflow:?}, expected {expected}")),
            None => Ok(()),
        }
    }

    fn triggers(self) -> impl Iterator<Item = &'static str> {
        match self {
            Self::GitHub => GITHUB_TRIGGERS.split(' '),
            Self::GitLab => GITLAB_TRIGGERS.split(' '),
        }
    }

    fn check_trigger(self, trigger: &str) -> Result<(), String> {
        if self.triggers().any(|known| known == trigger) {
            return Ok(());
        }
        let suggestion = match (self, trigger) {
            (Self::GitHub, "web") => Some("workflow_dispatch"),
            (Self::GitHub, "merge_request" | "merge_request_event") => Some("pull_request"),
            (Self::GitHub, "workflow_call") => Some("the trigger of the calling workflow"),
            (Self::GitLab, "workflow_dispatch") => Some("web"),
            (Self::GitLab, "pull_request") => Some("merge_request_event"),
            _ => nearest(trigger, self.triggers()),
        };
        let expected = suggestion.map_or_else(
            || format!("one of {}", Vec::from_iter(self.triggers()).join(", ")),
            str::to_owned,
        );
        Err(format!(
            "triggers has {trigger:?}, which {self:?} never reports; expected {expected}"
        ))
    }

    /// Describes the right spelling of a workflow, unless it already has a form that the service reports.
    fn expected_workflow(self, workflow: &str) -> Option<String> {
        let Some((path, reference)) = workflow.split_once('@') else {
            // A GitLab project can configure any path.
            let expected = github_path(workflow);
            return (matches!(self, Self::GitHub) && workflow != expected).then_some(expected);
        };
        let (has_repository, form) = match self {
            Self::GitHub => (
                path.splitn(3, '/').nth(2) == Some(github_path(path).as_str()),
                "OWNER/REPOSITORY/.github/workflows/FILE@refs/heads/BRANCH",
            ),
            Self::GitLab => (
                path.starts_with("gitlab.com/") && path.contains("//"),
                "gitlab.com/GROUP/PROJECT//FILE@refs/heads/BRANCH",
            ),
        };
        if !has_repository {
            return Some(format!("a path without @, or {form}"));
        }
        let is_commit =
            reference.len() >= 40 && reference.bytes().all(|byte| byte.is_ascii_hexdigit());
        (!is_commit && !reference.starts_with("refs/"))
            .then(|| format!("{path}@refs/heads/{reference} or {path}@refs/tags/{reference}"))
    }
}

/// Finds the likely mistakes in a rule for an unknown issuer, which may have triggers and paths of its own.
pub(super) fn warnings(rule: &TrustRule) -> Vec<String> {
    let known = || {
        CiService::GitHub
            .triggers()
            .chain(CiService::GitLab.triggers())
    };
    let mut warnings = Vec::new();
    for trigger in rule.triggers.iter().flatten() {
        if known().all(|name| name != trigger) {
            let suggestion = nearest(trigger, known())
                .map(|name| format!("; did you mean {name}?"))
                .unwrap_or_default();
            warnings.push(format!(
                "neither GitHub nor GitLab has the trigger {trigger}{suggestion}"
            ));
        }
    }
    if let Some(workflow) = &rule.workflow
        && !workflow.contains('/')
        && workflow != GITLAB_WORKFLOW
    {
        warnings.push(format!(
            "the workflow {workflow} matches only a file in the repository's root; did you mean {}?",
            nearest(workflow, [GITLAB_WORKFLOW]).map_or_else(|| github_path(workflow), str::to_owned)
        ));
    }
    warnings
}

/// The only path at which GitHub runs a workflow file of this name.
fn github_path(path: &str) -> String {
    let file = path.rsplit_once('/').map_or(path, |(_, file)| file);
    format!("{GITHUB_WORKFLOWS}{file}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GITHUB: &str = "https://token.actions.githubusercontent.com";
    const GITLAB: &str = "https://gitlab.com";
    const OTHER: &str = "https://git.example.com";

    /// An empty text stands for an absent field.
    fn rule(issuer: &str, triggers: &str, workflow: &str) -> TrustRule {
        TrustRule {
            name: "deploy".to_owned(),
            issuer: issuer.to_owned(),
            audience: "hearth".to_owned(),
            subject: Some("job".to_owned()),
            triggers: (!triggers.is_empty())
                .then(|| triggers.split(',').map(str::to_owned).collect()),
            workflow: (!workflow.is_empty()).then(|| workflow.to_owned()),
            ..TrustRule::default()
        }
    }

    #[test]
    fn rule_that_cannot_match_is_rejected_with_the_nearest_value() {
        #[rustfmt::skip]
        let cases = [
            (GITHUB, "push,workflow_dispach", "", "GitHub never reports; expected workflow_dispatch"),
            (GITHUB, "web", "", "expected workflow_dispatch"),
            (GITHUB, "cron", "", "expected one of branch_protection_rule, check_run, "),
            ("https://git.example.com/_services/token", "psuh", "", "expected push"),
            ("https://token.actions.acme.ghe.com", "psuh", "", "expected push"),
            (GITLAB, "merge_request", "", "GitLab never reports; expected merge_request_event"),
            (GITLAB, "push,workflow_dispatch", "", "expected web"),
            (GITHUB, "", "deploy.yml", "expected .github/workflows/deploy.yml"),
            (GITHUB, "", ".github/workflow/deploy.yml", "expected .github/workflows/deploy.yml"),
            (GITHUB, "", ".github/workflows/up.yml@refs/heads/main", "expected a path without @, or OWNER/"),
            (GITHUB, "", "a/ci/.github/workflows/up.yml@v1", "or a/ci/.github/workflows/up.yml@refs/tags/v1"),
            (GITLAB, "", "a/ci/up.yml@refs/heads/main", "or gitlab.com/GROUP/PROJECT//"),
        ];
        for (issuer, triggers, workflow, expected) in cases {
            let why = rule(issuer, triggers, workflow).check().unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn valid_rule_gets_no_error_or_warning() {
        let by_commit = format!("a/ci/.github/workflows/up.yml@{}", "0a".repeat(20));
        #[rustfmt::skip]
        let cases = [
            (GITHUB, "push,deployment_status", ".github/workflows/deploy.yml"),
            (GITHUB, "push,workflow_dispatch,web,schedule,release,workflow_run", ""),
            (GITHUB, "", "a/ci/.github/workflows/up.yml@refs/heads/main"),
            (GITHUB, "", by_commit.as_str()),
            (GITLAB, "web,merge_request_event", "deploy.yml"),
            (GITLAB, "", "gitlab.com/a/ci//up.yml@refs/heads/main"),
            (OTHER, "web,workflow_run", ".gitlab-ci.yml"),
            (OTHER, "", ".forgejo/workflows/deploy.yml"),
        ];
        for (issuer, triggers, workflow) in cases {
            let rule = rule(issuer, triggers, workflow);
            assert_eq!(rule.check(), Ok(()));
            assert!(rule.warnings().is_empty(), "{rule:?}");
        }
    }

    #[test]
    fn unknown_issuer_gets_warnings_instead_of_errors() {
        let rule = rule(OTHER, "psuh,cron", "deploy.yml");
        assert_eq!(rule.check(), Ok(()));
        assert_eq!(
            rule.warnings(),
            [
                "neither GitHub nor GitLab has the trigger psuh; did you mean push?",
                "neither GitHub nor GitLab has the trigger cron",
                "the workflow deploy.yml matches only a file in the repository's root; did you mean .github/workflows/deploy.yml?",
            ]
        );
    }
}
