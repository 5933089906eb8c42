"""Tests install.sh and the checks of release.sh with stand-in programs, and changes nothing outside a temporary directory.

Run `python3 -m unittest` in this directory. Set INSTALL_SHELL to test with another shell than sh.
"""

import hashlib
import http.server
import io
import os
import re
import shutil
import signal
import socket
import subprocess
import tarfile
import tempfile
import threading
import unittest
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
SCRIPT = (PROJECT / "scripts/install.sh").read_text()
SHELL = shutil.which(os.environ.get("INSTALL_SHELL", "sh"))
WAIT_MAX = 60
# The script finds only these programs and the stand-ins, so it can never run the real apt-get.
TOOLS = "cat chmod cp curl dirname grep gzip mkdir mktemp mv rm sha256sum tar".split()

SERVER = "hearth-1.2.3-linux-x86_64.tar.gz"
CLIENT = "hearth-client-1.2.3-linux-x86_64.tar.gz"
PACKAGE = "hearth_1.2.3_amd64.deb"


def program(label, version="1.2.3"):
    """Returns a stand-in for hearth. As with the real ones, only a server accepts `node`."""
    node_status = 0 if label.startswith("server") else 64
    return f"""#!/bin/sh
# {label}
case $1 in
  --version) echo "$0" >>"${{RUNS:-/dev/null}}"; echo 'hearth {version}' ;;
  node) exit {node_status} ;;
  man) echo page >"$2/hearth.1" ;;
esac
"""


def archive(member, text):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        entry = tarfile.TarInfo(member)
        entry.size, entry.mode, entry.uid = len(text), 0o700, 1234
        tar.addfile(entry, io.BytesIO(text.encode()))
    return buffer.getvalue()


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    # Writing through a link would change the real tool.
    path.unlink(missing_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves the release below /v1/, redirects /latest/ there, and applies the test's fault to one file."""

    def do_GET(self):
        test = self.server.test
        _, folder, name = self.path.split("/")
        path = test.release / name
        fault = test.faults.get(name)
        if folder == "latest":
            self.respond(302, b"", {"Location": f"/v1/{name}"})
        elif not path.exists():
            self.respond(404, b"<html>Not found</html>")
        elif fault == "login page":
            self.respond(200, b"<html>Please sign in</html>")
        elif fault == "cut":
            self.respond(200, path.read_bytes()[:50], {"Content-Length": path.stat().st_size})
        elif fault == "cut without length":
            self.respond(200, path.read_bytes()[:50])
        elif fault == "stall":
            self.respond(200, b"")
            test.stalled.set()
            test.finished.wait(WAIT_MAX)
        else:
            self.respond(200, path.read_bytes())

    def respond(self, status, body, headers=None):
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Sandbox(unittest.TestCase):
    """A release for several platforms, a server for it, and an x86-64 Linux machine with spaces in all its paths."""

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="install test ")))
        self.release, self.tools, self.machine = (self.root / name for name in ("release", "tools", "machine"))
        self.home, self.tmp = self.machine / "home", self.machine / "tmp"
        self.target = self.home / ".local/bin/hearth"
        for path in (self.release, self.tools, self.home, self.tmp):
            path.mkdir(parents=True)
        for name in TOOLS:
            (self.tools / name).symlink_to(shutil.which(name))
        self.set_platform("Linux", "x86_64")
        self.env = {"PATH": str(self.tools), "HOME": str(self.home), "TMPDIR": str(self.tmp), "RUNS": str(self.root / "runs")}

        for platform in ("linux-x86_64", "linux-aarch64"):
            name = f"hearth-1.2.3-{platform}"
            (self.release / f"{name}.tar.gz").write_bytes(archive(f"{name}/bin/hearth", program(f"server {platform}")))
        for platform in ("linux-x86_64", "linux-aarch64", "darwin-arm64"):
            (self.release / f"hearth-client-1.2.3-{platform}.tar.gz").write_bytes(archive("hearth", program(f"client {platform}")))
        for name in (PACKAGE, "hearth_1.2.3_arm64.deb", "hearth-1.2.3-image-amd64.tar.gz", "hearth-sdk-1.2.3.tgz", f"{CLIENT}.sig"):
            (self.release / name).write_text(name)
        self.write_checksums()

        self.faults, self.stalled, self.finished = {}, threading.Event(), threading.Event()
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.test = self
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.shutdown)
        self.addCleanup(self.finished.set)
        self.url = f"http://127.0.0.1:{server.server_port}/v1"

    def write_checksums(self):
        lines = (f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in self.release.glob("hearth*"))
        (self.release / "SHA256SUMS").write_text("".join(lines))

    def stand_in(self, name, commands):
        write_program(self.tools / name, f"#!/bin/sh\n{commands}\n")

    def set_platform(self, system, machine):
        self.stand_in("uname", f'if [ "$1" = -s ]; then echo {system}; else echo {machine}; fi')

    def files(self):
        return {path: path.is_file() and path.read_bytes() for path in self.machine.rglob("*")}

    def run_script(self, *arguments, script=SCRIPT):
        """Pipes the script into the shell, as `curl | sh` does, with a strict umask."""
        command = [SHELL, "-s", "--", *arguments]
        return subprocess.run(
            command, input=script, env=self.env, cwd=self.home, umask=0o077, capture_output=True, text=True, timeout=WAIT_MAX
        )

    def install(self, *arguments):
        result = self.run_script(*arguments)
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertEqual(list(self.tmp.iterdir()), [])
        return result.stdout

    def assert_rejected(self, message, *arguments, status=1):
        before = self.files()
        result = self.run_script(*arguments)
        self.assertIn(message, result.stderr)
        self.assertEqual(result.returncode, status)
        self.assertEqual(self.files(), before)

    def assert_installed(self, label):
        self.assertEqual(self.target.read_text(), program(label))
        self.assertEqual(list(self.target.parent.iterdir()), [self.target])


