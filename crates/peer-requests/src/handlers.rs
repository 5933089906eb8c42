//! Passes the requests of peers to their handlers.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;

use crate::{Body, Kind, PeerRequest};

/// The handlers of a node, one for each kind of request; cheap to clone.
#[derive(Clone, Default)]
pub struct Handlers(Arc<RwLock<HashMap<Kind, Handler>>>);

type Handler = Arc<dyn Fn(&Bytes) -> Result<Running, Rejection> + Send + Sync>;
type Running = BoxFuture<'static, Result<Bytes, String>>;

/// Adds the handlers of one service.
#[derive(Debug)]
pub struct ServiceHandlers<S> {
    handlers: Handlers,
    /// Weak, because services own the handlers.
    service: Weak<S>,
}

/// Why a node did not produce a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// There is no handler. A node of version 0.2 also says this if its handler fails.
    #[error("it runs an earlier version, or is starting or stopping")]
    Unknown,
    #[error("the request is too large")]
    TooLarge,
    #[error("the request is invalid: {0}")]
    Malformed(String),
    /// The handler ran and failed.
    #[error("{0}")]
    Failed(String),
}

impl Handlers {
    /// Begins to add the handlers of a service. They work for as long as it exists.
    pub fn of<S>(&self, service: &Arc<S>) -> ServiceHandlers<S> {
        ServiceHandlers {
            handlers: self.clone(),
            service: Arc::downgrade(service),
        }
    }

    /// Runs the handler of an encoded request, and encodes its response.
    ///
    /// # Errors
    /// Fails if the request is unknown or invalid, or its handler fails.
    pub async fn dispatch(&self, message: Bytes) -> Result<Bytes, Rejection> {
        let kind = Kind::of(&message).ok_or(Rejection::Unknown)?;
        if message.len() > kind.bytes_max() {
            return Err(Rejection::TooLarge);
        }
        let handler = self.0.read().get(&kind).cloned();
        let running = handler.ok_or(Rejection::Unknown)?(&message)?;
        running.await.map_err(Rejection::Failed)
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handlers")
    }
}

impl<S: Send + Sync + 'static> ServiceHandlers<S> {
    /// Sets the handler of the requests of type `R`.
    pub fn on<R, F>(&self, handler: fn(Arc<S>, R) -> F) -> &Self
    where
        R: PeerRequest,
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.add(move |service, request: R| {
            let running = handler(service, request);
            running.map(|response| Ok(response.encode())).boxed()
        })
    }

    /// Sets a handler whose error reaches the sender as [`Rejection::Failed`].
    pub fn try_on<R, F>(&self, handler: fn(Arc<S>, R) -> F) -> &Self
    where
        R: PeerRequest,
        F: Future<Output = Result<R::Response, String>> + Send + 'static,
    {
        self.add(move |service, request: R| {
            let running = handler(service, request);
            running.map(|response| Ok(response?.encode())).boxed()
        })
    }

    fn add<R: PeerRequest>(
        &self,
        start: impl Fn(Arc<S>, R) -> Running + Send + Sync + 'static,
    ) -> &Self {
        let service = Weak::clone(&self.service);
        let handler: Handler = Arc::new(move |message: &Bytes| {
            let service = service.upgrade().ok_or(Rejection::Unknown)?;
            let request = R::from_message(message).map_err(Rejection::Malformed)?;
            Ok(start(service, request))
        });
        self.handlers.0.write().insert(R::KIND, handler);
        self
    }
}
