#!/usr/bin/env python3
"""Measures the figures for the pages on performance and scale, and writes them into those pages and the README's plot.

Each section replaces the lines between `<!-- NAME -->` and `<!-- /NAME -->`. A section that fails or cannot run leaves
those lines unchanged, and the remaining sections still run. A new section is appended to its page. The full output of
the benchmarks is kept in target/report.
"""

import argparse
import datetime
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BUILT = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
OUTPUT = BUILT / "report"
STAGING = (BUILT / "staging").resolve()
# Ends a benchmark that hangs.
RUN_SECONDS_MAX = 1800
# The options of the load generator: the value in a report, and that with `--smallest`.
SIZES = {
    "seconds": (0.5, 0.05),
    "rounds": (3, 1),
    "partitions": (200, 10),
    "nodes": ("3,6,9", "3,4"),
    "rest": (2, 0.1),
    "span": (1.5, 0.1),
    "idle": (30, 1),
    "claimed": (20_000, 100),
    "items": (800_000, 1000),
    "partition-items": (1000, 100),
    "cold-items": (2_000_000, 2000),
    "memory": (200, 200),
    "refill-items": (200_000, 2000),
    "backup-items": (300_000, 2000),
    "device-items": (10_000, 100),
}


class NoTable(Exception):
    """A benchmark has not printed a table that a section needs."""


class Table:
    """A Markdown table. The first cell of a row is its name."""

    def __init__(self, head, rows):
        self.head = head
        self.rows = rows

    def only(self, *columns):
        """The names and these columns. The column of a peer that was skipped is left out."""
        places = [0] + [self.head.index(column) for column in columns if column in self.head]
        return Table([self.head[at] for at in places], [[row[at] for at in places] for row in self.rows])

    def add(self, title, other, column):
        """Appends a column of another table, whose rows have the same names."""
        cells = {row[0]: row[other.head.index(column)] for row in other.rows}
        self.head.append(title)
        for row in self.rows:
            row.append(cells.get(row[0], ""))

    def __str__(self):
        lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in [self.head, *self.rows]]
        lines.insert(1, "|" + "---|" * len(self.head))
        return re.sub(r"(?<![.\d])\d{4,}", lambda number: f"{int(number[0]):,}", "\n".join(lines))


def table(output, title):
    """The table whose first cell begins with `title`."""
    for text in re.findall(r"(?:^\|.*\n)+", output, re.MULTILINE):
        head, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines())
        if head[0].startswith(title):
            return Table(head, rows)
    raise NoTable(title)


def add_best(rates, variants, rate_title, variant_title):
    """Appends each row's highest rate among the columns that match `variants`, and the number in that column's title."""
    titles = (re.fullmatch(variants, title) for title in rates.head)
    numbers = {at: title[1] for at, title in enumerate(titles) if title}
    if not numbers:
        return
    rates.head += [rate_title, variant_title]
    for row in rates.rows:
        best = max(numbers, key=lambda at: int(row[at] or 0))
        row += [row[best], numbers[best] if row[best] else ""]


