//! Gets single layers out of a container engine. An engine can save only a whole image, but it pushes only the layers that
//! a registry lacks. This module therefore acts as a registry on loopback, which claims to have all other layers.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use protocol::image::{format_digest, parse_digest};
use protocol::package::Digest;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, TcpStream};

use super::archive::{Part, read_document};
use crate::engine::Engine;

#[cfg(test)]
mod tests;

const REPOSITORY: &str = "hearth/export";
/// Docker knows up to three compressed forms of a layer, and offers the next when the registry lacks one.
const PUSHES_MAX: usize = 4;
const CONNECTIONS_MAX: usize = 64;
/// The lowest preferred port. Outgoing connections do not use the 10,000 ports from here on.
const PORT_MIN: u16 = 20_000;

/// An image of this machine's engine.
#[derive(Debug)]
pub(super) struct EngineImage<'a> {
    engine: &'a Engine,
    name: &'a str,
    /// The digest of the configuration, or of the manifest with the containerd image store.
    id: Digest,
    /// The digests of the uncompressed layers, lowest first.
    pub(super) layers: Vec<Digest>,
}

/// Accepts a push. It knows blobs by the digests of their compressed content, as the engine does.
#[derive(Default)]
struct Registry {
    /// The blobs that the engine must send.
    wanted: Mutex<HashSet<Digest>>,
    /// The files of all uploads, whose IDs are their indexes.
    uploads: Mutex<Vec<Arc<File>>>,
    received: Mutex<HashMap<Digest, Arc<File>>>,
    /// The digest of the last manifest, and its content.
    manifest: Mutex<Option<(Digest, Value)>>,
}

impl<'a> EngineImage<'a> {
    /// Returns `None` if the engine does not describe the image's layers.
    pub(super) async fn inspect(engine: &'a Engine, name: &'a str) -> Option<Self> {
        let inspected = engine.inspect(name).await?;
        let layers = inspected["RootFS"]["Layers"].as_array()?.iter();
        Some(Self {
            engine,
            name,
            id: inspected["Id"]
                .as_str()?
                .trim_prefix("sha256:")
                .parse()
                .ok()?,
            layers: layers.map(read_digest).collect::<Option<_>>()?,
        })
    }

    /// Returns the configuration, followed by the `missing` layers. Returns `None` if the engine cannot push them, for
    /// example because it runs on another machine.
    pub(super) async fn export(&self, missing: &[Digest], limit: Duration) -> Option<Vec<Part>> {
        let listener = self.listen().await.ok()?;
        let address = listener.local_addr().ok()?;
        let name = format!("{address}/{REPOSITORY}:{}", self.id);
        let registry = Registry::default();
        registry.wanted.lock().insert(self.id);
        for _ in 0..PUSHES_MAX {
            tokio::select! {
                pushed = Box::pin(self.engine.push_to_loopback(self.name, &name, limit)) => pushed?,
                () = registry.serve(&listener) => return None,
            }
            // Only the manifest tells which compressed blob is which layer.
            let needed = self.needed_blobs(&registry, missing)?;
            if let Some(parts) = registry.parts(&needed) {
                return Some(parts);
            }
            registry
                .wanted
                .lock()
                .extend(needed.iter().map(|(blob, _)| *blob));
        }
        None
    }

    /// Prefers the same port for every version of an image. Docker asks about a layer below 10 MB only if it has pushed it
    /// to that address before, and otherwise sends it again.
    async fn listen(&self) -> io::Result<TcpListener> {
        let repository = self
            .name
            .rsplit_once(':')
            .map_or(self.name, |(name, _)| name);
        let hash = Sha256::digest(repository);
        let port = PORT_MIN + u16::from_be_bytes([hash[0], hash[1]]) % 10_000;
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            Ok(listener) => Ok(listener),
            Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        }
    }

    /// The configuration and the missing layers, each with its compressed and its uncompressed digest.
    fn needed_blobs(
        &self,
        registry: &Registry,
        missing: &[Digest],
    ) -> Option<Vec<(Digest, Digest)>> {
        let (digest, manifest) = registry.manifest.lock().take()?;
        let config = read_digest(&manifest["config"]["digest"])?;
        // Any local user can connect, so accept only the image that was built. The node verifies the layers.
        if self.id != config && self.id != digest {
            return None;
        }
        let mut needed = vec![(config, config)];
        for (index, layer) in self.layers.iter().enumerate() {
            if missing.contains(layer) && !self.layers[..index].contains(layer) {
                needed.push((read_digest(&manifest["layers"][index]["digest"])?, *layer));
            }
        }
        Some(needed)
    }
}

