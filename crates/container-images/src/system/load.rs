//! Images that come from the files of the cluster, and go there.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use serde_json::json;

use super::registry::{connect, password, push_image, start};
use super::support::*;
use crate::{Credentials, private_id};

fn file(mut content: impl Read) -> File {
    let mut file = tempfile::tempfile().unwrap();
    io::copy(&mut content, &mut file).unwrap();
    file.rewind().unwrap();
    file
}

#[test]
fn digests_do_not_lead_to_the_image_of_a_space() {
    isolated(async |dir| {
        let layer = Tar::new().file("secret", "payroll").bytes();
        let config = config(&architecture(), &[&layer]);
        let id = digest(&config);
        let layers = vec![file(&layer[..])];
        let first = open(dir);
        let loading = first.load(Some("team"), &id, file(&config[..]), layers);
        loading.await.unwrap();

        let store = open(dir);
        assert!(store.lease(&id).is_none());
        assert!(store.lease(&private_id("other", &id)).is_none());
        assert!(store.lease(&private_id("team", &id)).is_some());
        assert_eq!(*store.present(), [id]);

        let _registry = start(dir, json!({})).await;
        push_image("claimed", &config, &[b"not the layer"]).await;
        push_image("real", &config, &[&gzip(&layer)]).await;
        let claimed = connect(dir, "claimed", Credentials::Anonymous).await;
        check_error(store.pull(&claimed.unwrap()).await, "is broken");
        let real = connect(dir, "real", Credentials::Anonymous).await;
        store.pull(&real.unwrap()).await.unwrap();
    });
}

#[test]
fn imported_layers_and_layers_that_needed_a_login_must_be_served_again() {
    isolated(async |dir| {
        let _registry = start(dir, json!({})).await;
        let pull = async |tag: &str, credentials| {
            let registry = connect(dir, tag, credentials).await?;
            open(dir).pull(&registry).await
        };
        let [imported, pulled] = ["a", "b"].map(|name| Tar::new().file(name, name).bytes());
        for (tag, layer) in [("imported", &imported), ("pulled", &pulled)] {
            push_image(tag, &config(&architecture(), &[layer]), &[b"not the layer"]).await;
        }
        push_image("private", &config(&architecture(), &[&pulled]), &[&pulled]).await;
        import_layers(&open(dir), &[&imported], &["app:1"])
            .await
            .unwrap();
        pull("private", password("secret")).await.unwrap();

        for tag in ["imported", "pulled"] {
            check_error(pull(tag, Credentials::Anonymous).await, "is broken");
        }
        // The same login to the same repository reuses the layer.
        pull("pulled", password("secret")).await.unwrap();
    });
}

#[test]
fn repacked_image_has_the_same_files_under_the_old_digest() {
    isolated(async |dir| {
        let layer = Tar::new()
            .dir("etc")
            .file("etc/.wh..wh..opq", "")
            .file("etc/.wh.gone", "")
            .file("etc/run", "program")
            .hard_link("same", "etc/run")
            .symlink("link", "/etc/run")
            .bytes();
        let old = open(&dir.join("old"));
        let image = import_layers(&old, &[&layer], &["app:1"]).await.unwrap();
        assert!(old.has_id(&image.id));
        let parts = old.repack(&image.id).await.unwrap();

        let new = open(&dir.join("new"));
        let layers = parts.layers.into_iter().map(file).collect();
        let loading = new.load(None, &image.id, file(parts.config), layers);
        loading.await.unwrap();
        let copy = new.lease(&image.id).unwrap();
        assert_eq!(copy.config.entrypoint().as_deref().unwrap(), ["/run"]);
        let path = |name: &str| copy.layers[0].join(name);
        let stat = |name: &str| path(name).symlink_metadata().unwrap();
        let xattr = |name: &str, key: &str| {
            let mut value = [0; 64];
            let len = rustix::fs::lgetxattr(path(name), key, &mut value).unwrap();
            value[..len].to_vec()
        };
        assert_eq!(std::fs::read(path("etc/run")).unwrap(), b"program");
        let run = stat("etc/run");
        assert_eq!((run.uid(), run.mode() & 0o7777), (12, 0o4751));
        assert_eq!(run.ino(), stat("same").ino());
        assert_eq!(xattr("etc", "trusted.overlay.opaque"), b"y");
        assert!(stat("etc/gone").file_type().is_char_device());
        let target = std::fs::read_link(path("link")).unwrap();
        assert_eq!(target.to_str(), Some("/etc/run"));
    });
}
