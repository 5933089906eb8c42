//! What unpacked layers contain, and that they stay in their directory.

use std::ffi::CString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, mount};
use tar::EntryType;

use super::support::*;
use crate::Image;

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 64];
    let len = rustix::fs::lgetxattr(path, name, &mut value).ok()?;
    Some(value[..len].to_vec())
}

fn attributes(path: &Path) -> (u32, u32, u32, u64) {
    let found = fs::symlink_metadata(path).unwrap();
    (
        found.uid(),
        found.gid(),
        found.mode() & 0o7777,
        found.mtime().cast_unsigned(),
    )
}

fn mount_image(image: &Image, root: &Path) {
    mount_layers(&image.layers, "", root);
}

fn mount_layers(layers: &[PathBuf], options: &str, root: &Path) {
    let layers = layers.iter().rev();
    let lowers: Vec<_> = layers.map(|path| path.to_str().unwrap()).collect();
    let options = CString::new(format!("lowerdir={}{options}", lowers.join(":"))).unwrap();
    fs::create_dir(root).unwrap();
    mount("overlay", root, "overlay", MountFlags::RDONLY, &*options).unwrap();
}

#[test]
fn implied_directory_keeps_owner_and_mode_of_lower_layers() {
    isolated(async |dir| {
        let stated = (12, 34, 0o4751);
        let default = (0, 0, 0o755);
        let lower = Tar::new()
            .dir("tmp")
            .dir("var/lib")
            .dir("emptied")
            .dir("emptied/sub");
        let lower = lower.dir("deleted").symlink("link", "tmp").bytes();
        let middle = Tar::new().file("tmp/a", "").file(".wh.deleted", "").bytes();
        let names = [
            "tmp/b",
            "var/lib/b",
            "emptied/.wh..wh..opq",
            "emptied/sub/b",
            "deleted/b",
            "link/b",
        ];
        let upper = names
            .iter()
            .fold(Tar::new(), |tar, name| tar.file(name, ""))
            .bytes();
        let store = open(dir);
        // The same unpacked layer serves an image in which it has nothing to inherit.
        let other = import_layers(&store, &[&middle, &upper], &[])
            .await
            .unwrap();
        assert_eq!(other.layers.len(), 2);
        let image = import_layers(&store, &[&lower, &middle, &upper], &[])
            .await
            .unwrap();
        store.collect().await.unwrap();
        mount_image(&other, &dir.join("other"));
        mount_image(&open(dir).lease(&image.id).unwrap(), &dir.join("root"));
        for (path, expected) in [
            ("root/tmp", stated),
            ("root/var", default),
            ("root/var/lib", stated),
            ("root/emptied", stated),
            ("root/emptied/sub", default),
            ("root/deleted", default),
            ("root/link", default),
            ("other/tmp", default),
        ] {
            let (uid, gid, mode, _) = attributes(&dir.join(path));
            assert_eq!((uid, gid, mode), expected, "{path}");
        }
        assert_eq!(list(dir.join("root/tmp")), ["a", "b"]);
    });
}

#[test]
fn overlay_of_layers_hides_deleted_files() {
    isolated(async |dir| {
        let names = ["kept", "gone", "a/old", "b/old", "c/old", "merged/old"];
        let lower = names
            .iter()
            .fold(Tar::new(), |tar, name| tar.file(name, ""))
            .bytes();
        let names = [
            ".wh.gone",
            "a/new",
            "a/.wh..wh..opq",
            ".wh.b",
            "b/new",
            "c/new",
            ".wh.c",
            "merged/new",
        ];
        let upper = names
            .iter()
            .fold(Tar::new(), |tar, name| tar.file(name, ""));
        let upper = upper
            .xattr("trusted.overlay.opaque", b"y")
            .dir("merged")
            .bytes();
        let empty = Tar::new().bytes();
        let image = import_layers(&open(dir), &[&empty, &lower, &empty, &upper], &[])
            .await
            .unwrap();

        let root = dir.join("root");
        mount_image(&image, &root);
        assert_eq!(list(&root), ["a", "b", "c", "kept", "merged"]);
        for replaced in ["a", "b", "c"] {
            assert_eq!(list(root.join(replaced)), ["new"], "{replaced}");
        }
        assert_eq!(list(root.join("merged")), ["new", "old"]);
    });
}

#[test]
fn files_keep_their_attributes() {
    isolated(async |dir| {
        // With a byte that is a line break, which also ends a record of the tar header.
        let capability = [[1, 0, 0, 2], [b'\n', 4, 0, 0], [0; 4], [0; 4], [0; 4]].concat();
        let layer = Tar::new()
            .dir("./bin/")
            .xattr("security.capability", &capability)
            .file("bin/run", "program")
            .hard_link("implied/same", "./bin/run")
            .symlink("link", "/bin/run")
            .entry(EntryType::Fifo, "pipe", "", &[])
            .entry(EntryType::Block, "disk", "", &[]);
        let image = import_layers(&open(dir), &[&layer.bytes()], &[])
            .await
            .unwrap();
        let root = &image.layers[0];
        assert_eq!(list(root), ["bin", "implied", "link", "pipe"]);
        for name in ["bin", "bin/run", "pipe"] {
            assert_eq!(
                attributes(&root.join(name)),
                (12, 34, 0o4751, MODIFIED),
                "{name}"
            );
        }
        assert_eq!(attributes(&root.join("link")), (12, 34, 0o777, MODIFIED));
        assert_eq!(
            xattr(&root.join("implied/same"), "security.capability"),
            Some(capability)
        );
        assert_eq!(fs::metadata(root.join("bin/run")).unwrap().nlink(), 2);
        let modes =
            [root, &root.join("implied"), &dir.join("images")].map(|path| attributes(path).2);
        assert_eq!(modes, [0o755, 0o755, 0o700]);
    });
}