impl Registry {
    /// Returns only if the listener fails.
    async fn serve(&self, listener: &TcpListener) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                Ok((stream, _)) = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    connections.push(self.serve_connection(stream));
                }
                // The engine reports a broken connection, and first tries TLS on one.
                Some(_) = connections.next() => {}
                else => return,
            }
        }
    }

    fn serve_connection(&self, stream: TcpStream) -> BoxFuture<'_, hyper::Result<()>> {
        let service = service_fn(move |request| self.respond(request).boxed());
        http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .boxed()
    }

    /// Implements the push requests of the OCI distribution specification.
    async fn respond(&self, request: Request<Incoming>) -> io::Result<Response<String>> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().trim_prefix("/v2/").trim_prefix(REPOSITORY);
        let segments: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
        let response =
            Response::builder().header("docker-distribution-api-version", "registry/2.0");
        let created = |digest: Digest| {
            Response::builder()
                .status(StatusCode::CREATED)
                .header("docker-content-digest", format_digest(digest))
                .header(
                    "location",
                    format!("/v2/{REPOSITORY}/blobs/sha256:{digest}"),
                )
        };
        let accepted = |id: usize, len: u64| {
            Response::builder()
                .status(StatusCode::ACCEPTED)
                .header("location", format!("/v2/{REPOSITORY}/uploads/{id}"))
                .header("docker-upload-uuid", id)
                .header("range", format!("0-{}", len.saturating_sub(1)))
        };
        let response = match (head.method.as_str(), &segments[..]) {
            ("GET", []) | ("DELETE", ["uploads", _]) => response,
            // Engines need a length, but only copy it into the manifest.
            ("HEAD", ["blobs", digest]) if self.claims(digest) => {
                response.header("content-length", 1_u32)
            }
            ("POST", ["blobs", "uploads"]) => {
                let mut uploads = self.uploads.lock();
                uploads.push(Arc::new(tempfile::tempfile()?));
                accepted(uploads.len() - 1, 0)
            }
            ("PATCH" | "PUT", ["uploads", id]) => {
                let id: usize = id.parse().map_err(io::Error::other)?;
                let file = self.uploads.lock().get(id).cloned();
                let file = file.ok_or(io::ErrorKind::NotFound)?;
                append(body, &file).await?;
                let query = head.uri.query().unwrap_or_default();
                let mut parameters = url::form_urlencoded::parse(query.as_bytes());
                match parameters.find_map(|(_, value)| parse_digest(&value)) {
                    Some(digest) => {
                        self.received.lock().insert(digest, file);
                        created(digest)
                    }
                    None => accepted(id, file.metadata()?.len()),
                }
            }
            ("PUT", ["manifests", _]) => {
                let file = tempfile::tempfile()?;
                append(body, &file).await?;
                let (digest, bytes) = read_document(&file)?;
                *self.manifest.lock() = Some((digest, serde_json::from_slice(&bytes)?));
                created(digest)
            }
            _ => response.status(StatusCode::NOT_FOUND),
        };
        response.body(String::new()).map_err(io::Error::other)
    }

    fn claims(&self, digest: &str) -> bool {
        parse_digest(digest).is_some_and(|digest| {
            !self.wanted.lock().contains(&digest) || self.received.lock().contains_key(&digest)
        })
    }

    /// Returns `None` unless all blobs have arrived, and the first, the configuration, has its digest.
    fn parts(&self, needed: &[(Digest, Digest)]) -> Option<Vec<Part>> {
        let received = self.received.lock();
        let (config, _) = needed.first()?;
        if read_document(received.get(config)?).ok()?.0 != *config {
            return None;
        }
        let parts = needed
            .iter()
            .map(|(blob, content)| Part::of_file(*content, Arc::clone(received.get(blob)?)).ok());
        parts.collect()
    }
}

async fn append(mut body: Incoming, mut file: &File) -> io::Result<()> {
    while let Some(frame) = body.frame().await {
        if let Some(bytes) = frame.map_err(io::Error::other)?.data_ref() {
            file.write_all(bytes)?;
        }
    }
    Ok(())
}

fn read_digest(value: &Value) -> Option<Digest> {
    parse_digest(value.as_str()?)
}
