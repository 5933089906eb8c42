#!/usr/bin/env bash
# Boots a copy of ROOT that has the files of RUN/files in /opt/test, until it powers off. Needs root, and a mount namespace of
# its own. The machine runs /opt/test/checks.sh, whose output goes to RUN/checks.log.
#
# usage: scripts/vm/boot.sh ROOT RUN TIMEOUT
set -euo pipefail
umask 022
root=$1 run=$2 timeout=$3
trap 'rm -f "$run/disk.img"' EXIT

# The files of this run are mounted over the cached tree, which stays as it is.
mount -t tmpfs -o mode=755 files "$root/opt"
cp -r "$run/files" "$root/opt/test"
mkfs.ext4 -q -d "$root" "$run/disk.img" 6G >/dev/null

mount --bind "$run" "$root/mnt"
kernel=$(cd "$root" && echo boot/vmlinuz-*)
options=(
  root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off systemd.default_timeout_start_sec=600
  # systemd runs the checks as a service, beside the usual ones, and powers off afterwards.
  systemd.run=/opt/test/checks.sh systemd.run_success_action=poweroff-force systemd.run_failure_action=poweroff-force
  systemd.unit=multi-user.target systemd.wants=kernel-command-line.service
)
# Software emulation works on every machine. With more processors or a newer model, the kernel can panic under it.
timeout --foreground "$timeout" chroot "$root" qemu-system-x86_64 -accel tcg -cpu Nehalem -smp 1 -m 2048 \
  -nodefaults -nic none -display none -no-reboot -kernel "/$kernel" -append "${options[*]}" \
  -drive file=/mnt/disk.img,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=disk \
  -serial file:/mnt/console.log -serial file:/mnt/checks.log
