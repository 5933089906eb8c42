use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use serde_json::{Value, json};

use super::{AccountError, LambdaAccount, items, text};
use crate::api::paths::lambda;
use crate::testing::node::FakeNode;
use crate::testing::{Outcome, run_adjusted};

thread_local! {
    /// The responses of the account by path. `ConnectAccount` is a plain function, so it cannot capture them.
    static RESPONSES: RefCell<BTreeMap<String, Value>> = const { RefCell::new(BTreeMap::new()) };
}

struct Account;

type Reply<'a> = BoxFuture<'a, Result<Bytes, AccountError>>;

impl LambdaAccount for Account {
    fn get<'a>(&'a self, path: &'a str) -> Reply<'a> {
        let body = RESPONSES.with_borrow(|responses| responses.get(path).map(Value::to_string));
        let not_found = || AccountError {
            status: Some(404),
            is_transient: false,
            message: format!("there is no {path}"),
        };
        ready(body.map(Bytes::from).ok_or_else(not_found)).boxed()
    }

    fn download<'a>(&'a self, url: &'a str) -> Reply<'a> {
        self.get(url)
    }

    fn read_object<'a>(&'a self, _: &'a str, key: &'a str, _: Option<&'a str>) -> Reply<'a> {
        self.get(key)
    }
}

fn set_on_aws(path: String, body: Value) {
    RESPONSES.with_borrow_mut(|responses| responses.insert(path, body));
}

/// The response of `GetFunction` for the function `f`.
fn function(image: &str) -> Value {
    json!({"Configuration": {"FunctionName": "f", "PackageType": "Image"}, "Code": {"ImageUri": image}})
}

/// A cluster that already has the function `f`, and accepts changes to it.
fn cluster_with(function: Value) -> FakeNode {
    let node = FakeNode::start(None);
    node.respond(lambda::FUNCTIONS, json!({}));
    node.respond(&lambda::function("f"), function);
    for resource in [
        lambda::CODE,
        lambda::CONFIGURATION,
        lambda::VERSIONS,
        lambda::ALIASES,
    ] {
        node.respond(&resource.of("f"), json!({}));
    }
    node
}

/// Copies `f`, and returns the outcome and the requests that changed something.
fn migrate(node: &FakeNode, flags: &str) -> (Outcome, Vec<String>) {
    let url = &node.url;
    let line = format!("--api {url} --functions-api {url} migrate aws f {flags}");
    let outcome = run_adjusted(&line, "", false, |options| {
        options.connect_account = Some(|_| Ok(Box::new(Account)));
    });
    let mut writes = node.take_requests();
    writes.retain(|request| !request.starts_with("GET "));
    (outcome, writes)
}

/// Asserts that the plan names the consequence, and that only `--yes` lets `--apply` write.
#[track_caller]
fn check_needs_confirmation(node: &FakeNode, consequence: &str) {
    let (plan, _) = migrate(node, "");
    assert!(plan.code == 0 && plan.err.contains(consequence), "{plan:?}");
    let (stopped, writes) = migrate(node, "--apply");
    assert_eq!(
        (stopped.code, writes.len()),
        (1, 0),
        "{stopped:?} {writes:?}"
    );
    assert!(
        stopped.out.contains(consequence) && stopped.out.contains("--yes"),
        "{stopped:?}"
    );
    let (confirmed, writes) = migrate(node, "--apply --yes");
    assert!(confirmed.code == 0 && !writes.is_empty(), "{confirmed:?}");
}

#[test]
fn open_url_is_copied_only_if_its_policy_lets_everybody_call_it() {
    let public = json!({
        "Effect": "Allow", "Principal": "*", "Action": "lambda:InvokeFunctionUrl",
        "Condition": {"StringEquals": {"lambda:FunctionUrlAuthType": "NONE"}},
    });
    let with = |member: &str, value: Value| {
        let mut statement = public.clone();
        statement[member] = value;
        statement
    };
    let office = json!({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}});
    let node = cluster_with(function("f:1"));
    set_on_aws(lambda::function("f"), function("f:1"));
    for (auth_type, statements, expected) in [
        ("NONE", None, "skip"),
        ("AWS_IAM", None, "create"),
        ("NONE", Some(json!([public])), "create"),
        (
            "NONE",
            Some(with("Principal", json!({"AWS": "*"}))),
            "create",
        ),
        (
            "NONE",
            Some(with("Action", json!(["lambda:Invoke*"]))),
            "create",
        ),
        (
            "NONE",
            Some(with("Action", json!("lambda:InvokeFunction"))),
            "skip",
        ),
        (
            "NONE",
            Some(with("Principal", json!({"AWS": "123456789012"}))),
            "skip",
        ),
        ("NONE", Some(with("Condition", office)), "skip"),
        (
            "NONE",
            Some(json!([public, with("Effect", json!("Deny"))])),
            "skip",
        ),
    ] {
        set_on_aws(lambda::URL.of("f"), json!({"AuthType": auth_type}));
        if let Some(statements) = &statements {
            let policy = json!({"Statement": statements}).to_string();
            set_on_aws(lambda::POLICY.of("f"), json!({"Policy": policy}));
        }
        let (outcome, _) = migrate(&node, "--json");
        let plan: Value = serde_json::from_str(&outcome.out).unwrap();
        let step = items(&plan["steps"])
            .iter()
            .find(|step| step["resource"] == "url f");
        assert_eq!(text(&step.unwrap()["action"]), expected, "{statements:?}");
    }
}

#[test]
fn function_that_isolates_tenants_is_not_copied() {
    let mut source = function("f:2");
    source["Configuration"]["TenancyConfig"] = json!({"TenantIsolationMode": "PER_TENANT"});
    set_on_aws(lambda::function("f"), source);
    let (outcome, writes) = migrate(&cluster_with(function("f:1")), "--apply --yes");
    assert_eq!((outcome.code, writes.len()), (1, 0), "{outcome:?}");
    assert!(outcome.out.contains("TenancyConfig"), "{outcome:?}");
}

#[test]
fn removing_variables_needs_a_confirmation() {
    set_on_aws(lambda::function("f"), function("f:2"));
    let mut present = function("f:1");
    present["Configuration"]["Environment"] = json!({"Variables": {"ACCESS_KEY": "k"}});
    check_needs_confirmation(&cluster_with(present), "not set on AWS (ACCESS_KEY)");
}

#[test]
fn copying_a_version_needs_a_confirmation_only_if_latest_would_run_other_code() {
    let node = cluster_with(function("f:1"));
    set_on_aws(lambda::function("f"), function("f:3"));
    let aliases = json!({"Aliases": [{"Name": "live", "FunctionVersion": "2"}]});
    set_on_aws(lambda::ALIASES.of("f"), aliases);
    for image in ["f:1", "f:3"] {
        set_on_aws(lambda::version("f", "2"), function(image));
        let (outcome, writes) = migrate(&node, "--apply");
        assert!(outcome.code == 0 && !writes.is_empty(), "{outcome:?}");
    }
    set_on_aws(lambda::version("f", "2"), function("f:2"));
    check_needs_confirmation(&node, "briefly runs version 2 as $LATEST");
}
