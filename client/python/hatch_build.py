"""Adds the native module, which contains `LocalCopy`, to the wheel. Compiles the module if Rust is installed.

Two environment variables change that:

* `TROUPE_K2V_NATIVE` is the path of a module that is already compiled, or `none` for a wheel without the module.
* `TROUPE_K2V_PLATFORM` is the wheel's platform tag, such as `manylinux_2_28_x86_64`. The default is this machine's.
"""

import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

MODULE = "troupe_k2v/_copy/_native" + (".pyd" if sys.platform == "win32" else ".abi3.so")


class NativeModule(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        library = os.environ.get("TROUPE_K2V_NATIVE") or self._compile_if_possible()
        if library == "none":
            return

        if version == "editable":
            # An editable wheel only points to the source directory, so the module must be there.
            in_source = Path(self.root, "src", MODULE)
            in_source.unlink(missing_ok=True)
            in_source.write_bytes(Path(library).read_bytes())
            return

        platform = os.environ.get("TROUPE_K2V_PLATFORM") or sysconfig.get_platform()
        build_data["force_include"][library] = MODULE
        build_data["pure_python"] = False
        build_data["tag"] = "cp311-abi3-" + platform.replace("-", "_").replace(".", "_")

    def _compile_if_possible(self) -> str:
        workspace = Path(self.root).parent / "bindings"
        if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
            obstacle = "this interpreter lacks CPython's stable ABI"
        elif not (workspace / "python/Cargo.toml").exists():
            obstacle = "the source of its native module is not beside the package"
        elif not has_rust():
            obstacle = "Rust is not installed"
        else:
            return compile_module(workspace)

        self.app.display_warning(f"troupe-k2v is built without LocalCopy, because {obstacle}")
        return "none"


def has_rust() -> bool:
    # rustup provides the command `cargo` even if it has no toolchain, so finding the command is not enough.
    try:
        return subprocess.run(["cargo", "--version"], capture_output=True).returncode == 0
    except OSError:
        return False


def compile_module(workspace: Path) -> str:
    """Builds the optimised module, and returns its path. Raises if the compilation fails."""
    command = "cargo build --release --locked --package troupe-local-copy-python"
    options = ["--message-format", "json-render-diagnostics"]
    build = subprocess.run([*command.split(), *options], cwd=workspace, stdout=subprocess.PIPE, encoding="utf-8")
    if build.returncode:
        raise RuntimeError(
            "the native module of LocalCopy did not compile: see cargo's errors above. It needs a current Rust and a "
            "C compiler. To install everything except LocalCopy, set TROUPE_K2V_NATIVE=none"
        )

    messages = [json.loads(line) for line in build.stdout.splitlines()]
    [module] = [each for each in messages if each.get("target", {}).get("name") == "troupe_k2v_native"]
    return next(str(file) for file in module["filenames"] if file.endswith((".so", ".dylib", ".dll")))
