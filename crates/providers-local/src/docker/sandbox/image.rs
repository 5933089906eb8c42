//! The image of sandboxes, which the node builds itself, so that it needs no registry.
//!
//! Its only file is a program of about ten instructions. In C:
//!
//! ```c
//! if (read(0, &byte, 1) == 1) for (;;) pause();
//! _exit(0);
//! ```

use bollard::query_parameters::CreateImageOptionsBuilder;
use futures_util::TryStreamExt;

use crate::docker::engine::{CallError, Engine};

/// Change the tag whenever the program changes, because nodes of different versions may share an engine.
pub(super) const NAME: &str = "hearth-sandbox:1";
/// The image through which the engine reads and writes disks. Its program is `sync(); _exit(0);`, for which the API has no call.
pub(in crate::docker) const SYNC_NAME: &str = "hearth-sync:1";
pub(in crate::docker) const PROGRAM: &str = "/pause";

const X86_64: &[&[u8]] = &[
    &[0x31, 0xc0],        // xor eax, eax (read)
    &[0x31, 0xff],        // xor edi, edi
    &[0x48, 0x89, 0xe6],  // mov rsi, rsp
    &[0xba, 1, 0, 0, 0],  // mov edx, 1
    &[0x0f, 0x05],        // syscall
    &[0x83, 0xf8, 1],     // cmp eax, 1
    &[0x75, 9],           // jne exit
    &[0xb8, 34, 0, 0, 0], // wait: mov eax, 34 (pause)
    &[0x0f, 0x05],        // syscall
    &[0xeb, 0xf7],        // jmp wait
    &[0xb8, 60, 0, 0, 0], // exit: mov eax, 60 (exit)
    &[0x0f, 0x05],        // syscall
];

const AARCH64: [u32; 17] = [
    0xd280_0000, // mov x0, 0
    0x9100_03e1, // mov x1, sp
    0xd280_0022, // mov x2, 1
    0xd280_07e8, // mov x8, 63 (read)
    0xd400_0001, // svc 0
    0xf100_041f, // cmp x0, 1
    0x5400_0101, // b.ne exit
    0xd280_0000, // wait: mov x0, 0
    0xd280_0001, // mov x1, 0
    0xd280_0002, // mov x2, 0
    0xd280_0003, // mov x3, 0
    0xd280_0928, // mov x8, 73 (ppoll, as there is no pause)
    0xd400_0001, // svc 0
    0x17ff_fffa, // b wait
    0xd280_0000, // exit: mov x0, 0
    0xd280_0ba8, // mov x8, 93 (exit)
    0xd400_0001, // svc 0
];

const SYNC_X86_64: &[&[u8]] = &[
    &[0xb8, 162, 0, 0, 0], // mov eax, 162 (sync)
    &[0x0f, 0x05],         // syscall
    &[0x31, 0xff],         // xor edi, edi
    &[0xb8, 60, 0, 0, 0],  // mov eax, 60 (exit)
    &[0x0f, 0x05],         // syscall
];

const SYNC_AARCH64: [u32; 4] = [
    0xd280_0a28, // mov x8, 81 (sync)
    0xd400_0001, // svc 0, which leaves 0 in x0
    0xd280_0ba8, // mov x8, 93 (exit)
    0xd400_0001, // svc 0
];

const EM_X86_64: u16 = 62;
const EM_AARCH64: u16 = 183;

/// The program for an architecture as `uname -m` names it.
pub(super) fn program(architecture: &str) -> Option<Vec<u8>> {
    assemble(architecture, X86_64, AARCH64)
}

/// The same for [`SYNC_NAME`].
pub(in crate::docker) fn sync_program(architecture: &str) -> Option<Vec<u8>> {
    assemble(architecture, SYNC_X86_64, SYNC_AARCH64)
}

fn assemble<const N: usize>(
    architecture: &str,
    x86_64: &[&[u8]],
    aarch64: [u32; N],
) -> Option<Vec<u8>> {
    match architecture {
        // Podman uses Go's architecture names.
        "x86_64" | "amd64" => Some(executable(EM_X86_64, &x86_64.concat())),
        "aarch64" | "arm64" => Some(executable(
            EM_AARCH64,
            aarch64.map(u32::to_le_bytes).as_flattened(),
        )),
        _ => None,
    }
}

/// Gives the engine the image unless it has it.
pub(in crate::docker) async fn ensure(
    engine: &Engine,
    name: &str,
    program: &[u8],
) -> Result<(), CallError> {
    let inspected = engine.call("inspecting an image", |client| client.inspect_image(name));
    match inspected.await {
        Err(CallError::Answered { status: 404, .. }) => {}
        outcome => return outcome.map(drop),
    }
    let options = CreateImageOptionsBuilder::new()
        .from_src("-")
        .repo(name)
        .build();
    let archive = archive(program).expect("the path is valid, and the archive is in memory");
    let body = bollard::body_full(archive.into());
    let imported = engine.call("importing an image", |client| {
        client
            .create_image(Some(options), Some(body), None)
            .try_collect::<Vec<_>>()
    });
    imported.await.map(drop)
}

fn archive(program: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut header = tar::Header::new_ustar();
    header.set_size(program.len() as u64);
    header.set_mode(0o555);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, PROGRAM.trim_start_matches('/'), program)?;
    archive.into_inner()
}

/// A static executable with one segment; the names are those of elf(5).
fn executable(machine: u16, code: &[u8]) -> Vec<u8> {
    const ADDRESS: u64 = 0x40_0000;
    const HEADER_BYTES: u16 = 64;
    const SEGMENT_HEADER_BYTES: u16 = 56;
    let code_at = u64::from(HEADER_BYTES + SEGMENT_HEADER_BYTES);
    let size = code_at + code.len() as u64;
    let parts: &[&[u8]] = &[
        b"\x7fELF\x02\x01\x01",                 // e_ident: 64 bits, little-endian
        &[0; 9],                                // its padding
        &2_u16.to_le_bytes(),                   // e_type: ET_EXEC
        &machine.to_le_bytes(),                 // e_machine
        &1_u32.to_le_bytes(),                   // e_version
        &(ADDRESS + code_at).to_le_bytes(),     // e_entry
        &u64::from(HEADER_BYTES).to_le_bytes(), // e_phoff
        &[0; 12],                               // e_shoff, e_flags
        &HEADER_BYTES.to_le_bytes(),            // e_ehsize
        &SEGMENT_HEADER_BYTES.to_le_bytes(),    // e_phentsize
        &1_u16.to_le_bytes(),                   // e_phnum
        &[0; 6],                                // no sections
        &1_u32.to_le_bytes(),                   // p_type: PT_LOAD
        &5_u32.to_le_bytes(),                   // p_flags: PF_R, PF_X
        &[0; 8],                                // p_offset
        &ADDRESS.to_le_bytes(),                 // p_vaddr
        &ADDRESS.to_le_bytes(),                 // p_paddr
        &size.to_le_bytes(),                    // p_filesz
        &size.to_le_bytes(),                    // p_memsz
        &0x1_0000_u64.to_le_bytes(),            // p_align: the largest page
        code,
    ];
    parts.concat()
}
