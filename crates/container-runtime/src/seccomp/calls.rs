//! The system calls of Linux 6.12 that containers may make.
//!
//! Missing on purpose: key rings, io_uring, `userfaultfd`, swap, kexec, moving pages between nodes, I/O ports, and obsolete calls.

use rustix::thread::CapabilitySet as Set;

/// Calls for all containers.
pub(super) const COMMON: &str = "
    accept accept4 adjtimex bind brk cachestat capget capset chdir clock_adjtime clock_getres clock_gettime clock_nanosleep
    clone close close_range connect copy_file_range dup dup3 epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 eventfd2
    execve execveat exit exit_group faccessat faccessat2 fadvise64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2
    fchown fchownat fcntl fdatasync fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstatfs fsync ftruncate futex
    futex_requeue futex_wait futex_waitv futex_wake get_robust_list getcpu getcwd getdents64 getegid geteuid getgid
    getgroups getitimer getpeername getpgid getpid getppid getpriority getrandom getresgid getresuid getrlimit getrusage
    getsid getsockname getsockopt gettid gettimeofday getuid getxattr inotify_add_watch inotify_init1 inotify_rm_watch
    io_cancel io_destroy io_getevents io_pgetevents io_setup io_submit ioctl ioprio_get ioprio_set kill landlock_add_rule
    landlock_create_ruleset landlock_restrict_self lgetxattr linkat listen listmount listxattr llistxattr lremovexattr lseek
    lsetxattr madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdirat mknodat mlock mlock2 mlockall
    mmap mprotect mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedsend mq_unlink mremap mseal msgctl msgget msgrcv
    msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat openat openat2 pidfd_open
    pidfd_send_signal pipe2 pkey_alloc pkey_free pkey_mprotect ppoll prctl pread64 preadv preadv2 prlimit64 process_mrelease
    process_vm_readv process_vm_writev pselect6 ptrace pwrite64 pwritev pwritev2 read readahead readlinkat readv recvfrom
    recvmmsg recvmsg remap_file_pages removexattr renameat renameat2 restart_syscall rseq rt_sigaction rt_sigpending
    rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_tgsigqueueinfo sched_get_priority_max
    sched_get_priority_min sched_getaffinity sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval
    sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield seccomp semctl semget semop semtimedop
    sendfile sendmmsg sendmsg sendto set_robust_list set_tid_address setfsgid setfsuid setgid setgroups setitimer setpgid
    setpriority setregid setresgid setresuid setreuid setrlimit setsid setsockopt setuid setxattr shmat shmctl shmdt shmget
    shutdown sigaltstack signalfd4 socket socketpair splice statfs statmount statx symlinkat sync sync_file_range syncfs
    sysinfo tee tgkill timer_create timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create timerfd_gettime
    timerfd_settime times tkill truncate umask uname unlinkat utimensat vmsplice wait4 waitid write writev";

/// Calls for all containers that only x86-64 has.
pub(super) const X86_64: &str = "
    access alarm arch_prctl chmod chown creat dup2 epoll_create epoll_wait eventfd fork futimesat get_thread_area getdents
    getpgrp inotify_init lchown link lstat mkdir mknod modify_ldt open pause pipe poll readlink rename rmdir select
    set_thread_area signalfd stat symlink time unlink uretprobe utime utimes vfork";

/// Calls for containers with one of these capabilities. The init process may make all of them until it starts the program.
pub(super) const PRIVILEGED: &[(Set, &str)] = &[
    (Set::SYS_ADMIN, "fanotify_init fsconfig fsmount fsopen fspick mount mount_setattr move_mount open_tree quotactl quotactl_fd
         setdomainname sethostname setns umount2 unshare"),
    (Set::SYS_ADMIN.union(Set::BPF), "bpf"),
    (Set::SYS_ADMIN.union(Set::PERFMON), "perf_event_open"),
    (Set::SYS_ADMIN.union(Set::SYSLOG), "syslog"),
    (Set::DAC_READ_SEARCH, "open_by_handle_at"),
    (Set::SYS_BOOT, "reboot"),
    (Set::SYS_CHROOT, "chroot"),
    (Set::SYS_MODULE, "delete_module finit_module init_module"),
    (Set::SYS_NICE, "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    (Set::SYS_PACCT, "acct"),
    (Set::SYS_PTRACE, "kcmp pidfd_getfd process_madvise"),
    (Set::SYS_TIME, "clock_settime settimeofday"),
    (Set::SYS_TTY_CONFIG, "vhangup"),
    (Set::empty(), "pivot_root"),
];
