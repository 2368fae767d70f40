"""Tests the example behind a sign-in service that is configured as the guide describes."""

import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from playwright.sync_api import Page, expect

from .sites import GUIDE, Processes
from .scenarios import Devices, status, submit, text, write

USER = "ann.lee"
GUEST = "Bob_Ray+notes@example.org"


class Service(ThreadingHTTPServer):
    """Has one session for all callers. A visit to its own site signs `USER` in."""

    def __init__(self, site: Processes) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.site = site
        self.sign_in(USER)

    def sign_in(self, user: str) -> None:
        self.verdict = (200, {"Remote-User": user})

    def sign_out(self) -> None:
        self.verdict = (302, {"Location": f"http://{self.address}/login"})


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/login":
            self.server.sign_in(USER)
            self.answer(302, {"Location": f"{self.server.site.url}/api/sign-in"})
        else:
            self.answer(*self.server.verdict)

    def answer(self, code: int, headers: dict[str, str]) -> None:
        self.send_response_only(code)
        for header in {"Content-Type": "text/html", **headers}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"<h1>The sign-in service</h1>")


def use_a_service(site: Processes, devices: Devices) -> None:
    service = site.cleanup.enter_context(Service(site))
    Thread(target=service.serve_forever).start()
    site.cleanup.callback(service.shutdown)
    follow_the_guide(site, service)

    page = devices.open(USER)
    edits_outlast_the_end_of_a_session(service, page)
    an_address_is_a_name(site, service, page)
    a_service_that_names_nobody_admits_nobody(site, service)
    each_refusal_is_explained(service, page)

    # As at a first visit, the page now knows no user.
    page.evaluate("localStorage.clear()")
    each_refusal_is_explained(service, page)


def follow_the_guide(site: Processes, service: Service) -> None:
    block = re.search(r"```caddyfile\n([^`]*)", GUIDE.read_text())[1].replace("sign-in:9091", service.address)
    caddyfile = site.scratch / "Caddyfile"
    edited = re.sub(r"header_up Remote-User.*", "", caddyfile.read_text())
    caddyfile.write_text(re.sub(r"basicauth \{[^}]*\}", block, edited))
    site.restart_proxy()


def edits_outlast_the_end_of_a_session(service: Service, page: Page) -> None:
    service.sign_out()
    page.reload()
    expect(status(page)).to_have_text("Not signed in")
    write(page, "", "Milk")
    expect(page.get_by_text("Only on this device")).to_be_visible()
    # A second tab shows what has reached the disk.
    with page.context.new_page() as tab:
        tab.goto(page.url)
        expect(text(tab, 0)).to_have_value("Milk")

    page.get_by_role("link", name="Sign in").click()
    expect(status(page)).to_have_text("Saved")
    expect(text(page, 0)).to_have_value("Milk")


def an_address_is_a_name(site: Processes, service: Service, page: Page) -> None:
    # An open page would follow the change of user.
    page.goto("about:blank")
    service.sign_in(GUEST)
    assert site.status(None, "/api/account") == 200
    assert site.status(None, "/api/credentials", {"owner": GUEST, "title": "Notes"}) == 200

    service.sign_in(USER)
    page.goto(site.url)
    submit(page, "Share with", GUEST)
    expect(page.get_by_text(f"{GUEST} is invited to read")).to_be_visible()


def a_service_that_names_nobody_admits_nobody(site: Processes, service: Service) -> None:
    service.verdict = (200, {})
    assert site.status(None, "/api/account") == 400
    assert site.status(None, "/api/account", headers={"remote-user": USER}) == 400


def each_refusal_is_explained(service: Service, page: Page) -> None:
    verdicts = {
        "A user's name has": (200, {"Remote-User": "ann/Home"}),
        "may not use this site": (403, {}),
        "has failed with status 500": (500, {}),
        "Not signed in": (302, {"Location": "/elsewhere"}),
    }
    for explanation, verdict in verdicts.items():
        service.verdict = verdict
        page.reload()
        expect(status(page)).to_contain_text(explanation)
