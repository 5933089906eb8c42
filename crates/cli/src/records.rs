//! Shared helpers that list, print and delete records.

use protocol::Space;
use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::{Api, ApiPath, ApiResponse, Call};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::table::table;

/// How to list records of one kind.
pub(crate) struct List<const N: usize> {
    pub(crate) path: ApiPath,
    /// The response field that contains the records.
    pub(crate) member: &'static str,
    /// The message when there are no records.
    pub(crate) none: String,
    pub(crate) heading: [&'static str; N],
    /// Formats a record's cells. Must tolerate record types that this version does not know.
    pub(crate) row: fn(&Value) -> [String; N],
}

impl<const N: usize> List<N> {
    /// Prints a sorted table with one line per record.
    pub(crate) async fn print(
        self,
        options: &Options,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let call = self.path.get();
        let response = Api::config(options)?.request(call).await?;
        if options.json {
            return Ok(console.json(&response.text())?);
        }
        self.print_records(&response.list(self.member)?, console)
    }

    /// Prints the table for records that were read.
    pub(crate) fn print_records(
        &self,
        records: &[Value],
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        if records.is_empty() {
            writeln!(console.err, "{}", self.none)?;
            return Ok(());
        }
        let mut rows: Vec<_> = records.iter().map(self.row).collect();
        rows.sort();
        Ok(console.text(&table(self.heading, rows))?)
    }
}

/// Sends a request to the config API and parses the response. With `--json`, prints the response verbatim instead
/// and returns `None`, so that the output includes fields that this version does not know.
pub(crate) async fn fetch_or_print<T: DeserializeOwned>(
    options: &Options,
    call: Call<T>,
    console: &mut Console<'_>,
) -> Result<Option<T>, Failure> {
    let response = Api::config(options)?.request(call).await?;
    if options.json {
        console.json(&response.text())?;
        return Ok(None);
    }
    response.json().map(Some)
}

/// Requests a report about the cluster. With `--space`, or if the user is not an admin, requests the report about the
/// selected space instead, and returns that space too.
pub(crate) async fn cluster_or_space<T>(
    options: &Options,
    of_cluster: Call<T>,
    of_space: Call<T>,
) -> Result<(ApiResponse, Option<&Space>), Failure> {
    let api = Api::config(options)?;
    if options.explicit_space().is_none() {
        let response = api.call(of_cluster).await?;
        if response.status != StatusCode::FORBIDDEN {
            return Ok((response.accept()?, None));
        }
    }
    Ok((api.request(of_space).await?, Some(&options.space)))
}

/// Prints the response verbatim with `--json`, and `message` otherwise.
pub(crate) fn confirm(
    options: &Options,
    response: &ApiResponse,
    message: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    Ok(console.text(message)?)
}

/// Sends a request and prints the response as JSON.
pub(crate) async fn get<T>(
    options: &Options,
    call: Call<T>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let response = Api::config(options)?.request(call).await?;
    Ok(console.json(&response.text())?)
}

/// Deletes the record with this ID, and prints a confirmation.
pub(crate) async fn delete(
    options: &Options,
    call: Call,
    id: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let response = Api::config(options)?.request(call).await?;
    let confirmation = format!("deleted {id} from space {}", options.space);
    if options.json {
        writeln!(console.err, "{confirmation}")?;
        return Ok(console.text(&response.text())?);
    }
    Ok(console.text(&confirmation)?)
}

/// The value as text; empty if it is not a string.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
