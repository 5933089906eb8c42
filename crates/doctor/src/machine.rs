//! Reads the facts about the node's disk and memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use config::Settings;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use support::Disk;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::doctor::TIME_MAX;
use crate::facts::{Certificate, MachineMemory};

/// Measures the disk of the data directory, and reads the certificates that the settings name.
pub(crate) async fn read(settings: Arc<Settings>) -> (Result<Disk, String>, Vec<Certificate>) {
    let task = spawn_blocking(move || (disk(&settings.node.data_dir), certificates(&settings)));
    match timeout(TIME_MAX, task).await {
        Ok(Ok(facts)) => facts,
        Ok(Err(error)) => (Err(error.to_string()), Vec::new()),
        Err(_) => (Err(format!("no response within {TIME_MAX:?}")), Vec::new()),
    }
}

/// Measures the machine's memory. The kernel responds without touching a disk.
pub(crate) fn memory() -> Option<MachineMemory> {
    parse_memory(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

fn parse_memory(meminfo: &str) -> Option<MachineMemory> {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kib.saturating_mul(1024))
    };
    Some(MachineMemory {
        total_bytes: bytes("MemTotal:")?,
        available_bytes: bytes("MemAvailable:")?,
    })
}

fn disk(dir: &Path) -> Result<Disk, String> {
    Disk::of(dir).map_err(|error| error.to_string())
}

fn certificates(settings: &Settings) -> Vec<Certificate> {
    let tls = &settings.tls;
    let listeners = [tls.functions(), tls.events(), tls.config()];
    let listeners = listeners.into_iter().flatten();
    let mut paths: BTreeSet<&Path> = listeners.map(|files| files.certificate).collect();
    paths.extend(settings.store.etcd.cert_file.as_deref());
    paths.extend(settings.machine.ca_file.as_deref());
    let certificates = paths.into_iter().map(|path| Certificate {
        path: path.to_owned(),
        validity: validity(path),
    });
    certificates.collect()
}

/// The start and the end of the first certificate in a file, in milliseconds since 1970.
fn validity(path: &Path) -> Result<(u64, u64), String> {
    let pem = support::input::read_text(path).map_err(|error| error.to_string())?;
    // The parser's error is left out, because it could repeat a line of a key in the same file.
    let der = CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| "it has no certificate in PEM format".to_owned())?;
    let (_, parsed) =
        x509_parser::parse_x509_certificate(&der).map_err(|error| error.to_string())?;
    let ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
    let validity = parsed.validity();
    let start = validity.not_before;
    let end = validity.not_after;
    Ok((ms(start.timestamp()), ms(end.timestamp())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_cache_counts_as_available_memory() {
        let memory = parse_memory("MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  6 kB\n");
        let memory = memory.unwrap();
        assert_eq!((memory.total_bytes, memory.available_bytes), (8192, 6144));
        assert!(parse_memory("MemTotal:  8 kB\n").is_none());
    }
}
