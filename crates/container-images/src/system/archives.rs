//! The formats of archives, and the names of their images.

use serde_json::json;

use super::support::*;

#[test]
fn all_formats_give_the_same_image() {
    isolated(async |dir| {
        let layer = Tar::new().file("run", "program").bytes();
        let config = config(&architecture(), &[&layer]);
        let blob = gzip(&layer);
        let manifest = manifest(&config, &[&blob]);
        let nested = index(&[("mips", b"absent"), (&architecture(), &manifest)]);
        let with_index = |tar: Tar, document: &[u8], key: &str| {
            let mut entry = descriptor(MANIFEST, document);
            entry["annotations"] = json!({key: "docker.io/library/app:1"});
            let tar = tar.blob(&config).blob(&blob).blob(&manifest).blob(document);
            tar.file("./index.json", json!({"manifests": [entry]}).to_string())
                .bytes()
        };
        let entries =
            json!([{"Config": "c.json", "RepoTags": ["app:1"], "Layers": ["b/layer.tar"]}]);
        let old = Tar::new()
            .symlink("b/layer.tar", "../a/layer.tar")
            .file("a/layer.tar", &layer)
            .file("c.json", &config)
            .file("manifest.json", entries.to_string())
            .bytes();
        let new = with_index(
            docker_archive(&config, &[&blob], &["app:1"]),
            &manifest,
            "none",
        );
        for (format, archive, known_as) in [
            ("gzip", gzip(&old), &config),
            ("zstd", zstd::encode_all(&*old, 1).unwrap(), &config),
            ("old", old, &config),
            ("new", new, &manifest),
            (
                "oci",
                with_index(Tar::new(), &manifest, "org.opencontainers.image.ref.name"),
                &manifest,
            ),
            (
                "nested",
                with_index(Tar::new(), &nested, "io.containerd.image.name"),
                &nested,
            ),
        ] {
            import(&open(&dir.join(format)), archive, None)
                .await
                .expect(format);
            let store = open(&dir.join(format));
            assert_eq!(
                store.tag("library/app:1").expect(format).id,
                digest(&config)
            );
            let image = store.lease(&digest(known_as)).expect(format);
            assert_eq!(image.config.entrypoint().as_deref().unwrap(), ["/run"]);
            assert_eq!(
                std::fs::read(image.layers[0].join("run")).unwrap(),
                b"program"
            );
        }
    });
}

#[test]
fn invalid_archive_or_name_is_refused() {
    isolated(async |dir| {
        let store = open(dir);
        let layer = Tar::new().file("run", "").bytes();
        let own = config(&architecture(), &[&layer]);
        let valid = || docker_archive(&own, &[&layer], &[]);
        let foreign = docker_archive(&config("mips", &[&layer]), &[&layer], &[]);
        for (archive, expected) in [
            (Tar::new(), "neither manifest.json nor index.json"),
            (foreign, "the image is for linux/mips, expected linux/"),
            (
                docker_archive(&own, &[], &[]),
                "rootfs.diff_ids has 1 entries, expected 0",
            ),
            (valid().file("manifest.json", "[]"), "has 0 images"),
            (
                valid().file("manifest.json", "{"),
                "manifest.json cannot be read",
            ),
            (
                valid().symlink("manifest.json", "manifest.json"),
                "has no file",
            ),
            (valid().file(&blob_name(&own), "{}"), "has the digest"),
            (valid().file(&blob_name(&layer), gzip(&layer)), "is broken"),
        ] {
            check_error(import(&store, archive.bytes(), None).await, expected);
        }
        check_error(
            import(&store, valid().bytes()[..900].to_vec(), None).await,
            "it is truncated at",
        );
        for name in [
            "",
            "App",
            "a b",
            "a:",
            &digest(b""),
            &format!("a@{}", digest(b"")),
        ] {
            check_error(
                import(&store, valid().bytes(), Some(name)).await,
                &format!("name is {name:?}"),
            );
        }
        check_empty(&store, dir).await;

        import(&store, valid().bytes(), Some("app")).await.unwrap();
        assert_eq!(store.tag("app:latest").unwrap().id, digest(&own));
    });
}