class Installation(Sandbox):
    def test_client_is_installed_from_url_redirect_or_directory(self):
        for source in (self.url, self.url + "/", self.url.replace("/v1", "/latest"), self.release, "../../release"):
            with self.subTest(source):
                self.assertIn(f"Installed hearth 1.2.3 as {self.target}", self.install("client", source))
                self.assert_installed("client linux-x86_64")
                self.target.unlink()

    def test_server_is_installed_into_relative_directory(self):
        self.install("server", self.url, "--dir", ".local/bin")
        self.assert_installed("server linux-x86_64")

    def test_mode_and_owner_ignore_umask_and_archive(self):
        self.install("client", self.url)
        for path in (self.target, self.target.parent):
            self.assertEqual((path.stat().st_mode & 0o777, path.stat().st_uid), (0o755, os.getuid()))

    def test_running_program_is_replaced(self):
        self.target.parent.mkdir(parents=True)
        shutil.copy(SHELL, self.target)
        with subprocess.Popen(["sh"], executable=self.target, stdin=subprocess.PIPE) as running:
            self.install("client", self.url)
            self.assertIsNone(running.poll())
        self.assert_installed("client linux-x86_64")

    def test_nothing_runs_from_temporary_directory(self):
        self.install("client", self.url)
        self.assertEqual(Path((self.root / "runs").read_text().strip()).parent, self.home)

    def test_server_upgrade_asks_for_restart(self):
        write_program(self.target, program("server", "1.2.2"))
        self.assertIn("restart it", self.install("server", self.url, "--dir", self.target.parent))

    def test_client_does_not_replace_server(self):
        write_program(self.target, program("server"))
        self.assert_rejected("is the server", "client", self.url)

    def test_problems_with_path_are_reported(self):
        self.assertIn(f"Add {self.target.parent} to your PATH", self.install("client", self.url))
        self.env["PATH"] += f":{self.target.parent}"
        self.assertNotIn("PATH", self.install("client", self.url))
        self.stand_in("hearth", "")
        self.assertIn(f"another hearth first: {self.tools}/hearth", self.install("client", self.url))

    def test_unusable_destination_is_rejected(self):
        (self.home / "file").touch()
        self.assert_rejected("cannot write to", "client", self.url, "--dir", "file/bin")
        self.target.mkdir(parents=True)
        self.assert_rejected("is a directory", "client", self.url)
        del self.env["HOME"]
        self.assert_rejected("HOME is not set", "client", self.url)

    def test_wrong_arguments_print_usage(self):
        wrong_options = (["extra"], ["--force"], ["--dir"], ["--dir", ""], ["--timeout", "0"], ["--timeout", "1s"])
        for arguments in ([], ["client"], [self.url], *(["client", self.url, *options] for options in wrong_options)):
            with self.subTest(arguments):
                self.assert_rejected("usage:", *arguments, status=64)
        self.assertIn("usage:", self.install("--help"))

    def test_truncated_script_does_nothing(self):
        last_line = SCRIPT.rindex("\n", 0, -1)
        before = self.files()
        for length in (*range(0, last_line, 400), *range(last_line, len(SCRIPT) - 1)):
            result = self.run_script("client", self.url, script=SCRIPT[:length])
            self.assertEqual((result.stdout, self.files()), ("", before), length)


