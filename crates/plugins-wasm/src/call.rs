//! One call of a plugin, in an instance that exists only for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use config::settings::PluginsSettings;
use plugins::Stage;
use tokio::time::{Instant, timeout_at};
use wasmtime::{Config, Engine, Instance, InstancePre, Linker, Store, Trap, UpdateDeadline};

use crate::imports::{self, Log, slice};
use crate::limits::Limiter;

/// Why a call of a plugin failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The call timed out.
    #[error("it took longer than plugins.timeout")]
    TimedOut,
    /// The plugin failed after reaching its memory limit.
    #[error("it needs more than plugins.memory_max: {0}")]
    Memory(String),
    /// The plugin trapped or aborted.
    #[error("{0}")]
    Trapped(String),
    /// The module violates the plugin interface.
    #[error("{0}")]
    Malformed(String),
}

/// Compiles and links modules, and holds the limits for their calls.
#[derive(Clone)]
pub(crate) struct Compiler {
    pub(crate) engine: Engine,
    pub(crate) linker: Linker<State>,
    pub(crate) limits: Limits,
}

/// The limits of one call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    memory_bytes_max: usize,
    answer_bytes_max: usize,
    log_bytes_max: usize,
}

/// The state of one call.
pub(crate) struct State {
    limiter: Limiter,
    is_cancelled: Arc<AtomicBool>,
    pub(crate) log: Log,
}

/// Interrupts the plugin when the caller stops waiting for it.
struct InterruptOnDrop {
    engine: Engine,
    is_cancelled: Arc<AtomicBool>,
}

/// One call, ready to be made.
pub(crate) struct Call {
    pub(crate) instance: InstancePre<State>,
    pub(crate) limits: Limits,
    pub(crate) plugin: Arc<str>,
    /// The stage it is called for; `None` while it is loaded.
    pub(crate) stage: Option<Stage>,
    pub(crate) export: Export,
}

/// The export that is called.
pub(crate) enum Export {
    /// `hearth_hooks`, which says what the plugin hooks into.
    Hooks,
    /// `hearth_handle`, with the parts of a message.
    Handle([Bytes; 3]),
}

impl Compiler {
    /// Creates a compiler with the configured limits.
    ///
    /// # Errors
    /// Fails if wasmtime does not support this machine.
    pub(crate) fn new(settings: &PluginsSettings) -> wasmtime::Result<Self> {
        let bytes = |size: bytesize::ByteSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        let mut config = Config::new();
        config.epoch_interruption(true);
        let engine = Engine::new(&config)?;
        let linker = imports::linker(&engine)?;
        Ok(Self {
            engine,
            linker,
            limits: Limits {
                memory_bytes_max: bytes(settings.memory_max),
                answer_bytes_max: bytes(settings.answer_max),
                log_bytes_max: bytes(settings.log_max),
            },
        })
    }
}

impl Call {
    /// Runs the call on a blocking thread.
    ///
    /// # Errors
    /// Fails if the plugin fails or the deadline passes, which interrupts it.
    ///
    /// # Cancel safety
    /// Dropping the future interrupts the call.
    pub(crate) async fn run(self, deadline: Instant) -> Result<Vec<u8>, Failure> {
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let interrupt = InterruptOnDrop {
            engine: self.instance.module().engine().clone(),
            is_cancelled: Arc::clone(&is_cancelled),
        };
        let running = tokio::task::spawn_blocking(move || self.run_blocking(is_cancelled));
        let outcome = timeout_at(deadline, running).await;
        drop(interrupt);
        match outcome {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => Err(Failure::Trapped(format!("its call failed: {error}"))),
            Err(_) => Err(Failure::TimedOut),
        }
    }

    fn run_blocking(self, is_cancelled: Arc<AtomicBool>) -> Result<Vec<u8>, Failure> {
        let Limits {
            memory_bytes_max,
            log_bytes_max,
            ..
        } = self.limits;
        let state = State {
            limiter: Limiter::new(memory_bytes_max),
            is_cancelled,
            log: Log {
                plugin: Arc::clone(&self.plugin),
                stage: self.stage,
                bytes_left: log_bytes_max,
                left_out: 0,
            },
        };
        let mut store = Store::new(self.instance.module().engine(), state);
        store.limiter(|state| &mut state.limiter);
        store.set_epoch_deadline(1);
        store.epoch_deadline_callback(|context| {
            // All calls share the engine's epoch, so the interrupt may be meant for another call.
            Ok(if context.data().is_cancelled.load(Ordering::Acquire) {
                UpdateDeadline::Interrupt
            } else {
                UpdateDeadline::Continue(1)
            })
        });
        // The call may have been dropped before the epoch of its store was set.
        if store.data().is_cancelled.load(Ordering::Acquire) {
            return Err(Failure::TimedOut);
        }
        let outcome = self.call_export(&mut store);
        store.data().log.finish();
        outcome.map_err(|failure| match failure {
            Failure::Trapped(why) if store.data().limiter.has_denied() => Failure::Memory(why),
            failure => failure,
        })
    }