class Section:
    """Runs the benchmarks of one section. Each method with a section's name returns its paragraphs and tables."""

    def __init__(self, name, options):
        self.options = options
        self.log = OUTPUT / f"{name}.log"
        self.log.write_text("")

    def setup(self):
        output = self.gateway("--only idle --others")
        disk = re.search(r"The disk: .* synced in \S+ ms", output)[0]
        ready = re.search(r"A node with an empty data directory .*", output)[0]
        # conda-forge's build of Garage prints only its commit.
        packages = (Path(shutil.which("garage") or "/").parent.parent / "conda-meta").glob("garage-*")
        output = "".join(f"garage {package.name.split('-')[1]}\n" for package in packages) + output
        peers = {"Garage": r"(?m)^garage (\S+)", "etcd": r"etcd Version: (\S+)", "Redis": r"Redis server v=(\S+)"}
        peers["NATS"] = r"nats-server: v(\S+)"
        versions = [f"{name} {found[1]}" for name, pattern in peers.items() if (found := re.search(pattern, output))]
        generator = self.generator_build()
        return [f"{datetime.date.today()}: {', '.join(versions)}; {generator} build of the load generator.\n{disk}. {ready}"]

    def one(self):
        return self.rates("--only read,insert,create,set,range,lone-insert")

    def three(self):
        return self.rates("--only read,insert,create,set,range,lone-insert --cluster 3")

    def ranges(self):
        """Compares `range` on three nodes and on one node in the same rounds, before and after other writes."""
        head = ["`range`", "three nodes /s", "one node /s", "ratio", "three nodes: µs", "one node: µs"]
        ranges = Table(head, [])
        for state, workloads in {"on a new store": "range", "after writes": "insert,set,range"}.items():
            rates = table(self.gateway(f"--no-disk-probe --cluster 3 --only {workloads}", rounds=7), "workload")
            rates = rates.only("Troupe /s", "single node /s", "Troupe ÷ single node", "µs", "its µs")
            ranges.rows.append([state, *rates.rows[-1][1:]])
        return [ranges]

    def clients(self):
        other = self.options.against_clients
        against = f"--against-clients {shlex.quote(str(other))}" if other else ""
        application = f"--application {shlex.quote(str(self.options.application))}"
        rates = table(self.gateway(f"--no-disk-probe --only clients {application} {against}", rounds=5, span=1), "one process")
        if other:
            print(rates.only(*(title for title in rates.head if re.search("Troupe|other build", title))), end="\n\n")
        fetch = ["fetch /s", "fetch µs", "µs ÷ fetch"]
        builds = f"The application in Rust has the profile `{self.options.application.parent.name}`."
        builds += f" The pages are requested by the {self.generator_build()} build of the load generator."
        return [rates.only("Troupe /s", "Troupe µs", "Redis /s", "Redis µs", "rate ÷ Redis", *fetch), builds]

    def sites(self):
        return [table(self.gateway("--no-disk-probe --only sites --others", rounds=2, rest=35), "round trips")]

    def transactions(self):
        three = self.gateway("--no-disk-probe --only counter,queue --cluster 3", rounds=2)
        one = self.gateway("--no-disk-probe --only queue", rounds=2)
        postgres = self.gateway("--no-disk-probe --only postgres")
        queue = table(three, "take and").only()
        queue.head[0] = "jobs/s: workers, leased jobs"
        queue.add("three nodes", table(three, "take and"), "jobs/s")
        queue.add("one node", table(one, "take and"), "jobs/s")
        if version := re.search(r"\(PostgreSQL\) (\d+)", postgres):
            queue.add(f"PostgreSQL {version[1]}", table(postgres, "PostgreSQL"), "jobs/s")
        return [table(three, "50 clients").only("increments/s", "writes rejected"), queue]

    def cold(self):
        cold = table(self.gateway("--no-disk-probe --only cold"), "one node, cold")
        shown = ("stored by", "start until", "cold ", "KiB for a cold", "bystander's median, beside")
        cold.rows = [row for row in cold.rows if row[0].startswith(shown)]
        return [cold]

    def disk(self):
        output = self.gateway("--no-disk-probe --only footprint,poll", rest=12)
        sizes = table(output, f"{self.size('items')} items").only("disk", "compacted", "memory when idle")
        refill = table(self.gateway("--no-disk-probe --only refill"), "three nodes")
        refill.rows = [row for row in refill.rows if "fill" in row[0]]
        return [sizes, re.search(r"\d+ waiting polls .*", output)[0], refill]

    def backups(self):
        backups = table(self.gateway("--no-disk-probe --only backup", rounds=1, span=6), "backups")
        # The ratio of a single round is noise.
        backups.rows = [row for row in backups.rows if not row[0].startswith("highest rate")]
        return [backups]

    def devices(self):
        return [table(self.gateway("--no-disk-probe --only absence"), "a device")]

    def features(self):
        """Runs benches/features with the Python client of this checkout, in a virtual environment."""
        python = OUTPUT / "venv/bin/python"
        self.run([sys.executable, "-m", "venv", OUTPUT / "venv"])
        self.run([python, "-m", "pip", "install", "--quiet", "--requirement", ROOT / "benches/features/requirements.txt"])
        modules = os.pathsep.join(str(ROOT / folder) for folder in ("", "client/python/src", "tests/clients/python_js"))
        command = ["env", f"PYTHONPATH={modules}", python, "-B", "-m", "benches.features", self.options.binary]
        return [table(self.run(command + ["--smallest"] * self.options.smallest), "case")]

    def scale(self):
        nodes = "3" if self.options.smallest else "3,30,300"
        return [table(self.run([self.options.benchmarks["scale"], nodes]), "nodes")]

    def growth(self):
        output = self.gateway("--no-disk-probe --only scale-out --others", span=8, partitions=5000, rest=6)
        return [table(output, "calls/s"), table(output, "share used")]

    def rates(self, arguments):
        """A table of plain calls, and one of pipelined calls from the same rounds."""
        rates = table(self.gateway(f"--no-disk-probe --others --pipelines 8,32,64 {arguments}", rounds=7), "workload")
        add_best(rates, r"etcd, (\d+) connections? /s", "etcd /s", "etcd's connections")
        garages = ["Garage, flushing /s", "Garage, no flush /s"]
        others = [*garages, "etcd /s", "etcd's connections", "NATS, flushing /s", "NATS, no flush /s", "Redis /s"]
        plain = rates.only("Troupe /s", "p99 ms", "Troupe, called at its leader /s", *others)

        troupe = ["Troupe, pipelined /s", "calls in a request"]
        redis = ["Redis, pipelined /s", "commands in a write"]
        add_best(rates, r"Troupe, pipelines of (\d+) /s", *troupe)
        add_best(rates, r"Redis, pipelines of (\d+) /s", *redis)
        pipelined = rates.only(*troupe, "etcd /s", *redis)
        pipelined.rows = [row for row in pipelined.rows if row[1]]
        return [plain, pipelined]

    def generator_build(self):
        return "test" if "debug" in self.options.benchmarks["gateway"].parts else "optimised"

    def size(self, name):
        return SIZES[name][self.options.smallest]

    def gateway(self, arguments, **in_report):
        """Runs the load generator. `in_report` replaces some of `SIZES`, except with `--smallest`."""
        sizes = {name: self.size(name) for name in SIZES} | ({} if self.options.smallest else in_report)
        command = [self.options.benchmarks["gateway"], "--binary", self.options.binary, *shlex.split(arguments)]
        return self.run(command + [f"--{name}={value}" for name, value in sizes.items()])

    def run(self, command):
        """Returns what the command prints. It and its servers end however this ends."""
        with self.log.open("a") as log:
            print("$", *command, file=log, flush=True)
            start = log.tell()
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, start_new_session=True)
            try:
                code = process.wait(RUN_SECONDS_MAX)
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
        if code != 0:
            raise RuntimeError(f"the benchmark has ended with {code}")
        return self.log.read_bytes()[start:].decode()


