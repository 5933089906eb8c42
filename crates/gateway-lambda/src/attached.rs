//! Reads and changes the record that holds the settings attached to a function, its versions and its aliases.

use catalog::Versioned;
use catalog::attached::AttachedSetting;
use gateway_core::Error;
use protocol::Function;

use crate::context::Context;
use crate::name::FunctionRef;
use crate::qualified;
use crate::record::{self, Image};

/// Reads the current record of a function, if the named version or alias exists.
pub(crate) async fn read(
    context: &Context,
    named: &FunctionRef,
) -> Result<Versioned<Function>, Error> {
    if named.qualifier.is_some() {
        qualified::find(context, named).await?;
    }
    record::read(context, &named.unqualified()).await
}

/// Changes the current record of a function, if the named version or alias exists.
pub(crate) async fn change(
    context: &Context,
    named: &FunctionRef,
    revision_id: Option<&str>,
    edit: impl Fn(&mut Function) -> Result<(), Error>,
) -> Result<(), Error> {
    if named.qualifier.is_some() {
        qualified::find(context, named).await?;
    }
    let options = (Image::Keep, revision_id);
    record::change(context, &named.unqualified(), options, edit)
        .await
        .map(drop)
}

/// Removes the settings of a version or an alias that was deleted.
pub(crate) async fn forget(context: &Context, named: &FunctionRef) -> Result<(), Error> {
    let kinds = [
        AttachedSetting::Policy,
        AttachedSetting::Provisioned,
        AttachedSetting::RuntimeUpdates,
    ];
    let function = named.unqualified();
    let qualifier = named.qualifier.as_ref();
    let stored = read(context, &function).await?;
    let delivery = qualifier.and_then(|qualifier| stored.record.qualified_delivery(qualifier));
    if delivery.is_none()
        && kinds
            .iter()
            .all(|kind| kind.get(&stored.record, qualifier).is_none())
    {
        return Ok(());
    }
    let edit = |function: &mut Function| {
        for kind in kinds {
            kind.set(function, qualifier, None);
        }
        if let Some(qualifier) = qualifier {
            function.set_qualified_delivery(qualifier, None);
        }
        Ok(())
    };
    change(context, &function, None, edit).await
}

/// The ARN of a function, a version or an alias.
pub(crate) fn arn(context: &Context, named: &FunctionRef) -> String {
    let qualifier = named.qualifier.as_ref().map(ToString::to_string);
    context.arn(&named.id, qualifier.as_deref())
}
