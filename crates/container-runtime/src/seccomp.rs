//! Seccomp filters.
//!
//! Loading a long filter takes about a millisecond, so there are two. The long filter lists every system call that any
//! container may make, and is loaded ahead of time. The short filter is loaded last, and rejects calls for which this
//! container lacks the capability.

mod calls;

use rustix::io::Errno;
use rustix::thread::CapabilitySet;
use seccompiler::{BpfProgram, TargetArch, sock_filter};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Error;

/// The filters that are compiled once for this machine.
#[derive(Debug)]
pub struct Profile {
    pub(crate) allowed: Filter,
    /// The short filter of a container without capabilities.
    unprivileged: Filter,
}

/// A compiled filter, in the kernel's format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Filter(#[serde(with = "serde_bytes")] Vec<u8>);

/// `CLONE_NEWNS`, and `CLONE_NEWCGROUP` to `CLONE_NEWNET`, as bit numbers.
const NAMESPACE_BITS: [u32; 7] = [17, 25, 26, 27, 28, 29, 30];
/// `AF_ALG` and `AF_VSOCK`, which reach the kernel's ciphers and the hypervisor from any namespace.
const REFUSED_FAMILIES: [u32; 2] = [38, 40];
/// `PER_LINUX` and `PER_LINUX32`, both also with `UNAME26`, and the query.
const PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, u32::MAX];

impl Profile {
    /// Compiles the filters.
    ///
    /// # Errors
    /// Fails on architectures other than x86-64 and 64-bit Arm.
    pub fn compile() -> Result<Self, Error> {
        Ok(Self {
            allowed: allowed(architecture()?)?,
            unprivileged: refused(architecture()?, CapabilitySet::empty())?,
        })
    }

    /// The long filter, in the format that other runtimes accept.
    pub fn allowed_bytes(&self) -> &[u8] {
        &self.allowed.0
    }

    /// The short filter of a container with these capabilities.
    pub(crate) fn refused(&self, capabilities: CapabilitySet) -> Result<Filter, Error> {
        if capabilities.is_empty() {
            Ok(self.unprivileged.clone())
        } else {
            refused(architecture()?, capabilities)
        }
    }
}

impl Filter {
    /// Applies the filter to the calling thread and its future children, and sets `no_new_privs`.
    pub(crate) fn load(&self) -> Result<(), Error> {
        let decode = |&[c0, c1, jt, jf, k @ ..]: &[u8; 8]| sock_filter {
            code: u16::from_ne_bytes([c0, c1]),
            jt,
            jf,
            k: u32::from_ne_bytes(k),
        };
        let program: BpfProgram = self.0.as_chunks().0.iter().map(decode).collect();
        seccompiler::apply_filter(&program).map_err(unsupported)
    }

    fn compile(
        arch: TargetArch,
        rules: &[Value],
        on_match: &Value,
        otherwise: &Value,
    ) -> Result<Self, Error> {
        let source = json!({"main": {"filter": rules, "match_action": on_match, "mismatch_action": otherwise}});
        let programs = seccompiler::compile_from_json(source.to_string().as_bytes(), arch);
        let mut bytes = Vec::new();
        for instruction in programs.map_err(unsupported)?.values().flatten() {
            bytes.extend(instruction.code.to_ne_bytes());
            bytes.extend([instruction.jt, instruction.jf]);
            bytes.extend(instruction.k.to_ne_bytes());
        }
        Ok(Self(bytes))
    }
}

/// Other calls fail as if the kernel did not have them, so that libraries fall back: from `clone3`, whose flags a filter cannot
/// read, to `clone`, and from io_uring to epoll.
fn allowed(arch: TargetArch) -> Result<Filter, Error> {
    let lists = calls::PRIVILEGED.iter().map(|(_, names)| *names);
    let lists = lists.chain([calls::COMMON]);
    let lists = lists.chain((arch == TargetArch::x86_64).then_some(calls::X86_64));
    let mut rules: Vec<_> = lists.flat_map(rules_by_name).collect();
    rules.extend(PERSONALITIES.map(|value| first_argument("personality", &json!("eq"), value)));
    Filter::compile(arch, &rules, &json!("allow"), &fail_with(Errno::NOSYS))
}

fn refused(arch: TargetArch, capabilities: CapabilitySet) -> Result<Filter, Error> {
    let mut rules: Vec<_> = calls::PRIVILEGED
        .iter()
        .filter(|(any_of, _)| !capabilities.intersects(*any_of))
        .flat_map(|(_, names)| rules_by_name(names))
        .collect();
    rules.extend(REFUSED_FAMILIES.map(|family| first_argument("socket", &json!("eq"), family)));
    if !capabilities.contains(CapabilitySet::SYS_ADMIN) {
        let flags = NAMESPACE_BITS.map(|bit| 1 << bit);
        rules.extend(flags.map(|flag| first_argument("clone", &json!({"masked_eq": flag}), flag)));
    }
    Filter::compile(arch, &rules, &fail_with(Errno::PERM), &json!("allow"))
}

fn rules_by_name(names: &str) -> impl Iterator<Item = Value> {
    let names = names.split_whitespace();
    names.map(|name| json!({"syscall": name}))
}

fn first_argument(name: &str, operator: &Value, value: u32) -> Value {
    json!({"syscall": name, "args": [{"index": 0, "type": "dword", "op": operator, "val": value}]})
}

fn fail_with(errno: Errno) -> Value {
    json!({"errno": errno.raw_os_error()})
}

fn architecture() -> Result<TargetArch, Error> {
    std::env::consts::ARCH.try_into().map_err(unsupported)
}

fn unsupported(error: impl std::fmt::Display) -> Error {
    Error::Unsupported(format!("this machine cannot filter system calls: {error}"))
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use rustix::net::{AddressFamily, SocketType, socket};

    use super::*;

    #[test]
    fn filters_compile_for_both_architectures() {
        for arch in [TargetArch::x86_64, TargetArch::aarch64] {
            let short = refused(arch, CapabilitySet::empty()).unwrap();
            assert!(short.0.len() * 4 < allowed(arch).unwrap().0.len());
        }
    }

    #[test]
    fn capabilities_decide_which_calls_are_refused() {
        for (capabilities, expected) in [
            (CapabilitySet::empty(), Err(nix::Error::EPERM)),
            (CapabilitySet::NET_RAW, Err(nix::Error::EPERM)),
            (CapabilitySet::SYS_ADMIN, Ok(())),
        ] {
            let filtered = std::thread::spawn(move || {
                let profile = Profile::compile().unwrap();
                profile.allowed.load().unwrap();
                profile.refused(capabilities).unwrap().load().unwrap();
                assert_eq!(unshare(CloneFlags::empty()), expected);
                let open = |family| socket(family, SocketType::SEQPACKET, None).map(drop);
                assert_eq!(open(AddressFamily::UNIX), Ok(()));
                assert_eq!(open(AddressFamily::from_raw(38)), Err(Errno::PERM));
            });
            filtered.join().unwrap();
        }
    }
}
