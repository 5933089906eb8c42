//! Precompiled copies of Python packages. Package trees are read-only, so Python would otherwise recompile them at
//! every start.
//!
//! Bytecode depends on the interpreter, so a copy's name includes the base image's digest.
//!
//! Node.js packages get no such copy, because `NODE_COMPILE_CACHE` saves only 1 to 13% of the CPU time for loading
//! Express or the S3 client (measured with Node.js 22).

use std::collections::HashMap;
use std::io::{BufReader, Cursor};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use parking_lot::Mutex;
use protocol::package::Archive;
use protocol::{Function, Space};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::trees::trees_of;
use super::{Packages, UnpackedPackage};
use crate::archive::{create_dir, unpack};
use crate::directory::{Lease, entry_name};
use crate::{CheckedArchive, Error};

/// One of the two directories of a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tree {
    /// The function's code.
    Code,
    /// The merged layers.
    Layers,
}

/// Compiles the files of one function in a sandbox.
#[boxed_async]
pub trait Compiler: Send + Sync + 'static {
    /// Returns zip archives with the bytecode that a tree lacks, within a limit of time and size. They are checked like any upload.
    ///
    /// # Errors
    /// Why there is no bytecode.
    async fn compile(&self, tree: Tree) -> Result<Vec<Bytes>, String>;
}

/// The compilations of a node. One runs at a time.
#[derive(Debug)]
pub(super) struct Compilations {
    /// The time of the last attempt for each copy that is still missing.
    tried: Mutex<HashMap<String, Instant>>,
    waiting: Arc<Semaphore>,
    running: Semaphore,
}

/// A copy of a tree. It may not exist yet.
pub(super) struct CompiledTree {
    pub(super) name: String,
    tree: Tree,
    archives: Vec<Archive>,
}

/// The queue limit. Trees that do not fit are compiled after a later cold start.
const WAITING_MAX: usize = 32;
/// The pause after a compilation that failed, or found nothing to add.
const RETRY_PAUSE: Duration = Duration::from_hours(1);
/// The size at which the map of attempts is cleared.
const TRIED_LEN_MAX: usize = 4096;

impl Default for Compilations {
    fn default() -> Self {
        Self {
            tried: Mutex::default(),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            running: Semaphore::new(1),
        }
    }
}

impl Compilations {
    /// Records an attempt. Returns false if there was a recent one.
    fn begin(&self, name: &str) -> bool {
        let mut tried = self.tried.lock();
        if tried.get(name).is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return false;
        }
        if tried.len() >= TRIED_LEN_MAX {
            tried.clear();
        }
        tried.insert(name.to_owned(), Instant::now());
        true
    }
}

impl Packages {
    /// Replaces the directories of a function with their compiled copies, as far as those exist.
    pub fn with_bytecode(
        &self,
        function: &Function,
        mut unpacked: UnpackedPackage,
    ) -> UnpackedPackage {
        for copy in self.compiled_trees(function) {
            let lease = self.0.trees.lease(&copy.name);
            match copy.tree {
                _ if !lease.path.exists() => {}
                Tree::Code => unpacked.code = lease,
                Tree::Layers => unpacked.layers = Some(lease),
            }
        }
        unpacked
    }

    /// Spawns tasks that create a function's missing compiled copies.
    pub fn compile_in_background(&self, function: &Function, compiler: impl Compiler) {
        let compilations = &self.0.compilations;
        let compiler = Arc::new(compiler);
        for copy in self.compiled_trees(function) {
            let lease = self.0.trees.lease(&copy.name);
            let Ok(place) = Arc::clone(&compilations.waiting).try_acquire_owned() else {
                return;
            };
            if lease.path.exists() || !compilations.begin(&copy.name) {
                continue;
            }
            let packages = self.clone();
            let compiler = Arc::clone(&compiler);
            let space = function.space.clone();
            let id = function.function_id.clone();
            let work = async move {
                let _place = place;
                let compiled = packages.compile(&space, copy, lease, &*compiler).await;
                if let Err(error) = compiled {
                    tracing::info!(%space, function = %id, %error, "bytecode not compiled");
                }
            };
            let stop = self.0.args.stop.clone();
            let work = stop.run_until_cancelled_owned(Box::pin(work));
            self.0.args.tasks.spawn(work);
        }
    }

    /// The copies that a function uses if they exist; none unless it is a Python package.
    pub(super) fn compiled_trees(&self, function: &Function) -> Vec<CompiledTree> {
        let package = function.package();
        let package = package.filter(|package| package.runtime.starts_with("python"));
        let (Some(package), Some(image)) = (package, function.image_digest()) else {
            return Vec::new();
        };
        let trees = [Tree::Code, Tree::Layers]
            .into_iter()
            .zip(trees_of(package));
        let describe = |(tree, archives): (Tree, Vec<Archive>)| {
            let original = self.tree_name(&function.space, &archives);
            CompiledTree {
                name: entry_name(&format!("{original}/{tree:?}/{image}"), []),
                tree,
                archives,
            }
        };
        trees
            .filter(|(_, archives)| !archives.is_empty())
            .map(describe)
            .collect()
    }

    async fn compile(
        &self,
        space: &Space,
        copy: CompiledTree,
        lease: Arc<Lease>,
        compiler: &dyn Compiler,
    ) -> Result<(), Error> {
        let _running = self.0.compilations.running.acquire().await;
        // The list of tried copies may have been emptied while another task made this one.
        if lease.path.exists() {
            return Ok(());
        }
        let bytecode = compiler.compile(copy.tree).await;
        let bytecode = bytecode.map_err(Error::Unavailable)?;
        if bytecode.is_empty() {
            return Ok(());
        }
        let mut files = Vec::new();
        for archive in copy.archives {
            files.push((self.open(space, archive).await?, archive.unpacked_size));
        }
        let creation = self.blocking(move |shared| {
            shared.trees.create(&lease, |root| -> Result<(), Error> {
                create_dir(root)?;
                for (file, size) in files {
                    unpack(BufReader::new(file), size, root)?;
                }
                let settings = &shared.args.settings;
                let mut bytes_left = settings.unpacked_max.as_u64();
                for bytes in bytecode {
                    let checked = CheckedArchive::new(bytes, settings)?;
                    let size = checked.archive.unpacked_size;
                    // Python compiles the remaining files itself.
                    if size > bytes_left {
                        break;
                    }
                    bytes_left -= size;
                    unpack(Cursor::new(checked.bytes), size, root)?;
                }
                Ok(())
            })
        });
        creation.await?;
        // If the copy is removed as unused, the next start makes it again.
        self.0.compilations.tried.lock().remove(&copy.name);
        Ok(())
    }
}