class Platforms(Sandbox):
    def test_arm_machine_gets_arm_programs(self):
        self.set_platform("Linux", "aarch64")
        for component in ("client", "server"):
            self.install(component, self.url, "--dir", self.target.parent)
            self.assert_installed(f"{component} linux-aarch64")

    def test_macos_uses_shasum_and_ignores_rosetta(self):
        (self.tools / "sha256sum").unlink()
        self.stand_in("shasum", f'[ "$*" = "-a 256" ] && exec {shutil.which("sha256sum")}')
        self.stand_in("sysctl", "echo 1")
        for machine in ("arm64", "x86_64"):
            self.set_platform("Darwin", machine)
            self.install("client", self.url)
            self.assert_installed("client darwin-arm64")

    def test_unsupported_platforms_are_rejected(self):
        for system, machine, component, message in (
            ("Linux", "armv7l", "client", "has no client for linux armv7l"),
            ("Darwin", "x86_64", "client", "has no client for darwin x86_64"),
            ("Darwin", "arm64", "server", "runs only on Linux"),
            ("MINGW64_NT-10.0", "x86_64", "client", "WSL"),
        ):
            self.set_platform(system, machine)
            self.assert_rejected(message, component, self.url, "--dir", "bin")

    def test_missing_tools_are_named(self):
        (self.tools / "curl").unlink()
        self.assert_rejected("curl is not installed", "client", self.url)
        (self.tools / "sha256sum").unlink()
        self.assert_rejected("install sha256sum or shasum", "client", self.release)


