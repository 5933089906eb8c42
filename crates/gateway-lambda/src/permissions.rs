//! Resource policies of functions. They are stored for deploy tools and grant nothing: access is decided by spaces and keys.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::attached::AttachedSetting;
use gateway_core::{AwsKind, Error, PathParams, Query};
use http::StatusCode;
use protocol::Function;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::{FunctionRef, is_account};
use crate::sent::{RequestBody, mismatch};
use crate::{attached, configuration};

/// AWS's limit for one policy.
const POLICY_BYTES_MAX: usize = 20_480;
/// The size limit for a function's metadata, which holds the policies of all its versions and aliases.
const METADATA_BYTES_MAX: usize = 256 * 1024;

/// The members that become conditions, each with its operator and key.
const CONDITIONS: [(&str, &str, &str); 5] = [
    ("SourceArn", "ArnLike", "AWS:SourceArn"),
    ("SourceAccount", "StringEquals", "AWS:SourceAccount"),
    (
        "EventSourceToken",
        "StringEquals",
        "lambda:EventSourceToken",
    ),
    ("PrincipalOrgID", "StringEquals", "aws:PrincipalOrgID"),
    (
        "FunctionUrlAuthType",
        "StringEquals",
        "lambda:FunctionUrlAuthType",
    ),
];

/// A precondition.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExpectedRevision {
    /// The revision that the policy must have.
    #[serde(default, rename = "RevisionId")]
    pub(crate) revision_id: Option<String>,
}

/// Add a statement to the policy of a function (AWS Lambda's `AddPermission`).
///
/// The policy is stored and has no effect.
#[utoipa::path(
    post,
    path = "/2015-03-31/functions/{name}/policy",
    operation_id = "aws_add_permission",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    request_body = Value,
    responses(
        (status = 201, description = "The statement", body = Value),
        (status = 404, description = "There is no such function"),
        (status = 409, description = "A statement with this ID already exists"),
        (status = 412, description = "`RevisionId` does not match the policy's current revision"),
    ),
)]
pub(crate) async fn add(
    function: FunctionRequest,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let statement = take_statement(&mut sent, &attached::arn(&context, &named))?;
    let revision_id = sent.text("RevisionId")?;
    sent.finish("")?;
    let edit = |function: &mut Function| {
        let mut all = statements(function, &named);
        add_statement(&mut all, &statement)?;
        store(function, &named, &all);
        let bytes = function
            .metadata
            .iter()
            .flatten()
            .map(|(_, value)| value.len())
            .sum();
        check_size(
            "size of all policies of the function",
            bytes,
            METADATA_BYTES_MAX,
        )
    };
    attached::change(&context, &named, revision_id.as_deref(), edit).await?;
    Ok((
        StatusCode::CREATED,
        Json(json!({"Statement": statement.to_string()})),
    ))
}

/// Read the policy of a function (AWS Lambda's `GetPolicy`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}/policy",
    operation_id = "aws_get_policy",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    responses(
        (status = 200, description = "The policy", body = Value),
        (status = 404, description = "There is no such function, or it has no policy"),
    ),
)]
pub(crate) async fn get(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    let stored = attached::read(&context, &named).await?;
    let all = statements(&stored.record, &named);
    if all.is_empty() {
        return Err(Error::aws(
            AwsKind::ResourceNotFound,
            "The resource you requested does not exist.",
        ));
    }
    Ok(Json(
        json!({"Policy": document(&all), "RevisionId": configuration::revision_id(&stored)}),
    ))
}

