//! Images that come from the files of the cluster, and go there.

use std::fs::File;
use std::io::{self, Read, Seek};

use serde_json::json;

use super::registry::{connect, push_image, start};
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
        let (id, layers) = (digest(&config), vec![file(&layer[..])]);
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
