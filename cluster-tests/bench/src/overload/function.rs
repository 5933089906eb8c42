//! The function under overload: a server with a fixed number of workers, which sleep as long as each request says.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::function::{ANSWER, bind};

/// The workers of the server. A call keeps its worker even if its client leaves, as in a server with a thread pool.
/// Otherwise a proxy would gain capacity by closing connections.
#[derive(Debug, Clone)]
struct Workers {
    idle: Arc<Semaphore>,
    tasks: TaskTracker,
}

/// Serves until the process ends. The body of a request is the number of milliseconds for which it occupies a worker.
///
/// # Errors
/// When the port is not available.
pub async fn serve_sleeping(host: Ipv4Addr, port: u16, workers: usize) -> anyhow::Result<()> {
    let listener = bind((host, port).into()).with_context(|| format!("listen on port {port}"))?;
    let workers = Workers {
        idle: Arc::new(Semaphore::new(workers)),
        tasks: TaskTracker::new(),
    };
    loop {
        let (stream, _) = listener.accept().await.context("accept a connection")?;
        workers.tasks.spawn(workers.clone().serve(stream));
    }
}

impl Workers {
    async fn serve(self, stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        let service = service_fn(move |request| self.clone().respond(request));
        // The error is ignored: every connection ends when the client closes it.
        let _ = http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    async fn respond(self, request: Request<Incoming>) -> anyhow::Result<Response<Full<Bytes>>> {
        let mut body = request.into_body();
        let mut text = Vec::new();
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame?.into_data() {
                text.extend_from_slice(&data);
            }
        }
        let work = Duration::from_millis(serde_json::from_slice(&text).unwrap_or(0));
        let worker = self.idle.acquire_owned().await?;
        let call = self.tasks.spawn(async move {
            tokio::time::sleep(work).await;
            drop(worker);
        });
        call.await?;
        let response = Response::builder().header(CONTENT_TYPE, "application/json");
        Ok(response.body(Full::new(Bytes::from_static(ANSWER)))?)
    }
}
