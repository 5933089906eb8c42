use bytesize::ByteSize;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use support::Disk;
use support::testing::until_within;
use tempfile::TempDir;

use super::*;

static PIECE: [u8; 128 * 1024] = [7; 128 * 1024];
const MIB: u64 = 1 << 20;

fn buffers_with(change: impl FnOnce(&mut Settings)) -> (Buffers, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = Settings::default();
    settings.node.data_dir = dir.path().to_owned();
    settings.containers.disk_reserve = Some(ByteSize::b(0));
    settings.limits.buffer_max = ByteSize::mib(16);
    change(&mut settings);
    (Buffers::new(&settings), dir)
}

/// `function` is a space, or `SPACE/FUNCTION`.
fn open(buffers: &Buffers, function: &str, client: &str) -> Buffer {
    let (space, id) = function.split_once('/').unwrap_or((function, "web"));
    buffers.open(BufferOwner::new(
        space.parse().unwrap(),
        id.parse().unwrap(),
        client.parse().ok(),
    ))
}

/// Fills a new buffer, and returns it with the limit that it reached.
async fn fill(buffers: &Buffers, function: &str, client: &str) -> (Buffer, BufferFull) {
    let mut buffer = open(buffers, function, client);
    loop {
        buffer.append(&PIECE);
        if let Err(full) = buffer.spill().await {
            return (buffer, full);
        }
    }
}

#[tokio::test]
async fn bytes_keep_their_order_through_memory_disk_and_full_buffers() {
    let (buffers, dir) = buffers_with(|_| {});
    let mut random = StdRng::seed_from_u64(96);
    let mut sent = vec![0; 12 << 20];
    random.fill(&mut sent[..]);
    let mut buffer = open(&buffers, "shop", "192.0.2.1");
    let mut unsent = &sent[..];
    let mut received = Vec::new();
    let mut times_full = 0;
    while received.len() < sent.len() {
        if unsent.is_empty() || random.random_ratio(1, 8) {
            received.extend_from_slice(&buffer.pop().await.unwrap().unwrap_or_default());
        } else if buffer.spill().await.is_ok() {
            let piece = unsent.split_off(..random.random_range(0..100_000).min(unsent.len()));
            buffer.append(piece.unwrap());
            times_full += usize::from(buffer.spill().await.is_err());
        }
        assert_eq!(
            buffer.len(),
            (sent.len() - unsent.len() - received.len()) as u64
        );
        assert!(buffer.memory.len() < MEMORY_BYTES_MAX + 100_000);
    }
    assert!(received == sent && times_full > 0);
    assert_eq!(buffers.0.budget.used_bytes(), 0);
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn request_client_space_and_node_each_have_a_bound() {
    use BufferFull::{Client, Function, Node, Request, Space};
    let (buffers, dir) = buffers_with(|_| {});
    let mut held = Vec::new();
    for (space, client, expected) in [
        ("one", "2001:db8::1", Request),
        ("one", "2001:db8::2", Request),
        ("two", "2001:db8::3", Client),
        ("one", "127.0.0.1", Request),
        ("one", "127.0.0.1", Function),
        ("one/api", "127.0.0.1", Request),
        ("one/api", "192.0.2.1", Space),
        ("two", "127.0.0.1", Request),
        ("two", "127.0.0.1", Request),
        ("two", "127.0.0.1", Request),
        ("three", "127.0.0.1", Request),
        ("four", "192.0.2.2", Node),
    ] {
        let (buffer, full) = fill(&buffers, space, client).await;
        assert_eq!(full, expected, "{space} {client}");
        held.push(buffer);
    }
    assert_eq!(buffers.0.budget.used_bytes(), 16 * MIB);
    assert_eq!(
        dir.path().read_dir().unwrap().count(),
        0,
        "the files have no name"
    );
    drop(held);
    let is_free = || buffers.0.budget.used_bytes() == 0;
    until_within(
        "the files are closed",
        std::time::Duration::from_secs(20),
        is_free,
    )
    .await;
}

/// nginx stops reading at its limit until the client has taken the whole file, and servers time out meanwhile.
#[tokio::test]
async fn full_buffer_takes_more_as_soon_as_a_part_was_read() {
    let (buffers, _dir) = buffers_with(|_| {});
    let (mut buffer, _) = fill(&buffers, "shop", "192.0.2.1").await;
    let filled = buffer.len();
    while buffer.len() > filled - MIB {
        buffer.pop().await.unwrap();
    }
    assert_eq!(buffer.spill().await, Ok(()));
}

#[tokio::test]
async fn disk_without_space_above_its_reserve_takes_nothing_and_loses_nothing() {
    let size_bytes = Disk::of(&std::env::temp_dir()).unwrap().size_bytes;
    let reserved =
        buffers_with(|settings| settings.containers.disk_reserve = Some(ByteSize::b(size_bytes)));
    let missing = buffers_with(|settings| settings.node.data_dir.push("missing"));
    for ((buffers, _dir), expected) in [(reserved, BufferFull::Space), (missing, BufferFull::Disk)]
    {
        let (mut buffer, full) = fill(&buffers, "shop", "127.0.0.1").await;
        assert_eq!((full, buffers.0.budget.used_bytes()), (expected, 0));
        assert_eq!(buffer.pop().await.unwrap().unwrap(), PIECE[..]);
    }
}