#[test]
fn links_do_not_lead_out_of_a_layer() {
    isolated(async |dir| {
        let store = open(dir);
        let outside = dir.join("outside");
        fs::create_dir_all(outside.join("sub")).unwrap();
        fs::write(outside.join("file"), "mine").unwrap();
        let snapshot = || {
            let all = ["", "file", "sub"].map(|name| attributes(&outside.join(name)));
            let links = fs::metadata(outside.join("file")).unwrap().nlink();
            (
                list(&outside),
                all,
                links,
                fs::read(outside.join("file")).unwrap(),
                xattr(&outside, "trusted.overlay.opaque"),
            )
        };
        let before = snapshot();
        for target in [outside.to_str().unwrap(), "../../../../outside"] {
            let file = format!("{target}/file");
            let linked = || Tar::new().symlink("link", target);
            for (layer, is_accepted) in [
                (linked().file("link/file", "theirs"), true),
                (linked().dir("link/"), true),
                (linked().file("link/.wh.new", ""), true),
                (linked().file("link/.wh..wh..opq", ""), true),
                (linked().hard_link("copy", "link").dir("copy/sub"), true),
                (linked().hard_link("copy", "link/file"), false),
                (
                    Tar::new().symlink("link", &file).file("link", "theirs"),
                    true,
                ),
                (
                    Tar::new().symlink("link", &file).hard_link("copy", "link"),
                    true,
                ),
                (Tar::new().dir("link/sub").symlink("link", target), true),
                (Tar::new().hard_link("copy", &file), false),
                (
                    Tar::new().symlink(".", target).file("file", "theirs"),
                    false,
                ),
                (Tar::new().file(&file, "theirs"), target.starts_with('/')),
            ] {
                let imported = import_layers(&store, &[&layer.bytes()], &[]).await;
                assert_eq!(imported.is_ok(), is_accepted, "{imported:?}");
                assert_eq!(snapshot(), before);
            }
        }
    });
}

#[test]
fn broken_layer_is_named_and_leaves_nothing() {
    isolated(async |dir| {
        let store = open(dir);
        let good = Tar::new().file("file", [7; 2000]).bytes();
        for (layer, expected) in [
            (
                Tar::new().file("a/../b", "").bytes(),
                "a path contains \"..\"",
            ),
            (Tar::new().file(".wh...", "").bytes(), "not name a file"),
            (
                Tar::new().symlink("a", "a").file("a/b", "").bytes(),
                "too many symbolic links",
            ),
            (
                Tar::new().file("a", "").file("a/b", "").bytes(),
                "leads through a file",
            ),
            (
                Tar::new().xattr("user.a", &vec![0; MIB]).dir("a").bytes(),
                "larger than 1 MiB",
            ),
            (good[..1000].to_vec(), "is broken"),
            (gzip(&good)[..40].to_vec(), "is broken"),
            (vec![b'x'; 2000], "is broken"),
        ] {
            check_error(
                import_layers(&store, &[&good, &layer], &["a"]).await,
                expected,
            );
            check_empty(&store, dir).await;
        }
        let other = docker_archive(&config(&architecture(), &[b"other"]), &[&good], &[]);
        let expected = format!(
            "layer {} is broken: the layer content has the digest {}",
            digest(b"other"),
            digest(&good)
        );
        check_error(import(&store, other.bytes(), None).await, &expected);
        check_empty(&store, dir).await;
    });
}

#[test]
fn stored_layers_get_other_owners_without_a_copy() {
    isolated(async |dir| {
        let lower = Tar::new()
            .file("deleted", "")
            .file("emptied/old", "")
            .xattr("user.note", b"kept")
            .file("large", vec![7; MIB])
            .hard_link("same", "large")
            .symlink("link", "large")
            .entry(EntryType::Fifo, "pipe", "", &[])
            .bytes();
        let upper = Tar::new()
            .file(".wh.deleted", "")
            .dir("emptied")
            .file("emptied/.wh..wh..opq", "")
            .file("emptied/new", "new")
            .bytes();
        let imported = import_layers(&open(dir), &[&lower, &upper], &[]).await;

        let store = open(dir);
        store.set_owner_map(|id| id + 1000);
        let image = store.lease(&imported.unwrap().id).unwrap();
        let (first, second) =
            tokio::join!(store.shifted_layers(&image), store.shifted_layers(&image));
        let layers = first.unwrap().unwrap();
        assert_eq!(layers, second.unwrap().unwrap());
        assert_eq!(attributes(&layers[0].join("large")).0, 12);
        assert_eq!(fs::metadata(layers[1].join("large")).unwrap().blocks(), 0);

        let root = dir.join("root");
        mount_layers(&layers, ",metacopy=on", &root);
        assert_eq!(list(&root), ["emptied", "large", "link", "pipe", "same"]);
        assert_eq!(list(root.join("emptied")), ["new"]);
        for name in ["emptied", "emptied/new", "large", "pipe", "same"] {
            assert_eq!(attributes(&root.join(name)), (1012, 1034, 0o4751, MODIFIED));
        }
        for name in ["same", "link"] {
            assert!(fs::read(root.join(name)).unwrap() == vec![7; MIB]);
        }
        assert_eq!(fs::metadata(root.join("same")).unwrap().nlink(), 2);
        assert_eq!(xattr(&root.join("large"), "user.note").unwrap(), b"kept");

        // As an earlier version would.
        fs::remove_dir_all(&layers[0]).unwrap();
        check_empty(&open(dir), dir).await;
        assert_eq!(list(dir.join("images/shifted")), [""; 0]);
    });
}