class FailedUpgrade(Sandbox):
    def setUp(self):
        super().setUp()
        write_program(self.target, program("client", "1.2.2"))

    def test_damaged_archive_is_rejected(self):
        for component, name in (("client", CLIENT), ("server", SERVER)):
            data = bytearray((self.release / name).read_bytes())
            # This byte is in the timestamp of the gzip header, so only the checksum reveals the change.
            data[4] ^= 1
            (self.release / name).write_bytes(data)
            for source in (self.url, self.release):
                for directory in (self.target.parent, "new/bin"):
                    self.assert_rejected(f"{name} is damaged", component, source, "--dir", directory)

    def test_truncated_or_substituted_download_is_rejected(self):
        for fault, message in (("cut", "cannot download"), ("cut without length", "is damaged"), ("login page", "is damaged")):
            self.faults[CLIENT] = fault
            self.assert_rejected(message, "client", self.url)

    def test_invalid_checksum_file_is_rejected(self):
        for fault in ("login page", "cut without length"):
            self.faults["SHA256SUMS"] = fault
            self.assert_rejected("is not a list of checksums", "client", self.url)

    def test_missing_files_are_named(self):
        for name in (CLIENT, "SHA256SUMS"):
            (self.release / name).unlink()
            self.assert_rejected(f"cannot download {self.url}/{name}", "client", self.url)
            self.assert_rejected(f"cannot copy {name}", "client", self.release)
        self.assert_rejected("neither a directory nor", "client", "missing")

    def test_closed_port_is_reported(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            self.assert_rejected("cannot download", "client", f"http://127.0.0.1:{closed.getsockname()[1]}")

    def test_stalled_download_times_out(self):
        self.faults[CLIENT] = "stall"
        self.assert_rejected("cannot download", "client", self.url, "--timeout", "1")

    def test_interrupted_download_leaves_no_files(self):
        self.faults[CLIENT] = "stall"
        before = self.files()
        command = [SHELL, PROJECT / "scripts/install.sh", "client", self.url]
        with subprocess.Popen(command, env=self.env, process_group=0, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as script:
            self.assertTrue(self.stalled.wait(WAIT_MAX))
            os.killpg(script.pid, signal.SIGTERM)
            self.assertNotEqual(script.wait(WAIT_MAX), 0)
        self.assertEqual(self.files(), before)

    def test_several_versions_are_rejected(self):
        shutil.copy(self.release / CLIENT, self.release / CLIENT.replace("1.2.3", "1.2.4"))
        self.write_checksums()
        self.assert_rejected("several versions", "client", self.url)

    def test_archive_without_working_program_is_rejected(self):
        for member, text, message in (("README", "", "cannot unpack"), ("hearth", "#!/missing/loader\n", "does not run on this machine")):
            (self.release / CLIENT).write_bytes(archive(member, text))
            self.write_checksums()
            self.assert_rejected(message, "client", self.url)


class DebianPackage(Sandbox):
    def setUp(self):
        super().setUp()
        self.log = self.root / "apt.log"
        self.stand_in("id", "echo 0")
        self.stand_in("dpkg", "echo amd64")
        self.set_apt_status(update=0, install=0)

    def set_apt_status(self, update, install):
        """The stand-in logs its arguments, its input and the package's content."""
        self.stand_in(
            "apt-get",
            f"""for last; do :; done
            [ "$last" != update ] || exit {update}
            {{ echo "$DEBIAN_FRONTEND $*"; cat - "$last"; }} >'{self.log}'
            exit {install}""",
        )

    def test_package_is_installed_without_questions(self):
        # The padding is still in the pipe when apt-get runs.
        result = self.run_script("server", self.url, script=SCRIPT + "# padding\n" * 5000)
        self.assertEqual(result.returncode, 0, result.stderr)
        command, content = self.log.read_text().split("\n", 1)
        self.assertRegex(command, "^noninteractive install --yes --no-remove .*--force-confold")
        self.assertEqual(content, PACKAGE)

    def test_user_of_sudo_joins_the_group_once(self):
        added = self.root / "usermod.log"
        self.stand_in("getent", "exit 0")
        self.stand_in("usermod", f"""echo "$*" >>'{added}' """)
        self.install("server", self.release)
        self.assertFalse(added.exists())
        self.env["SUDO_USER"] = "ada"
        for groups in ("ada hearth-users", "ada hearth"):
            self.stand_in("id", f'if [ "$1" = -u ]; then echo 0; else echo {groups}; fi')
            self.install("server", self.release)
            self.assertEqual(added.read_text(), "-aG hearth ada\n")

    def test_package_is_installed_offline(self):
        self.set_apt_status(update=100, install=0)
        self.assertIn(f"Installed {PACKAGE}", self.install("server", self.release))

    def test_failure_of_apt_is_reported(self):
        self.set_apt_status(update=0, install=100)
        self.assert_rejected("apt-get could not install", "server", self.url)

    def test_damaged_package_does_not_reach_apt(self):
        (self.release / PACKAGE).write_text("damaged")
        self.assert_rejected("is damaged", "server", self.url)
        self.assertFalse(self.log.exists())

    def test_only_the_package_needs_root(self):
        self.stand_in("id", "echo 1000")
        self.assert_rejected("use sudo", "server", self.url)
        self.install("server", self.url, "--dir", self.target.parent)
        self.assertFalse(self.log.exists())


class Packaging(Sandbox):
    def setUp(self):
        super().setUp()
        self.version = re.search(r'^version = "(.*)"$', (PROJECT / "Cargo.toml").read_text(), re.MULTILINE)[1]
        self.server = write_program(self.root / "server", program("server", self.version))
        self.client = write_program(self.root / "client", program("client", self.version))
        # This stand-in lists one crate for licenses.sh.
        write_program(self.root / "cargo/bin/cargo", "#!/bin/sh\necho 'one v1.0.0|MIT'\n")
        write_program(self.root / "cargo/registry/src/index/one-1.0.0/LICENSE", "MIT\n")

    def run_recipe(self, name, *arguments):
        cargo = self.root / "cargo"
        env = os.environ | {"PATH": f"{cargo}/bin:{os.environ['PATH']}", "CARGO_HOME": str(cargo), "SOURCE_DATE_EPOCH": "1"}
        command = [PROJECT / "scripts" / name, *arguments]
        return subprocess.run(command, env=env, cwd=self.root, capture_output=True, text=True, timeout=WAIT_MAX)

    def test_real_archives_are_installed(self):
        shutil.rmtree(self.release)
        self.set_platform("Linux", os.uname().machine)
        for name, component in (("client.sh", "client"), ("package.sh", "server")):
            result = self.run_recipe(name, "--binary", component, "--out", "release")
            self.assertEqual(result.returncode, 0, result.stderr)
            self.write_checksums()
            self.install(component, self.url, "--dir", self.target.parent)
            self.assertEqual(self.target.read_text(), program(component, self.version))

    def test_release_rejects_wrong_inputs_before_building(self):
        write_program(self.root / "old", program("server", "0.0.1"))
        for arguments, message in (
            (["--binary", "old"], "has version '0.0.1'"),
            (["--client", "old"], "has version '0.0.1'"),
            (["--binary", "missing"], "cannot run"),
            (["--binary", "client"], "cannot run a node"),
            (["--out", "release"], "is not empty"),
        ):
            result = self.run_recipe("release.sh", *arguments)
            self.assertIn(message, result.stderr)
            self.assertEqual(result.returncode, 1)

    def test_libraries_have_the_version_of_the_workspace(self):
        self.assertIn(f'\nversion = "{self.version}"\n', (PROJECT / "sdk/python/pyproject.toml").read_text())
        self.assertIn(f'\n  "version": "{self.version}",\n', (PROJECT / "sdk/typescript/package.json").read_text())
