//! Runs plugins as core WebAssembly modules, which gives plugins in any language time and memory limits
//! (docs/adr/0014). wasmtime is slow to build, so its types stay in this crate and the gateway does not depend on it.
//!
//! Log targets start with `plugins::wasm`, because operators use that name in log filters.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::PluginsSettings;
use plugins::{Hooks, Mode, PluginRejection, Stage, Subject};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

mod answer;
mod call;
mod imports;
mod limits;
mod module;
mod observe_queue;
mod plugin;
mod reload;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;

use self::call::Compiler;
use self::plugin::Plugin;

/// A plugin cannot be loaded, so the node does not start.
#[derive(Debug, thiserror::Error)]
#[error("setting {key} is {path:?}, expected a plugin that can be loaded: {why}")]
pub struct LoadError {
    /// The setting that names it.
    pub key: String,
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub why: String,
}

/// The plugins of a node, loaded.
pub struct Plugins {
    /// In the order of the settings.
    plugins: Vec<Arc<Plugin>>,
    request_timeout: Duration,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Plugins {
    /// Loads the plugins, and starts the tasks that notify async plugins and reload changed files. Install the metrics
    /// recorder first.
    ///
    /// # Errors
    /// Fails at the first plugin that cannot be loaded.
    pub async fn start(settings: &PluginsSettings) -> Result<Self, LoadError> {
        let failed = |index: usize, path: &Path, why: String| LoadError {
            key: format!("plugins.load.{index}.path"),
            path: path.to_owned(),
            why,
        };
        let compiler = Compiler::new(settings);
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let mut plugins = Vec::new();
        for (index, entry) in settings.load.iter().enumerate() {
            let compiler = compiler
                .as_ref()
                .map_err(|error| failed(index, &entry.path, format!("wasmtime: {error}")))?;
            // Taken before the file is read, so that a change meanwhile is noticed.
            let stamp = reload::file_stamp(&entry.path).await;
            let plugin = Plugin::load(compiler, settings, entry).await;
            let plugin = plugin.map_err(|error| failed(index, &entry.path, error.to_string()))?;
            plugins.push((Arc::new(plugin), stamp));
        }
        for (plugin, stamp) in &plugins {
            tasks.spawn(Arc::clone(plugin).observe());
            let watching = reload::watch(Arc::clone(plugin), *stamp, settings.reload_interval);
            tasks.spawn(stop.clone().run_until_cancelled_owned(watching));
        }
        Ok(Self {
            plugins: plugins.into_iter().map(|(plugin, _)| plugin).collect(),
            request_timeout: settings.request_timeout,
            tasks,
            stop,
        })
    }

    /// Delivers what is queued for the async plugins, until the deadline at most, and stops. Nothing may call the hooks any more.
    pub async fn drain(&self, deadline: Instant) {
        self.end();
        self.tasks.close();
        if tokio::time::timeout_at(deadline, self.tasks.wait())
            .await
            .is_err()
        {
            let left: HashMap<_, _> = self
                .plugins
                .iter()
                .map(|plugin| (&*plugin.name, plugin.queue.len()))
                .filter(|(_, left)| *left > 0)
                .collect();
            tracing::warn!(
                target: "plugins::wasm",
                ?left,
                "drain deadline passed (node.drain_timeout), async plugins missed notifications"
            );
        }
    }
}

impl Plugins {
    /// Stops reloading, and closes the queues.
    fn end(&self) {
        self.stop.cancel();
        for plugin in &self.plugins {
            plugin.queue.close();
        }
    }
}

impl Drop for Plugins {
    fn drop(&mut self) {
        self.end();
    }
}

#[boxed_async]
impl Hooks for Plugins {
    fn any(&self, stage: Stage, mode: Mode) -> bool {
        self.plugins
            .iter()
            .any(|plugin| plugin.mode(stage) == Some(mode))
    }

    async fn call_sync(
        &self,
        stage: Stage,
        subject: &mut dyn Subject,
    ) -> Result<(), PluginRejection> {
        for plugin in &self.plugins {
            if plugin.mode(stage) == Some(Mode::Sync) {
                plugin.call_sync(stage, subject).await?;
            }
        }
        Ok(())
    }

    fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    fn notify_async(&self, stage: Stage, about: Bytes) {
        for plugin in &self.plugins {
            if plugin.mode(stage) == Some(Mode::Async) {
                plugin.notify_async(stage, about.clone());
            }
        }
    }
}

impl fmt::Debug for Plugins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.plugins.iter().map(|plugin| &plugin.name);
        f.debug_list().entries(names).finish()
    }
}

#[cfg(test)]
mod tests;