    /// Writes the message, calls the export and reads the answer.
    fn call_export(&self, store: &mut Store<State>) -> Result<Vec<u8>, Failure> {
        let instance = self.instance.instantiate(&mut *store).map_err(trapped)?;
        if let Ok(initialize) = instance.get_typed_func::<(), ()>(&mut *store, "_initialize") {
            initialize.call(&mut *store, ()).map_err(trapped)?;
        }
        let packed = match &self.export {
            Export::Hooks => {
                let hooks = instance.get_typed_func::<(), u64>(&mut *store, "hearth_hooks");
                let hooks = hooks.map_err(|_| missing_export("hearth_hooks() -> i64"))?;
                hooks.call(&mut *store, ()).map_err(trapped)?
            }
            Export::Handle(parts) => {
                let (pointer, length) = write_message(&instance, store, parts)?;
                let handle =
                    instance.get_typed_func::<(u32, u32), u64>(&mut *store, "hearth_handle");
                let handle =
                    handle.map_err(|_| missing_export("hearth_handle(i32, i32) -> i64"))?;
                handle
                    .call(&mut *store, (pointer, length))
                    .map_err(trapped)?
            }
        };
        let length = u32::try_from(packed & u64::from(u32::MAX)).unwrap_or_default();
        let pointer = u32::try_from(packed >> 32).unwrap_or_default();
        let answer_bytes_max = self.limits.answer_bytes_max;
        if usize::try_from(length).unwrap_or(usize::MAX) > answer_bytes_max {
            let why = format!(
                "its answer is {length} bytes, and plugins.answer_max is {answer_bytes_max}"
            );
            return Err(Failure::Malformed(why));
        }
        let memory = instance
            .get_memory(&mut *store, "memory")
            .ok_or_else(|| missing_export("memory"))?;
        match slice(memory.data(&*store), pointer, length) {
            Some(answer) => Ok(answer.to_vec()),
            None => Err(Failure::Malformed(format!(
                "its answer, {length} bytes at {pointer}, is not in its memory"
            ))),
        }
    }
}

/// Writes a message into the memory of an instance.
fn write_message(
    instance: &Instance,
    store: &mut Store<State>,
    parts: &[Bytes],
) -> Result<(u32, u32), Failure> {
    let bytes = parts.iter().map(Bytes::len).sum();
    let length = u32::try_from(bytes).map_err(|_| {
        Failure::Malformed("the message is too large for a WebAssembly memory".to_owned())
    })?;
    let alloc = instance.get_typed_func::<u32, u32>(&mut *store, "hearth_alloc");
    let alloc = alloc.map_err(|_| missing_export("hearth_alloc(i32) -> i32"))?;
    let pointer = alloc.call(&mut *store, length).map_err(trapped)?;
    let memory = instance
        .get_memory(&mut *store, "memory")
        .ok_or_else(|| missing_export("memory"))?;
    let start = usize::try_from(pointer).unwrap_or(usize::MAX);
    let room = memory
        .data_mut(&mut *store)
        .get_mut(start..)
        .and_then(|rest| rest.get_mut(..bytes));
    // A null pointer means that the allocation failed.
    let Some(mut room) = room.filter(|_| pointer != 0) else {
        let why = format!("hearth_alloc could not allocate memory for a message of {length} bytes");
        return Err(Failure::Trapped(why));
    };
    for part in parts {
        let (target, rest) = room.split_at_mut(part.len());
        target.copy_from_slice(part);
        room = rest;
    }
    Ok((pointer, length))
}

fn missing_export(export: &str) -> Failure {
    Failure::Malformed(format!("it does not export {export}"))
}

fn trapped(error: wasmtime::Error) -> Failure {
    if error.downcast_ref::<Trap>() == Some(&Trap::Interrupt) {
        return Failure::TimedOut;
    }
    Failure::Trapped(one_line(&error))
}

/// The cause of an error in one line: some of wasmtime's have many.
pub(crate) fn one_line(error: &wasmtime::Error) -> String {
    let cause = error.root_cause().to_string();
    cause.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Release);
        self.engine.increment_epoch();
    }
}
