//! Finds the configuration and the layers in an archive of one image, as `docker save` and `podman save` write it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use indicatif::ProgressBar;
use protocol::image::parse_digest;
use protocol::package::Digest;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// Nodes reject larger image configs.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// Compressing a smaller blob saves less than a packet.
const COMPRESSED_BYTES_MIN: u64 = 1024;

/// The configuration or a layer.
#[derive(Debug)]
pub(super) struct Part {
    /// Digest of the uncompressed content.
    pub(super) sha256: Digest,
    file: Arc<File>,
    range: ByteRange,
}

#[derive(Debug, Clone, Copy)]
struct ByteRange {
    offset: u64,
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestEntry {
    config: String,
    layers: Vec<String>,
}

#[derive(Deserialize)]
struct Configuration {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

/// Returns the image config, followed by each distinct layer.
pub(super) fn read(file: File) -> io::Result<Vec<Part>> {
    let file = Arc::new(file);
    let archive = &*file;
    let mut ranges = HashMap::new();
    let mut tar = tar::Archive::new(archive);
    for entry in tar.entries_with_seek()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            let name = entry.path()?.to_string_lossy().into_owned();
            let offset = entry.raw_file_position();
            let size = entry.size();
            ranges.insert(name, ByteRange { offset, size });
        }
    }
    let find = |name: &str| {
        let missing = || io::Error::other(format!("it has no file {name:?}"));
        ranges.get(name).copied().ok_or_else(missing)
    };
    let listed: Vec<ManifestEntry> =
        serde_json::from_slice(&find("manifest.json")?.document(archive)?)?;
    let listed = listed.first();
    let listed = listed.ok_or_else(|| io::Error::other("it has no image"))?;
    let range = find(&listed.config)?;
    let config = range.document(archive)?;
    let sha256 = Digest(Sha256::digest(&config).into());
    let part_at = |sha256, range| Part {
        sha256,
        file: Arc::clone(&file),
        range,
    };
    let mut parts = vec![part_at(sha256, range)];
    let Configuration { rootfs } = serde_json::from_slice(&config)?;
    for (diff_id, name) in rootfs.diff_ids.iter().zip(&listed.layers) {
        let invalid = || io::Error::other(format!("a diff ID is {diff_id:?}, expected a SHA-256"));
        let sha256 = parse_digest(diff_id).ok_or_else(invalid)?;
        // The file of a repeated layer is a link to the first.
        if parts.iter().all(|part| part.sha256 != sha256) {
            parts.push(part_at(sha256, find(name)?));
        }
    }
    Ok(parts)
}

impl Part {
    /// A part that fills a file of its own.
    pub(super) fn of_file(sha256: Digest, file: Arc<File>) -> io::Result<Self> {
        let size = file.metadata()?.len();
        let range = ByteRange { offset: 0, size };
        Ok(Self {
            sha256,
            file,
            range,
        })
    }

    /// The part's size in the archive.
    pub(super) fn size(&self) -> u64 {
        self.range.size
    }

    /// Copies the part to a temporary file, gzipped unless it is small. Nodes accept no other compression.
    pub(super) fn extract(&self, bar: &ProgressBar) -> io::Result<File> {
        let mut content = BufReader::new(bar.wrap_read(self.range.open(&self.file)?));
        let head = content.fill_buf()?;
        let is_gzip = head.starts_with(&[0x1f, 0x8b]);
        // The magic number of a regular or skippable zstd frame.
        let is_zstd = matches!(
            head,
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]
        );
        let mut file = tempfile::tempfile()?;
        if is_zstd {
            compress(zstd::Decoder::with_buffer(content)?, &file)?;
        } else if is_gzip || self.range.size < COMPRESSED_BYTES_MIN {
            io::copy(&mut content, &mut file)?;
        } else {
            compress(content, &file)?;
        }
        file.rewind()?;
        Ok(file)
    }
}

