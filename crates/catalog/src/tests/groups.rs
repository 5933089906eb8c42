//! Functions that order their work in groups.

use protocol::Failure;

use super::*;

#[derive(Debug)]
struct MemoryQueue;

#[boxed_async]
impl Capabilities for MemoryQueue {
    async fn resolve_image(&self, _: &str) -> Result<String, Failure> {
        Ok("sha256:0".to_owned())
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    fn has_durable_queue(&self) -> bool {
        false
    }

    fn allows_processes(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn groups_need_a_durable_queue() {
    let body =
        br#"{"type":"process","provider":{"command":["a"]},"delivery":{"concurrentPerGroup":1}}"#;
    let ordered = Function::parse("default", Some("f"), body).unwrap();

    let node = TestCatalog::start_with(Arc::new(MemoryStore::new()), Arc::new(MemoryQueue));
    let refused = node.catalog.create(ordered.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("queue.backend is memory"));

    let node = TestCatalog::start(Arc::new(MemoryStore::new()));
    node.catalog.create(ordered).await.unwrap();
}
