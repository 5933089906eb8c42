use std::sync::Arc;

use accounts::Caller;
use blob_store::{Args, ObjectStore};
use boxed_async::boxed_async;
use bytes::Bytes;
use config::Settings;
use config::settings::{AuthMode, PackagesSettings};
use futures_util::stream::{self, StreamExt};
use peer_requests::{Node, Peers, Transport};
use protocol::{Function, NodeId};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use store::{MemoryStore, Store};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;
use crate::Capabilities;
use crate::access::AccessRules;
use crate::testing::TestCatalog;

/// A cluster of one node, without a registry and without S3.
#[derive(Debug)]
struct Alone;

#[boxed_async]
impl Capabilities for Alone {
    async fn resolve_image(&self, _: &str) -> Result<String, Failure> {
        Err(refused(ErrorCode::ImageNotFound, "no registry has it"))
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    fn allows_processes(&self) -> bool {
        false
    }
}

fn absent<T>() -> Result<T, blob_store::Error> {
    Err(blob_store::Error::Unavailable("there is none".into()))
}

#[boxed_async]
impl Transport for Alone {
    fn nodes(&self) -> Vec<Node> {
        Vec::new()
    }

    async fn send(
        &self,
        node: &NodeId,
        _: Bytes,
        _: Duration,
    ) -> Result<Bytes, peer_requests::Error> {
        let node = node.to_string();
        Err(peer_requests::Error::Down { node })
    }
}

#[boxed_async]
impl ObjectStore for Alone {
    async fn get(
        &self,
        _: Option<&Space>,
        _: &str,
        _: &str,
        _: Option<&str>,
        _: u64,
    ) -> Result<Bytes, blob_store::Error> {
        absent()
    }

    async fn put(&self, _: &str, _: &str, _: Bytes) -> Result<(), blob_store::Error> {
        absent()
    }

    async fn delete(&self, _: &str, _: &str) -> Result<(), blob_store::Error> {
        absent()
    }
}

struct Scene {
    admin: Catalog,
    member: Catalog,
    _node: TestCatalog,
}

impl Scene {
    /// Only the space `trusted` may use imported images.
    fn start() -> Self {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = TestCatalog::start_with(Arc::clone(&store), Arc::new(Alone));
        let packages = Packages::new(Args {
            settings: PackagesSettings::default(),
            blob_bytes_max: u64::MAX,
            disk_reserve_bytes: Some(0),
            dir: node.dir.path().join("packages"),
            cluster: "test".into(),
            store,
            peers: Peers::new(Arc::new(Alone)),
            objects: Arc::new(Alone),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        let mut settings = Settings::default();
        settings.auth.mode = AuthMode::Required;
        settings.docker.spaces = vec!["trusted".into()];
        let admin = node.catalog.clone().with_packages(Some(packages));
        let admin = admin.with_access(AccessRules::new(&settings));
        Self {
            member: admin.on_behalf_of(&Caller::instance(team())),
            admin,
            _node: node,
        }
    }
}

fn team() -> Space {
    "team".parse().unwrap()
}

async fn upload(catalog: &Catalog, content: String) -> Digest {
    let sha256 = Digest(Sha256::digest(&content).into());
    let space = team();
    let body = stream::iter([Ok(Bytes::from(content))]).boxed();
    let uploading = catalog
        .images()
        .blobs()
        .unwrap()
        .upload_blob(Some(&space), sha256, body);
    uploading.await.unwrap().sha256
}

/// Sends an image to the space `team`, and returns its digest.
async fn send(catalog: &Catalog, name: &str) -> String {
    let layer = format_digest(upload(catalog, "layer".into()).await);
    let config = json!({"rootfs": {"diff_ids": [layer]}}).to_string();
    let sha256 = upload(catalog, config).await;
    catalog
        .images()
        .put(
            &team(),
            name,
            sha256,
            NameOptions {
                keep: true,
                is_trusted: true,
            },
        )
        .await
        .unwrap();
    format_digest(sha256)
}

fn function(space: &str, image: &str, capabilities: &[&str]) -> Function {
    let provider = json!({"image": image});
    let sandbox = json!({"capabilities": capabilities});
    let record = json!({"type": "container", "provider": provider, "sandbox": sandbox});
    Function::parse(space, Some("f"), record.to_string().as_bytes()).unwrap()
}

#[tokio::test]
async fn sent_image_serves_only_its_space() {
    let Scene { admin, member, .. } = &Scene::start();
    let digest = send(member, "docker.io/library/app:1").await;
    for space in ["other", "trusted"] {
        for image in ["app:1", &digest, &format!("app@{digest}")] {
            let refused = admin.create(function(space, image, &[])).await.unwrap_err();
            assert_eq!(refused.code(), ErrorCode::ImageNotFound, "{space} {image}");
        }
    }
    let stored = member.create(function("team", "app:1", &[])).await.unwrap();
    assert_eq!(stored.record.image_digest(), Some(digest.as_str()));
    let audit = admin.audit(&BTreeSet::from([team()])).await.unwrap();
    assert!(audit.findings.is_empty(), "{audit:?}");
}

#[tokio::test]
async fn member_runs_a_build_after_uploading_it() {
    let Scene { member, .. } = &Scene::start();
    let built = || function("team", "hearth/app:1", &[]);
    let refused = member.create(built()).await.unwrap_err();
    assert_eq!(refused.field(), Some("provider.image"));
    let digest = send(member, "hearth/app:1").await;
    let stored = member.create(built()).await.unwrap();
    assert_eq!(stored.record.image_digest(), Some(digest.as_str()));
}

#[tokio::test]
async fn privileged_function_ignores_a_name_that_a_member_set() {
    let Scene { admin, member, .. } = &Scene::start();
    let privileged = || function("team", "app:1", &["SYS_ADMIN"]);
    send(member, "app:1").await;
    let refused = admin.create(privileged()).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::ImageNotFound);
    send(admin, "app:1").await;
    admin.create(privileged()).await.unwrap();
}

async fn pull(catalog: &Catalog, space: &str, image: &str) -> Result<PulledImage, Error> {
    let request = PullRequest {
        image: image.to_owned(),
        directories: Vec::new(),
        layers: None,
    };
    catalog
        .images()
        .pull(&space.parse().unwrap(), &request, &PullMeter::default())
        .await
}

#[tokio::test]
async fn pull_finds_only_the_images_of_its_own_space() {
    let Scene { admin, member, .. } = &Scene::start();
    let digest = send(member, "app:1").await;
    assert_eq!(pull(member, "team", "app:1").await.unwrap().digest, digest);
    for image in ["app:1", &digest] {
        let refused = pull(admin, "other", image).await.unwrap_err();
        assert_eq!(refused.code(), ErrorCode::ImageNotFound, "{image}");
    }
}

#[tokio::test]
async fn image_that_an_admin_derives_from_a_members_gets_no_privileges() {
    let Scene { admin, member, .. } = &Scene::start();
    let digest = send(member, "app:1").await;
    assert_eq!(
        pull(admin, "team", "app:1").await.unwrap_err().code(),
        ErrorCode::ImageNotFound
    );
    let is_trusted = pull(admin, "team", &digest).await.unwrap().is_trusted;
    let options = NameOptions {
        keep: false,
        is_trusted,
    };
    let sha256 = parse_digest(&digest).unwrap();
    admin
        .images()
        .put(&team(), "derived:1", sha256, options)
        .await
        .unwrap();
    let refused = admin
        .create(function("team", "derived:1", &["SYS_ADMIN"]))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), ErrorCode::ImageNotFound);
}