/// Remove a statement from the policy of a function (AWS Lambda's `RemovePermission`).
#[utoipa::path(
    delete,
    path = "/2015-03-31/functions/{name}/policy/{statement}",
    operation_id = "aws_remove_permission",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        ("statement" = String, Path, description = "The id of the statement"),
        QualifierQuery,
        ExpectedRevision,
    ),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such function or statement"),
        (status = 412, description = "`RevisionId` does not match the policy's current revision"),
    ),
)]
pub(crate) async fn remove(
    PathParams((name, id)): PathParams<(String, String)>,
    Query(query): Query<QualifierQuery>,
    Query(expected): Query<ExpectedRevision>,
    context: Context,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let named = FunctionRef::read(&name, query.qualifier.as_deref())?;
    let edit = |function: &mut Function| {
        let mut all = statements(function, &named);
        remove_statement(&mut all, &id)?;
        store(function, &named, &all);
        Ok(())
    };
    attached::change(&context, &named, expected.revision_id.as_deref(), edit).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Adds a statement, unless its id is taken or the policy becomes too large.
pub(crate) fn add_statement(all: &mut Vec<Value>, statement: &Value) -> Result<(), Error> {
    if all.iter().any(|other| other["Sid"] == statement["Sid"]) {
        let id = statement["Sid"].as_str().unwrap_or_default();
        let message = format!(
            "The statement id ({id}) provided already exists. Please provide a new statement id, or remove the existing statement."
        );
        return Err(Error::aws(AwsKind::ResourceConflict, message));
    }
    all.push(statement.clone());
    check_size("policy size", document(all).len(), POLICY_BYTES_MAX)
}

pub(crate) fn remove_statement(all: &mut Vec<Value>, id: &str) -> Result<(), Error> {
    let Some(index) = all.iter().position(|statement| statement["Sid"] == id) else {
        return Err(Error::aws(
            AwsKind::ResourceNotFound,
            format!("Statement {id} is not found in resource policy."),
        ));
    };
    all.remove(index);
    Ok(())
}

pub(crate) fn take_statement(sent: &mut RequestBody, resource: &str) -> Result<Value, Error> {
    let mut required =
        |member: &str, expected: &str, is_valid: fn(&str) -> bool| -> Result<String, Error> {
            match sent.text(member)? {
                Some(text) if !text.is_empty() && is_valid(&text) => Ok(text),
                other => Err(mismatch(member, &json!(other), expected)),
            }
        };
    let id = required(
        "StatementId",
        "1 to 100 letters, digits, '-' and '_'",
        |id| {
            id.len() <= 100
                && id
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        },
    )?;
    let action = required(
        "Action",
        "* or an action such as lambda:InvokeFunction",
        |action| action == "*" || action.starts_with("lambda:"),
    )?;
    let principal = required(
        "Principal",
        "*, a service, an account or an ARN",
        |principal| !principal.contains(char::is_whitespace),
    )?;
    let principal = match principal.as_str() {
        "*" => json!("*"),
        account if is_account(account) => json!({"AWS": format!("arn:aws:iam::{account}:root")}),
        arn if arn.starts_with("arn:") => json!({"AWS": arn}),
        service => json!({"Service": service}),
    };
    let mut statement = json!({"Sid": id, "Effect": "Allow", "Principal": principal, "Action": action, "Resource": resource});
    for (member, operator, key) in CONDITIONS {
        if let Some(value) = sent.text(member)? {
            statement["Condition"][operator][key] = json!(value);
        }
    }
    if sent.flag("InvokedViaFunctionUrl")? {
        statement["Condition"]["Bool"]["lambda:InvokedViaFunctionUrl"] = json!("true");
    }
    Ok(statement)
}

fn statements(function: &Function, named: &FunctionRef) -> Vec<Value> {
    let stored = AttachedSetting::Policy.get(function, named.qualifier.as_ref());
    stored
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

fn store(function: &mut Function, named: &FunctionRef, statements: &[Value]) {
    let text = (!statements.is_empty()).then(|| json!(statements).to_string());
    AttachedSetting::Policy.set(function, named.qualifier.as_ref(), text);
}

pub(crate) fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Id": "default", "Statement": statements}).to_string()
}

fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes <= bytes_max {
        Ok(())
    } else {
        Err(Error::aws(
            AwsKind::PolicyLengthExceeded,
            format!("The final {what} ({bytes}) is bigger than the limit ({bytes_max})."),
        ))
    }
}
