//! The node's view of an external extension's process: an output stream that closes on exit.

use std::sync::Arc;

use providers::output::{Stream, Writer, now_us};

use super::ExtensionError;
use crate::lambda::shared::Shared;
use crate::lambda::telemetry::Source;

/// Takes the output of an extension. Dropping it reports that the extension has exited.
#[derive(Debug)]
pub struct ExtensionProcess {
    shared: Arc<Shared>,
    name: String,
    writer: Option<Writer>,
}

impl ExtensionProcess {
    pub(in crate::lambda) fn new(shared: &Arc<Shared>, name: &str) -> Result<Self, ExtensionError> {
        shared.extensions.expect(name)?;
        let writer = shared.access.get().map(|access| {
            let log = access.log.unobserved();
            log.observe(shared.telemetry.observer(Source::Extension));
            Writer::with_log(log)
        });
        Ok(Self {
            shared: Arc::clone(shared),
            name: name.to_owned(),
            writer,
        })
    }

    pub async fn write(&mut self, piece: &[u8]) {
        if let Some(writer) = &mut self.writer {
            writer.write_paced(Stream::Extension, piece, now_us()).await;
        }
    }
}

impl Drop for ExtensionProcess {
    fn drop(&mut self) {
        let tail = self.writer.take().map(|mut writer| {
            writer.flush();
            writer.tail()
        });
        let why = match tail.filter(|tail| !tail.is_empty()) {
            Some(tail) => format!("exited (Extension.Crash): {tail}"),
            None => "exited (Extension.Crash)".to_owned(),
        };
        self.shared.end_extension(&self.name, &why);
    }
}
