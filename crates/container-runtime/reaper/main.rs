//! The program that a container's init process becomes once it only has to wait. It does what `supervise` in `src/init.rs`
//! does: it forwards signals, reaps orphans, and records the exit code.
//!
//! It runs in the container's file system, so it must be static, and a static C library is not installed everywhere. It
//! therefore makes its system calls itself, which needs `unsafe`. It reads nothing that the container controls.
//!
//! Its last two arguments are the program's PID and the descriptor of the exit file. Signals 1 to 31 must be blocked.

#![no_std]
#![no_main]

use core::arch::{asm, naked_asm};

#[cfg(target_arch = "x86_64")]
mod call {
    pub const WRITE: usize = 1;
    pub const WAIT4: usize = 61;
    pub const KILL: usize = 62;
    pub const RT_SIGTIMEDWAIT: usize = 128;
    pub const PRCTL: usize = 157;
    pub const EXIT_GROUP: usize = 231;
}

#[cfg(target_arch = "aarch64")]
mod call {
    pub const WRITE: usize = 64;
    pub const WAIT4: usize = 260;
    pub const KILL: usize = 129;
    pub const RT_SIGTIMEDWAIT: usize = 137;
    pub const PRCTL: usize = 167;
    pub const EXIT_GROUP: usize = 94;
}

const PR_SET_DUMPABLE: usize = 4;
const PR_SET_NAME: usize = 15;
const ANY_CHILD: usize = usize::MAX;
const WNOHANG: usize = 1;
const SIGCHLD: usize = 17;
static FORWARDED_SIGNALS: u64 = (1 << 31) - 1;

#[unsafe(naked)]
#[unsafe(no_mangle)]
extern "C" fn _start() -> ! {
    #[cfg(target_arch = "x86_64")]
    naked_asm!("mov rdi, rsp", "call {}", sym main);
    #[cfg(target_arch = "aarch64")]
    naked_asm!("mov x0, sp", "bl {}", sym main);
}

/// # Safety
/// `stack` must be the initial stack: the number of arguments, at least two, and then their addresses.
unsafe extern "C" fn main(stack: *const usize) -> ! {
    // SAFETY: The kernel terminates each argument with a zero. The calls only read the name and the digits.
    unsafe {
        syscall(call::PRCTL, [PR_SET_DUMPABLE, 0, 0, 0]);
        let name = c"hearth-init".as_ptr() as usize;
        syscall(call::PRCTL, [PR_SET_NAME, name, 0, 0]);
        let last = stack.add(*stack).cast::<*const u8>();
        let code = supervise(parse_number(*last.sub(1)));
        let digits = [code / 100, code / 10 % 10, code % 10].map(|digit| b'0' + digit);
        let text = [parse_number(*last), digits.as_ptr() as usize, 3, 0];
        syscall(call::WRITE, text);
        exit(code)
    }
}

/// Returns the program's exit code, or 128 plus its signal.
fn supervise(program: usize) -> u8 {
    loop {
        while let Some((pid, status)) = reap() {
            if pid == program {
                let [signal, code, ..] = status.to_le_bytes();
                return match signal & 0x7f {
                    0 => code,
                    signal => 128 + signal,
                };
            }
        }
        if let Some(signal) = wait_for_signal().filter(|signal| *signal != SIGCHLD) {
            // SAFETY: The call takes no address.
            unsafe { syscall(call::KILL, [program, signal, 0, 0]) };
        }
    }
}

/// Returns the PID and the wait status of a child that has exited.
fn reap() -> Option<(usize, u32)> {
    let mut status = 0_u32;
    let arguments = [ANY_CHILD, &raw mut status as usize, WNOHANG, 0];
    // SAFETY: The call writes only to `status`.
    let pid = unsafe { syscall(call::WAIT4, arguments) };
    (pid > 0).then_some((pid.cast_unsigned(), status))
}

/// Returns `None` if the wait was interrupted, for example by the freezer.
fn wait_for_signal() -> Option<usize> {
    let arguments = [&raw const FORWARDED_SIGNALS as usize, 0, 0, 8];
    // SAFETY: The call reads only the 8 bytes of the set.
    usize::try_from(unsafe { syscall(call::RT_SIGTIMEDWAIT, arguments) }).ok()
}

/// # Safety
/// `text` must end with a zero.
unsafe fn parse_number(mut text: *const u8) -> usize {
    let mut number = 0;
    // SAFETY: The zero is not a digit, so the loop stops there at the latest.
    unsafe {
        while (*text).is_ascii_digit() {
            number = number * 10 + usize::from(*text - b'0');
            text = text.add(1);
        }
    }
    number
}

fn exit(code: u8) -> ! {
    loop {
        // SAFETY: The call takes no address.
        unsafe { syscall(call::EXIT_GROUP, [code.into(), 0, 0, 0]) };
    }
}

/// # Safety
/// Addresses among the arguments must be valid for the call.
unsafe fn syscall(number: usize, [first, second, third, fourth]: [usize; 4]) -> isize {
    let result;
    // SAFETY: These are the registers of the kernel's calling convention.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") first, in("rsi") second, in("rdx") third, in("r10") fourth,
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
        #[cfg(target_arch = "aarch64")]
        asm!(
            "svc 0",
            in("x8") number,
            inlateout("x0") first => result,
            in("x1") second, in("x2") third, in("x3") fourth,
            options(nostack),
        );
    }
    result
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    exit(u8::MAX)
}