impl ByteRange {
    fn open(self, mut archive: &File) -> io::Result<io::Take<&File>> {
        archive.seek(SeekFrom::Start(self.offset))?;
        Ok(archive.take(self.size))
    }

    fn document(self, archive: &File) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let content = self.open(archive)?;
        content.take(DOCUMENT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// Reads a configuration or a manifest that fills a file. Returns its digest and its content.
pub(super) fn read_document(file: &File) -> io::Result<(Digest, Vec<u8>)> {
    let size = file.metadata()?.len();
    let bytes = ByteRange { offset: 0, size }.document(file)?;
    Ok((Digest(Sha256::digest(&bytes).into()), bytes))
}

fn compress(mut content: impl Read, file: &File) -> io::Result<()> {
    let mut encoder = GzEncoder::new(file, Compression::fast());
    io::copy(&mut content, &mut encoder)?;
    encoder.finish().map(drop)
}

#[cfg(test)]
pub(crate) mod tests {
    use flate2::read::GzDecoder;
    use serde_json::json;

    use super::*;

    /// An archive with these layers, and the digests of its configuration and of the layers.
    pub(crate) fn saved(layers: &[&str]) -> (Vec<u8>, Vec<Digest>) {
        let digest = |content: &str| Digest(Sha256::digest(content).into());
        let mut digests: Vec<_> = layers.iter().map(|layer| digest(layer)).collect();
        let diff_ids: Vec<_> = digests.iter().map(|id| format!("sha256:{id}")).collect();
        let config = json!({"rootfs": {"diff_ids": diff_ids}}).to_string();
        digests.insert(0, digest(&config));
        let names: Vec<_> = (0..layers.len()).map(|at| format!("{at}.tar")).collect();
        let manifest = json!([{"Config": "config.json", "Layers": names}]).to_string();
        let mut archive = tar::Builder::new(Vec::new());
        let files = names.iter().map(String::as_str).zip(layers.iter().copied());
        let documents = [("config.json", &*config), ("manifest.json", &*manifest)];
        for (name, content) in files.chain(documents) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            archive
                .append_data(&mut header, name, content.as_bytes())
                .unwrap();
        }
        (archive.into_inner().unwrap(), digests)
    }

    #[test]
    fn each_layer_is_found_once_and_large_ones_are_compressed() {
        let large = "large".repeat(1000);
        let (bytes, digests) = saved(&[&large, "small", "small"]);
        let mut archive = tempfile::tempfile().unwrap();
        io::copy(&mut &bytes[..], &mut archive).unwrap();
        archive.rewind().unwrap();
        let parts = read(archive).unwrap();
        let found: Vec<_> = parts.iter().map(|part| part.sha256).collect();
        assert_eq!(found, digests[..3]);
        let bar = ProgressBar::hidden();
        let compressed = GzDecoder::new(parts[1].extract(&bar).unwrap());
        assert_eq!(bar.position(), parts[1].size());
        assert_eq!(io::read_to_string(compressed).unwrap(), large);
        let plain = parts[2].extract(&bar).unwrap();
        assert_eq!(io::read_to_string(plain).unwrap(), "small");
    }

    #[test]
    fn zstd_layer_is_sent_as_gzip() {
        let frame = |text: &str| zstd::encode_all(text.as_bytes(), 1).unwrap();
        let skippable = b"\x50\x2a\x4d\x18\0\0\0\0".to_vec();
        for bytes in [
            frame("one two"),
            [skippable, frame("one "), frame("two")].concat(),
        ] {
            let mut archive = tempfile::tempfile().unwrap();
            io::copy(&mut &bytes[..], &mut archive).unwrap();
            let sha256 = Digest(Sha256::digest("one two").into());
            let part = Part::of_file(sha256, Arc::new(archive)).unwrap();
            let sent = GzDecoder::new(part.extract(&ProgressBar::hidden()).unwrap());
            assert_eq!(io::read_to_string(sent).unwrap(), "one two");
        }
    }
}
