//! Imports an embedded queue into NATS. The deliveries are assigned to generation 0 of the node, so its queue takes
//! them over when it opens.

use async_nats::HeaderMap;
use bytes::Bytes;
use protocol::Generation;

use super::api::{Api, OWNER, RequestError, STARTS};
use super::streams::{self, BatchKey, Names};
use super::{HEAD_BYTES, OpenError, Options, connect, session};
use crate::backend::transfer::{Error, Export};

/// Writes an export to the queue that these options name, and creates missing streams. A delivery that is there already is skipped.
///
/// # Errors
/// [`Error::TooLarge`]: nothing was written. With the others, a part may have been written.
pub async fn import(options: &Options, export: &Export) -> Result<(), Error> {
    let names = Names::new(&options.settings.stream, &options.cluster);
    let api = set_up(options, &names).await.map_err(|error| match error {
        OpenError::Unavailable(why) => Error::Unavailable(why),
        error => Error::Failed(error.to_string()),
    })?;
    export.check_sizes(api.client().max_payload().saturating_sub(HEAD_BYTES))?;
    let owner = session::name(&options.node, Generation(0));
    for delivery in &export.waiting {
        let subject = names.batch(BatchKey {
            id: delivery.id,
            is_one: true,
        });
        put_new(&api, &subject, &owner, delivery.record.clone()).await?;
    }
    for letter in &export.dead {
        let subject = names.dlq_subject(letter.delivery.id);
        put_new(&api, &subject, &owner, letter.delivery.record.clone()).await?;
    }
    Ok(())
}

async fn set_up(options: &Options, names: &Names) -> Result<Api, OpenError> {
    let settings = &options.settings;
    let client = connect::client(settings, options.node.as_str()).await?;
    let api = Api::new(client, settings.operation_timeout, &settings.servers);
    api.connected(api.deadline()).await?;
    streams::ensure(&api, names, options).await?;
    Ok(api)
}

/// Writes a record unless its subject has one.
async fn put_new(api: &Api, subject: &str, owner: &str, record: Bytes) -> Result<(), Error> {
    let mut headers = HeaderMap::new();
    headers.insert(OWNER, owner);
    // Without this header, the takeover would charge an attempt.
    headers.insert(STARTS, "1");
    let put = api.put(subject, Some(0), headers, record, api.deadline());
    match put.await {
        Ok(_) => Ok(()),
        Err(failed @ RequestError::Refused { .. }) => Err(Error::Failed(failed.to_string())),
        Err(failed) => Err(Error::Unavailable(failed.to_string())),
    }
}
