"""Runs the example as processes or with compose. Both ways use its Caddyfile, and the accounts of `USERS`."""

import base64
import http.client
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

# The last name is a prefix of the first.
USERS = ["ann", "bob", "an"]
PASSWORD = "secret"
# Of bcrypt's lowest cost. Caddy's own hashes take a second to make, and another to check.
CHEAP_HASH = "$2b$04$8/XYBnaa9ZhI.ZjskZ/TJeZ/h6rmLcmdMuQ1HWWJbDkj0ec2TJR16"
START_SECONDS_MAX = 120
GUIDE = Path(__file__).resolve().parents[4] / "examples/notes/README.md"


def run(*command, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


class Site:
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder = folder
        self.scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.port = free_port()
        self.url = f"https://localhost:{self.port}"

    def send(self, user: str | None, path: str, body=None, headers=None, method="POST", password=PASSWORD):
        """The status and the text of the answer. The path is sent as it is, and a header that is `None` is left out."""
        login = user and "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        headers = {"origin": self.url, "authorization": login, **(headers or {})}
        trusting = ssl._create_unverified_context()
        with closing(http.client.HTTPSConnection("localhost", self.port, context=trusting, timeout=60)) as proxy:
            proxy.request(method, path, json.dumps(body or {}), {k: v for k, v in headers.items() if v is not None})
            response = proxy.getresponse()
            return response.status, response.read().decode()

    def status(self, *request, **options) -> int:
        return self.send(*request, **options)[0]

    def await_page(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < deadline:
            with suppress(OSError):
                if self.status(None, "/", method="GET") == 200:
                    return
            time.sleep(0.1)
        raise TimeoutError(f"the site did not start:\n{self.logs()}")


class Processes(Site):
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        super().__init__(folder, cleanup)
        run("troupe", "bucket", "create", "notes")
        run("troupe", "bucket", "allow", "notes", "--key", os.environ["AWS_ACCESS_KEY_ID"], "--read", "--write")
        (self.scratch / "accounts").mkdir()
        for user in USERS:
            (self.scratch / "accounts" / user).write_text(f"{user} {CHEAP_HASH}\n")

        caddyfile = (folder / "Caddyfile").read_text()
        caddyfile = caddyfile.replace("{\n", "{\nadmin off\nauto_https disable_redirects\ndefault_bind 127.0.0.1\n", 1)
        caddyfile = caddyfile.replace("troupe:3904", os.environ["K2V_ENDPOINT"])
        caddyfile = re.sub("/data|/run/notes", str(self.scratch), caddyfile)
        (self.scratch / "Caddyfile").write_text(caddyfile.replace(" /srv/", f" {folder}/"))

        self.cleanup = cleanup
        self.start("node", folder / "server.js", "backend.sock", K2V_URL="", K2V_BUCKET="notes")
        self.start_proxy()

    def start(self, *command, **variables) -> subprocess.Popen:
        with open(self.scratch / "log", "a") as log:
            process = subprocess.Popen(command, cwd=self.scratch, env={**os.environ, **variables}, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def restart_proxy(self) -> None:
        self.proxy.kill()
        self.proxy.wait()
        self.start_proxy()

    def start_proxy(self) -> None:
        self.proxy = self.start(
            "caddy", "run", NOTES_DOMAIN=self.url, XDG_CONFIG_HOME=self.scratch, XDG_DATA_HOME=self.scratch
        )
        self.await_page()

    def logs(self) -> str:
        return (self.scratch / "log").read_text()

    @contextmanager
    def silence(self):
        self.proxy.send_signal(signal.SIGSTOP)
        yield
        self.proxy.send_signal(signal.SIGCONT)


class Compose(Site):
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        super().__init__(folder, cleanup)
        name = f"notes-test-{os.getpid()}"
        self.environment = {
            **os.environ,
            "COMPOSE_PROJECT_NAME": name,
            "NOTES_DOMAIN": "localhost",
            "NOTES_HTTP_PORT": "127.0.0.1:0",
            "NOTES_HTTPS_PORT": f"127.0.0.1:{self.port}",
            "NOTES_CONSOLE_PORT": str(free_port()),
            "NOTES_NODE_IMAGE": name,
            "NOTES_CADDY_IMAGE": name,
        }
        self.make_image(name)
        cleanup.callback(run, "docker", "rmi", "--force", name, f"{name}-backend", f"{name}-proxy")
        cleanup.callback(self.compose, "down", "--volumes")

        self.up()
        assert self.status("ann", "/api/account") == 401, "a site without accounts is open"
        for user in USERS:
            self.account("set", user)

    def make_image(self, name: str) -> None:
        """Tests reach no registry, so this machine's programs stand in for the images of Node.js and Caddy."""
        programs = ["node", "esbuild", "caddy", "sh", "cat", "test", "install", "mkdir", "mv", "rm", "tar"]
        for program in map(shutil.which, programs):
            run("install", "-D", "-t", self.scratch / "bin", program)
            libraries = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
            for library in re.findall(r"/\S+", libraries):
                run("install", "-D", library, f"{self.scratch}{library}")
        self.add_npm()
        (self.scratch / "Dockerfile").write_text(
            'FROM scratch\nCOPY . /\nENV XDG_DATA_HOME=/data\nCMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile"]\n'
        )
        run("docker", "build", "--tag", name, self.scratch)

    def add_npm(self) -> None:
        """It finds Debian's packages installed, and fails if package.json asks for anything else."""
        shutil.copytree(Path(shutil.which("npm")).resolve().parents[1], self.scratch / "npm")
        npm = self.scratch / "bin/npm"
        npm.write_text('#!/bin/sh\nexec node /npm/bin/npm-cli.js --offline "$@"\n')
        npm.chmod(0o755)

        modules = self.scratch / "app/examples/notes/node_modules"
        for package in ("yjs", "lib0", "isomorphic.js"):
            shutil.copytree(f"/usr/share/nodejs/{package}", modules / package)
        (modules / "esbuild").mkdir()
        esbuild = {"name": "esbuild", "version": run("esbuild", "--version").strip()}
        (modules / "esbuild/package.json").write_text(json.dumps(esbuild))

    def compose(self, *arguments: str, **options) -> str:
        return run("docker", "compose", *arguments, cwd=self.folder, env=self.environment, **options)

    def up(self) -> None:
        self.compose("up", "--wait")
        self.await_page()
        # Chromium aborts its requests when this machine gains an address, as the containers' links do after a moment.
        deadline = time.monotonic() + START_SECONDS_MAX
        while "veth" in run("ip", "-6", "address", "show", "tentative") and time.monotonic() < deadline:
            time.sleep(0.2)

    def account(self, action: str, user: str, password: str = PASSWORD) -> None:
        self.compose("exec", "-T", "proxy", "account", action, user, input=f"{password}\n")

    def logs(self) -> str:
        return self.compose("logs", "--tail", "30")

    @contextmanager
    def silence(self):
        self.compose("pause", "proxy")
        try:
            yield
        finally:
            self.compose("unpause", "proxy")