# The page of each section.
PERFORMANCE_PAGE = "docs/design/performance.md"
RESULTS_PAGE = "benches/results.md"
SCALE_PAGE = "benches/scale.md"
# The page of each section, in the order in which the sections run.
PAGES = {
    "setup": PERFORMANCE_PAGE,
    "one": PERFORMANCE_PAGE,
    "three": PERFORMANCE_PAGE,
    "ranges": RESULTS_PAGE,
    "clients": RESULTS_PAGE,
    "sites": PERFORMANCE_PAGE,
    "transactions": RESULTS_PAGE,
    "cold": RESULTS_PAGE,
    "disk": PERFORMANCE_PAGE,
    "devices": RESULTS_PAGE,
    "backups": RESULTS_PAGE,
    "features": RESULTS_PAGE,
    "growth": SCALE_PAGE,
    "scale": SCALE_PAGE,
}


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"only these of: {', '.join(PAGES)}")
    parser.add_argument("--binary", type=Path, help="this `troupe`, with `k2v-cli` beside it, instead of a release's")
    parser.add_argument(
        "--benchmarks",
        type=Path,
        metavar="FOLDER",
        help="the newest builds of the benchmarks `gateway` and `scale` in this folder, such as target/debug",
    )
    parser.add_argument(
        "--against-clients",
        type=Path,
        metavar="FOLDER",
        help="`clients` also measures the wheel and the tarball in this folder; that table is only printed",
    )
    parser.add_argument("--application", type=Path, help="`clients` measures this `bench-application`, instead of building one")
    parser.add_argument("--smallest", action="store_true", help="a trial: its pages and its plot go to target/report")
    options = parser.parse_args()
    for name in options.sections:
        if name not in PAGES:
            parser.error(f"there is no section {name!r}. The sections are: {', '.join(PAGES)}")
    options.binary = (options.binary or build_binary()).resolve()
    is_packaged = options.binary.is_relative_to(STAGING)
    options.build = "as packaged" if is_packaged else f"profile `{options.binary.parent.name}`"
    needed = {"scale" if name == "scale" else "gateway" for name in options.sections or PAGES if name != "features"}
    if options.benchmarks:
        options.benchmarks = {name: newest(options.benchmarks, name) for name in needed}
    elif needed:
        options.benchmarks = build_benchmarks()
    if "clients" in (options.sections or PAGES):
        options.application = (options.application or build_application()).resolve()
    return options


