"""One test run (a *trial*): a new client makes some calls, and a fake `Node` responds to them.

The driver writes lines of JSON with `event`, its virtual time `at` in seconds, and its wall clock `wall`.

    event     fields               reply
    next                           {"tasks": [[STEP, …], …], "options": {…}}, or the end of the input
    connect   endpoint             the number of the connection, or "refused", or "untrusted" for a certificate,
                                   or "unplugged" if the connection is never established
    request   connection, text     {"text": …, "wait": SECONDS}: deliver the text, and `resume` after the wait
    resume    connection           the same. Without a wait, it closes the connection after the text
    outcome   task, value, error, message, id
    note      text                 what a callback saw, such as `reported unavailable`

The tasks run concurrently, and the steps of one task run in order. A step is a call that `step` has built, with the
Python client's names, on the partition `p` of the bucket `b`. The endpoints are `http://node0`, `http://node1` and so
on.
"""

import json
import sys
from dataclasses import dataclass, field

from node import Node

# Beyond these, a client is in a busy loop or waits for ever.
ATTEMPTS_MAX = 3000
SECONDS_MAX = 100_000


def step(call: str, *args: object, **options: object) -> dict:
    return {"call": call, "args": args, "options": options}


# Afterwards the client knows that its address is right. The node does not record it.
WARM_UP = step("get", "warm")


@dataclass
class Outcome:
    """How a step has ended. `error` is the class of its error."""

    at: float
    value: object = None
    error: str | None = None
    message: str = ""
    id: str | None = None

    @property
    def result(self) -> object:
        return self.error or self.value


@dataclass
class Trial:
    node: Node
    tasks: list[list[dict]]
    outcomes: list[list[Outcome]]
    notes: list[tuple[float, str]] = field(default_factory=list)

    @property
    def last(self) -> Outcome:
        return self.outcomes[0][-1]

    @property
    def results(self) -> list[object]:
        """Those of all steps but `sleep`, task by task."""
        ended = [pair for steps, outcomes in zip(self.tasks, self.outcomes) for pair in zip(steps, outcomes)]
        return [outcome.result for made, outcome in ended if made["call"] != "sleep" and made is not WARM_UP]

    @property
    def reported(self) -> list[str]:
        return [text.removeprefix("reported ") for _, text in self.notes if text.startswith("reported ")]

    def __str__(self) -> str:
        lines = [self.tasks[:3], *self.node.attempts[:14], self.outcomes[:3], self.notes[:14]]
        return "\n".join(f"    {line}"[:700] for line in lines)


class Client:
    """The driver at the other end of the standard streams."""

    def __init__(self, name: str):
        self.name = name
        self.pipelines = name != "blocking"
        self.trials = 0
        self.last: Trial | None = None
        self._receive()

    def run(self, node: Node, *steps: dict, beside: list[list[dict]] = (), cold: bool = False, **options) -> Trial:
        """Runs `steps`, and the tasks `beside` them.

        The options are `endpoints` (a number), `deadline`, `pipelining`, `renewable` (credentials from a function,
        with the session tokens `s1`, `s2` and so on), `replaces_key` (each of those is of another access key), `lease`
        and `max_attempts`. `backend` has a pair for each of the first calls of the credentials function: the seconds
        that the call takes, and whether it `works`, `fails` or `denies`. Each of those calls makes the note `asked`.
        """
        tasks = [[*([] if cold else [WARM_UP]), *steps], *beside]
        trial = self.last = Trial(node, tasks, [[] for _ in tasks])
        self.trials += 1
        node.is_warming_up = not cold
        self._reply({"tasks": tasks, "options": {"endpoints": 1, "deadline": 60, "lease": 30, **options}})

        while (message := self._receive())["event"] != "next":
            node.advance(message["at"], message.pop("wall"))
            if len(node.attempts) > ATTEMPTS_MAX or node.now > SECONDS_MAX:
                sys.exit(f"{self.name} does not end this trial:\n{trial}")
            match message.pop("event"):
                case "connect":
                    self._reply(node.connect(message["endpoint"]))
                case "request" | "resume":
                    self._reply(node.resume(message["connection"], message.get("text")))
                case "outcome":
                    trial.outcomes[message.pop("task")].append(Outcome(**message))
                case "note":
                    trial.notes.append((node.now, message["text"]))

        assert not node.violations, node.violations
        assert [*map(len, trial.outcomes)] == [*map(len, tasks)], "a step has no outcome"
        return trial

    def _receive(self) -> dict:
        return json.loads(sys.stdin.buffer.readline() or sys.exit(f"the driver has ended in:\n{self.last}"))

    def _reply(self, reply: object) -> None:
        sys.stdout.buffer.write(f"{json.dumps(reply)}\n".encode())
        sys.stdout.buffer.flush()
