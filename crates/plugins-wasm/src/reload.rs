//! Reloads a plugin when its file changes.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::MissedTickBehavior;

use crate::plugin::Plugin;

/// The modification time and length of a file, by which a change is noticed.
type FileStamp = Option<(SystemTime, u64)>;

/// Reloads the file when it has changed and then stayed the same for one interval, so that a file is not read while it is
/// written. `loaded` is its stamp from when it was loaded.
pub(crate) async fn watch(plugin: Arc<Plugin>, mut loaded: FileStamp, interval: Duration) {
    let mut last = loaded;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let now = file_stamp(&plugin.path).await;
        let has_changed = now != loaded;
        let is_settled = now == last;
        last = now;
        if !has_changed || !is_settled {
            continue;
        }
        loaded = now;
        let name = &*plugin.name;
        let path = plugin.path.display();
        let outcome = plugin.reload().await;
        match &outcome {
            Ok(()) => {
                tracing::info!(target: "plugins::wasm::reload", plugin = name, %path, "plugin reloaded: its file changed");
            }
            Err(error) => tracing::error!(
                target: "plugins::wasm::reload",
                plugin = name, %path, %error,
                "changed plugin file cannot be loaded; the previous version stays in use"
            ),
        }
        let (plugin, outcome) = match outcome {
            Ok(()) => (name.to_owned(), "loaded"),
            Err(_) => (name.to_owned(), "refused"),
        };
        metrics::counter!("hearth_plugin_reloads_total", "plugin" => plugin, "outcome" => outcome)
            .increment(1);
    }
}

/// The stamp of a file now; `None` if it does not exist.
pub(crate) async fn file_stamp(path: &Path) -> FileStamp {
    let metadata = tokio::fs::metadata(path).await.ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}