#[tokio::test]
async fn last_name_of_an_image_in_use_is_not_deleted() {
    let Scene { member, .. } = &Scene::start();
    let space = team();
    send(member, "app:1").await;
    let digest = send(member, "app:2").await;
    member.create(function("team", "app:1", &[])).await.unwrap();
    member.images().delete(Some(&space), "app:2").await.unwrap();
    for (image, code) in [
        ("app:2", ErrorCode::NotFound),
        ("app:1", ErrorCode::Conflict),
        (digest.as_str(), ErrorCode::Conflict),
        ("App", ErrorCode::InvalidRequest),
    ] {
        let refused = member
            .images()
            .delete(Some(&space), image)
            .await
            .unwrap_err();
        assert_eq!(refused.code, code, "{image}");
    }
    let listed = member.images().list(Some(&space)).await.unwrap();
    assert_eq!(listed[0].names, ["app:1"]);
    assert_eq!(listed[0].users, ["team/f"]);

    member.delete::<Function>("team", "f", None).await.unwrap();
    member.images().delete(Some(&space), &digest).await.unwrap();
    let listed = member.images().list(Some(&space)).await.unwrap();
    assert!(listed[0].names.is_empty());
}

#[test]
fn exported_image_must_be_at_its_key() {
    let blob = json!({"sha256": Digest([1; 32]), "size": 1});
    let mut image =
        json!({"space": "team", "sha256": Digest([1; 32]), "config": blob, "layers": [blob]});
    let key = StoredImage::key_for(Some(&team()), Digest([1; 32]));
    assert_eq!(check(&key, &mut image), Ok(()));
    assert!(check(&key.replace("team", "other"), &mut image).is_err());
    assert!(check(&key, &mut json!({})).is_err());
    assert_eq!(check("images/shared/app:1", &mut json!({})), Ok(()));
}

#[tokio::test]
async fn use_of_an_alias_keeps_the_name_of_an_image() {
    let Scene { admin, .. } = &Scene::start();
    let packages = admin.images().blobs().unwrap();
    let own = Digest([1; 32]);
    let alias = Digest([2; 32]);
    let import = async |sha256: Digest, aliases: Vec<Digest>, name: &str| {
        let config = std::io::Cursor::new("config");
        let names = [name.to_owned()];
        let written = packages.write_image(sha256, aliases, config, Vec::new());
        written.await.unwrap();
        packages.publish_import(sha256, &names).await.unwrap();
    };
    import(alias, Vec::new(), "built:1").await;
    let record = function("trusted", "built:1", &[]);
    admin.create(record).await.unwrap();
    import(own, vec![alias], "app:1").await;
    let refused = admin.images().delete(None, "app:1").await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Conflict, "{}", refused.message);
}
