//! CORS configurations: conflicts between two nodes.

use protocol::CorsRecord;

use super::*;

fn cors(path: &str) -> CorsRecord {
    let body = json!({"method": "GET", "path": path}).to_string();
    CorsRecord::parse("default", body.as_bytes()).unwrap()
}

#[tokio::test]
async fn concurrent_creates_of_conflicting_cors_paths_store_one() {
    let (one, other, _) = two_nodes().await;
    for round in 0..20 {
        let second = if round % 2 == 0 { ":b" } else { ":a" };
        let (first, second) = tokio::join!(
            one.catalog.create(cors(&format!("/{round}/:a"))),
            other.catalog.create(cors(&format!("/{round}/{second}"))),
        );
        assert!(
            first.is_ok() != second.is_ok(),
            "round {round}: {first:?} {second:?}"
        );
        let refused = first.and(second);
        let is_expected = match round % 2 {
            0 => matches!(refused, Err(Error::Path { .. })),
            _ => matches!(refused, Err(Error::Exists { .. })),
        };
        assert!(is_expected, "round {round}: {refused:?}");
    }
    assert_eq!(
        other
            .catalog
            .list::<CorsRecord>("default")
            .await
            .unwrap()
            .len(),
        20
    );
    let registry = one.registry.get();
    assert!(registry.cors.find(None, "GET", "/7/x").is_some());
}