def build_binary():
    """The binary of a release. `cargo bench` builds a `troupe` too, but without a profile and without jemalloc."""
    subprocess.run([ROOT / "deploy/release.sh", "binaries"], check=True)
    return STAGING / subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip() / "troupe"


def build_benchmarks():
    command = "cargo bench --locked --workspace --no-run --bench gateway --bench scale --message-format json-render-diagnostics"
    messages = subprocess.run(command.split(), cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout.splitlines()
    return {one["target"]["name"]: Path(one["executable"]) for one in map(json.loads, messages) if one.get("executable")}


def build_application():
    """The Rust client in a binary of its own, compiled as its users compile theirs."""
    command = "cargo build --locked --profile application --package troupe-bench-application"
    subprocess.run(command.split(), cwd=ROOT, check=True)
    return BUILT / "application/bench-application"


def newest(folder, name):
    builds = [path.resolve() for path in folder.glob(f"build/*/*/out/{name}-*") if not path.suffix]
    if not builds:
        sys.exit(f"{folder} has no benchmark {name}: run `cargo test --workspace --no-run --bench {name}`")
    return max(builds, key=os.path.getmtime)


def origin(options):
    """The binary's commit and build, and the machine."""
    version = subprocess.run([options.binary, "--version"], check=True, capture_output=True, text=True).stdout
    commit = re.search(r"commit ([^)]+)", version)
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    processor = " ".join(model[1].split()[:3]) if model else os.uname().machine
    gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    machine = f"{len(os.sched_getaffinity(0))} cores, {processor}, {gib:.0f} GiB"
    return f"{commit[0] if commit else version.strip()}, {options.build}, {machine}"


def write_section(page, name, block):
    start = f"<!-- {name} -->\n"
    end = f"<!-- /{name} -->\n"
    text = page.read_text()
    if start not in text:
        text += f"\n{start}{end}"
    before, rest = text.split(start)
    _, after = rest.split(end)
    page.write_text(f"{before}{start}\n{block}\n\n{end}{after}")


def measure(name, options, page):
    """Writes one section into the page. Returns lines for the summary, which begin with `FAILED` or `skipped`."""
    section = Section(name, options)
    failure = None
    try:
        parts = getattr(section, name)()
        command = f"benches/report.py {'--smallest ' * options.smallest}{name}"
        block = "\n\n".join([*map(str, parts), f"*`{command}`: {origin(options)}.*"])
        write_section(page, name, block)
        print(block, end="\n\n", flush=True)
    except Exception as error:  # The other sections must go on, whatever has happened.
        failure = error
    output = section.log.read_text()
    remarks = sorted(set(re.findall(r"^skipped: .*", output, re.MULTILINE)))
    is_skipped = isinstance(failure, NoTable) and output.strip().splitlines()[-1] in remarks
    if failure and not is_skipped:
        remarks.append(f"FAILED: {name}: {failure!r}; see {section.log}")
    return remarks


def main():
    options = parse_options()
    # Cargo sets this for the benchmarks that it runs.
    os.environ["CARGO_BIN_EXE_troupe"] = str(options.binary)
    OUTPUT.mkdir(parents=True, exist_ok=True)
    pages = {page: ROOT / page for page in PAGES.values()}
    plot = ROOT / "docs/images/throughput.svg"
    if options.smallest:
        pages = {page: Path(shutil.copyfile(path, OUTPUT / path.name)) for page, path in pages.items()}
        plot = OUTPUT / plot.name
    summary = []
    for name in options.sections or PAGES:
        print(f"--- {name}", flush=True)
        begun = time.monotonic()
        remarks = measure(name, options, pages[PAGES[name]])
        summary += [f"{time.monotonic() - begun:4.0f} s  {name}", *remarks]
    print("--- summary", *summary, sep="\n", flush=True)
    plot.write_bytes(subprocess.check_output([sys.executable, "-B", ROOT / "docs/images/throughput.py", pages[PERFORMANCE_PAGE]]))
    return int(any(line.startswith("FAILED") for line in summary))


if __name__ == "__main__":
    sys.exit(main())
