//! The programs of the node's own containers. Each has a few instructions, so that it needs no registry and no library.
//!
//! Each function shows its program in C. It takes an architecture as `uname -m` names it, and returns `None` for an
//! unsupported one.

const PAUSE_X86_64: &[&[u8]] = &[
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

const PAUSE_AARCH64: [u32; 17] = [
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

const CONNECT_X86_64: &[&[u8]] = &[
    &[0x31, 0xc0],        // next: xor eax, eax (read)
    &[0x31, 0xff],        // xor edi, edi
    &[0x48, 0x89, 0xe6],  // mov rsi, rsp
    &[0xba, 16, 0, 0, 0], // mov edx, 16
    &[0x0f, 0x05],        // syscall
    &[0x83, 0xf8, 16],    // cmp eax, 16
    &[0x75, 0x35],        // jne exit
    &[0xb8, 41, 0, 0, 0], // mov eax, 41 (socket)
    &[0xbf, 2, 0, 0, 0],  // mov edi, 2 (AF_INET)
    &[0xbe, 1, 0, 0, 0],  // mov esi, 1 (SOCK_STREAM)
    &[0x31, 0xd2],        // xor edx, edx
    &[0x0f, 0x05],        // syscall
    &[0x89, 0xc7],        // mov edi, eax
    &[0xb8, 42, 0, 0, 0], // mov eax, 42 (connect)
    &[0x48, 0x89, 0xe6],  // mov rsi, rsp
    &[0xba, 16, 0, 0, 0], // mov edx, 16
    &[0x0f, 0x05],        // syscall
    &[0xf7, 0xd8],        // neg eax
    &[0x88, 0x06],        // mov [rsi], al
    &[0xb8, 1, 0, 0, 0],  // mov eax, 1 (write)
    &[0x89, 0xc7],        // mov edi, eax
    &[0x89, 0xc2],        // mov edx, eax
    &[0x0f, 0x05],        // syscall
    &[0xeb, 0xb8],        // jmp next
    &[0xb8, 60, 0, 0, 0], // exit: mov eax, 60 (exit)
    &[0x0f, 0x05],        // syscall
];

const CONNECT_AARCH64: [u32; 26] = [
    0xd280_0000, // next: mov x0, 0
    0x9100_03e1, // mov x1, sp
    0xd280_0202, // mov x2, 16
    0xd280_07e8, // mov x8, 63 (read)
    0xd400_0001, // svc 0
    0xf100_401f, // cmp x0, 16
    0x5400_0221, // b.ne exit
    0xd280_0040, // mov x0, 2 (AF_INET)
    0xd280_0021, // mov x1, 1 (SOCK_STREAM)
    0xd280_0002, // mov x2, 0
    0xd280_18c8, // mov x8, 198 (socket)
    0xd400_0001, // svc 0
    0x9100_03e1, // mov x1, sp
    0xd280_0202, // mov x2, 16
    0xd280_1968, // mov x8, 203 (connect)
    0xd400_0001, // svc 0
    0x4b00_03e0, // neg w0, w0
    0x3900_0020, // strb w0, [x1]
    0xd280_0020, // mov x0, 1
    0xd280_0022, // mov x2, 1
    0xd280_0808, // mov x8, 64 (write)
    0xd400_0001, // svc 0
    0x17ff_ffea, // b next
    0xd280_0000, // exit: mov x0, 0
    0xd280_0ba8, // mov x8, 93 (exit)
    0xd400_0001, // svc 0
];

const EM_X86_64: u16 = 62;
const EM_AARCH64: u16 = 183;

/// `if (read(0, &byte, 1) == 1) for (;;) pause(); _exit(0);`
pub(crate) fn pause_program(architecture: &str) -> Option<Vec<u8>> {
    assemble(architecture, PAUSE_X86_64, PAUSE_AARCH64)
}

/// `sync(); _exit(0);`
pub(crate) fn sync_program(architecture: &str) -> Option<Vec<u8>> {
    assemble(architecture, SYNC_X86_64, SYNC_AARCH64)
}

/// ```c
/// while (read(0, &address, 16) == 16) {
///     char code = connect(socket(AF_INET, SOCK_STREAM, 0), &address, 16) ? errno : 0;
///     write(1, &code, 1);
/// }
/// _exit(0);
/// ```
pub(crate) fn connect_program(architecture: &str) -> Option<Vec<u8>> {
    assemble(architecture, CONNECT_X86_64, CONNECT_AARCH64)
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
