//! The size limit, a full disk, and what a crash leaves.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::support::*;
use crate::Store;

/// A layer that takes about 108,000 bytes.
fn layer(name: &str) -> Vec<u8> {
    Tar::new().file(name, vec![0; 100_000]).bytes()
}

#[test]
fn least_recently_used_image_is_removed_unless_leased_or_tagged() {
    isolated(async |dir| {
        let store = Store::open(&dir.join("images"), 600_000).unwrap();
        let add = async |name, tags: &[&str]| {
            import_layers(&store, &[&layer("base"), &layer(name)], tags)
                .await
                .unwrap()
        };
        let tagged = add("tagged", &["app"]).await.id.clone();
        let leased = add("leased", &[]).await;
        let used = add("used", &[]).await.id.clone();
        add("unused", &[]).await;
        store.lease(&used).unwrap();
        let last = add("last", &[]).await.id.clone();
        store.collect().await.unwrap();
        assert_eq!(*store.present(), [&*last, &used, &leased.id, &tagged]);
        assert_eq!(list(dir.join("images/layers")).len(), 5);

        let successor = add("successor", &["app"]).await;
        store.collect().await.unwrap();
        assert_eq!(
            *open(dir).present(),
            [&*successor.id, &last, &used, &leased.id]
        );
    });
}

#[test]
fn shrinking_frees_the_requested_space_and_keeps_images_in_use() {
    isolated(async |dir| {
        let store = open(dir);
        let add = async |name, tags: &[&str]| {
            import_layers(&store, &[&layer("base"), &layer(name)], tags)
                .await
                .unwrap()
        };
        let tagged = add("tagged", &["app"]).await.id.clone();
        let leased = add("leased", &[]).await;
        add("old", &[]).await;
        let new = add("new", &[]).await.id.clone();
        store
            .shrink(u64::MAX, Duration::from_hours(1))
            .await
            .unwrap();
        assert_eq!(store.present().len(), 4, "all were used recently");
        let recent_bytes = store.bytes_used_within(Duration::from_hours(1));
        let kept_bytes = store.bytes_used_within(Duration::ZERO);
        assert!(0 < kept_bytes && kept_bytes < recent_bytes);
        store.shrink(1, Duration::ZERO).await.unwrap();
        assert_eq!(*store.present(), [&*new, &leased.id, &tagged]);
        store.shrink(u64::MAX, Duration::ZERO).await.unwrap();
        assert_eq!(*open(dir).present(), [&*leased.id, &tagged]);
        assert_eq!(list(dir.join("images/layers")).len(), 3);
    });
}

#[test]
fn store_with_an_emptied_index_opens_and_frees_its_layers() {
    isolated(async |dir| {
        import_layers(&open(dir), &[&layer("a")], &[])
            .await
            .unwrap();
        fs::write(dir.join("images/index.json"), "").unwrap();
        let store = Store::open_and_repair(&dir.join("images"), 1 << 30).unwrap();
        check_empty(&store, dir).await;
        let image = import_layers(&store, &[&layer("a")], &[]).await.unwrap();
        assert_eq!(list(&image.layers[0]), ["a"]);
    });
}

#[test]
fn only_a_copy_without_attributes_is_rebuilt() {
    isolated(async |dir| {
        let open = |name: &str| {
            let store = Store::open_and_repair(&dir.join(name), 1 << 30).unwrap();
            store.set_owner_map(|id| id + 1);
            store
        };
        let store = open("images");
        import_layers(&store, &[&layer("a")], &[]).await.unwrap();
        let tagged = import_layers(&store, &[&layer("b")], &["app"])
            .await
            .unwrap();
        for (option, name) in [("-a", "complete"), ("-rp", "plain")] {
            let mut copy = Command::new("cp");
            copy.args([option, "images", name]).current_dir(dir);
            assert!(copy.status().unwrap().success());
        }
        assert_eq!(open("complete").present().len(), 2);

        let store = open("plain");
        assert_eq!(*store.present(), [&*tagged.id]);
        let image = store.lease(&tagged.id).unwrap();
        let layers = store.shifted_layers(&image).await.unwrap().unwrap();
        rustix::fs::getxattr(
            layers[1].join("b"),
            "trusted.overlay.metacopy",
            &mut [0_u8; 1],
        )
        .unwrap();
        import_layers(&store, &[&layer("a")], &[]).await.unwrap();
        assert_eq!(open("plain").present().len(), 2, "it is rebuilt once");
    });
}

#[test]
fn images_beyond_the_limit_are_refused() {
    isolated(async |dir| {
        let store = Store::open(&dir.join("images"), 150_000).unwrap();
        let large = Tar::new().file("zeros", vec![0; 200_000]).bytes();
        let config = config(&architecture(), &[&large]);
        let plain = docker_archive(&config, &[&large], &[]).bytes();
        for (archive, what) in [
            (gzip(&plain), "the decompressed archive"),
            (plain, "the archive"),
            (
                docker_archive(&config, &[&gzip(&large)], &[]).bytes(),
                "the unpacked image",
            ),
        ] {
            let expected =
                format!("{what} would take more than 150000 bytes; raise docker.image_disk_max");
            check_error(import(&store, archive, None).await, &expected);
        }
        check_empty(&store, dir).await;
        import_layers(&store, &[&layer("a")], &["a"]).await.unwrap();
        check_error(
            import_layers(&store, &[&layer("b")], &["b"]).await,
            "the imported images together",
        );
        assert!(store.tag("b").is_none());
        import_layers(&store, &[&layer("b")], &["a"]).await.unwrap();
    });
}

#[test]
fn full_disk_is_named_and_import_works_once_there_is_room() {
    isolated(async |dir| {
        let store = open(dir);
        let large = Tar::new().file("zeros", vec![0; MIB]).bytes();
        let config = config(&architecture(), &[&large]);
        fs::write(dir.join("filler"), vec![0; 7 * MIB + MIB / 2]).unwrap();
        // The disk fills during the upload, and while the layer is unpacked.
        for blob in [&large, &gzip(&large)] {
            let archive = docker_archive(&config, &[blob], &[]).bytes();
            check_error(import(&store, archive, None).await, "the disk is full");
            check_empty(&store, dir).await;
        }
        fs::remove_file(dir.join("filler")).unwrap();
        import_layers(&store, &[&large], &[]).await.unwrap();
    });
}

#[test]
fn leftovers_of_a_crash_are_not_used() {
    isolated(async |dir| {
        let content = layer("file");
        let unlisted = dir.join("images/layers").join(&digest(&content)[7..]);
        fs::create_dir_all(unlisted.join("partial")).unwrap();
        fs::create_dir_all(dir.join("images/tmp/partial")).unwrap();
        let image = import_layers(&open(dir), &[&content], &[]).await.unwrap();
        assert_eq!(list(&image.layers[0]), ["file"]);

        fs::remove_dir_all(&image.layers[0]).unwrap();
        check_empty(&open(dir), dir).await;

        fs::write(dir.join("images/index.json"), "{").unwrap();
        check_error(
            Store::open(&dir.join("images"), 1).map_err(Into::into),
            "index.json is damaged",
        );
    });
}
