use std::io::Cursor;

use futures_util::TryStreamExt;
use protocol::image::StoredImage;

use super::*;

async fn read(node: &Node, code: &Code) -> Vec<u8> {
    let mut pieces = node.packages.stream_code(code).await.unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.try_next().await.unwrap() {
        bytes.extend_from_slice(&piece);
    }
    bytes
}

#[tokio::test]
async fn code_is_listed_once_read_from_peers_and_found_at_its_path() {
    let [holder, reader, restored] = nodes(&PackagesSettings::default());
    holder.deploy("app").await;
    for (number, config) in [(1, "one"), (2, "two")] {
        let layers = vec![Cursor::new("shared"), Cursor::new("")];
        let packages = &holder.packages;
        let sha256 = Digest([number; 32]);
        let image = packages.write_image(sha256, Vec::new(), Cursor::new(config), layers);
        let image: StoredImage = image.await.unwrap();
        let key = image.key();
        let value = json!(image).to_string();
        holder.store.put(&key, value.into(), None).await.unwrap();
    }
    reader.connect(Some(&holder));
    let all = reader.packages.list_code().await.unwrap();
    assert_eq!(all.len(), 4, "{all:?}");
    assert_eq!(
        serde_json::from_value::<Vec<Code>>(json!(all)).unwrap(),
        all
    );
    for code in &all {
        let bytes = read(&reader, code).await;
        assert_eq!(bytes.len() as u64, code.content().size);
        assert!(restored.packages.stream_code(code).await.is_err());
        let path = code.path_in(&restored.packages.0.args.dir);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, &bytes).unwrap();
        assert_eq!(read(&restored, code).await, bytes);
    }
    assert_eq!(reader.counts(), [0, 0]);
}

#[tokio::test]
async fn archive_of_the_bucket_is_read_without_storing_it() {
    let [uploader, reader] = nodes(&PackagesSettings {
        bucket: Some("code".into()),
        bucket_size_min: ByteSize::b(1),
        ..PackagesSettings::default()
    });
    let archive = uploader.deploy("app").await.code;
    let objects = uploader.network.objects.lock().clone();
    *reader.network.objects.lock() = objects;
    let space = space();
    let bytes = read(&reader, &Code::Archive { space, archive }).await;
    assert_eq!(bytes.len() as u64, archive.size);
    assert_eq!(reader.counts(), [0, 0]);
}
