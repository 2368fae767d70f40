"""Scenarios in which the users Ann and Bob use the example. Each scenario continues from the previous scenario."""

import re

from playwright.sync_api import Browser, Locator, Page, expect

from .sites import GUIDE, PASSWORD, Compose, Site, run

expect.set_options(timeout=60_000)

HOME = {"owner": "ann", "title": "Home"}
KEEP_CREDENTIALS = """async (notebook) => {
  const { Bucket } = await import('/libraries.js')
  const credentials = await (await import('/backend.js')).call('credentials', notebook)
  window.kept = new Bucket({ bucket: 'notes', endpoints: location.origin, credentials })
}"""
READ = "(key) => kept.partition(key).get('any').then(() => 'allowed', (error) => error.code)"
WRITE = "(key) => kept.partition(key).set('any', 'x').then(() => 'allowed', (error) => error.code)"
HIDE_WRITES = """async () => {
  await kept.partition('notebooks/ann/Home/junk').setMany({ a: 'x', '~copy/a': 'x' })
  const notes = kept.partition('notebooks/ann/Home/notes')
  await notes.touch((await notes.keys().next()).value, { expiresIn: 3600 })
  await notes.set('~copy/junk', 'x')
}"""
COUNT_HIDDEN_WRITES = """async () => {
  const items = (name) => Array.fromAsync(kept.partition(`notebooks/ann/Home/${name}`).items({ receipts: true }))
  const isHidden = (item) => item.expires[0] || item.sortKey === '~copy/junk'
  return (await items('junk')).length + (await items('notes')).filter(isHidden).length
}"""


class Devices:
    def __init__(self, browser: Browser, site: Site) -> None:
        self.browser = browser
        self.site = site
        self.errors = []

    def open(self, user: str, **options) -> Page:
        context = self.browser.new_context(http_credentials={"username": user, "password": PASSWORD}, **options)
        context.set_default_timeout(60_000)
        context.on("weberror", lambda event: self.errors.append(event.error))
        page = context.new_page()
        failures = []
        page.on("requestfailed", lambda request: failures.append(request.failure))
        page.goto(self.site.url)
        # Any container that starts on this machine makes Chromium abort its requests.
        while "net::ERR_NETWORK_CHANGED" in failures:
            failures.clear()
            page.reload()
        expect(status(page)).to_have_text("Saved")
        assert page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        return page


def status(page: Page) -> Locator:
    return page.get_by_role("status")


def notebooks(page: Page) -> Locator:
    return page.get_by_role("combobox", name="Notebook")


def cards(page: Page) -> Locator:
    return page.locator("article:visible")


def card(page: Page, index: int) -> Locator:
    return cards(page).nth(index)


def text(page: Page, index: int) -> Locator:
    return card(page, index).get_by_label("Text")


def write(page: Page, title: str, body: str) -> None:
    page.get_by_role("button", name="New note").click()
    page.keyboard.type(title)
    text(page, 0).fill(body)


def menu(page: Page) -> Locator:
    """Opens it, if it is closed."""
    if page.locator("#menu").is_hidden():
        page.get_by_role("button", name="Menu").click()
    return page.locator("#menu")


def submit(page: Page, label: str, value: str) -> None:
    menu(page).get_by_label(label).fill(value)
    page.keyboard.press("Enter")


def delete(page: Page, index: int) -> None:
    count = cards(page).count()
    card(page, index).get_by_role("button", name="Delete").click()
    expect(cards(page)).to_have_count(count - 1)


def toggle_trash(page: Page) -> None:
    page.get_by_role("button", name="Trash").click()


def answer_invitation(page: Page, answer: str) -> None:
    # This saves the wait for the page's next refresh.
    page.evaluate("dispatchEvent(new Event('focus'))")
    page.get_by_role("button", name=answer).click()
    expect(page.get_by_role("button", name=answer)).to_be_hidden()


def confirm(button: Locator) -> None:
    button.page.once("dialog", lambda dialog: dialog.accept())
    button.click()


def has_copy(page: Page, notebook: str) -> bool:
    return any(notebook in database["name"] for database in page.evaluate("indexedDB.databases()"))


def a_notebook_is_shared(site: Site, ann: Page, bob: Page) -> None:
    write(ann, "Diary", "Not for Bob")
    submit(ann, "New notebook", "Home")
    expect(notebooks(ann)).to_have_value("ann/Home")
    write(ann, "Old idea", "Delete me")
    write(ann, "Lisbon", "Train on the 12th, 9:40\nAsk Rui about the flat")
    write(ann, "Groceries", "Milk\nBread\nApples")

    submit(ann, "Share with", "bbo")
    expect(ann.get_by_role("alert")).to_have_text("bbo has never signed in.")
    menu(ann).get_by_label("Rights").select_option("to edit")
    submit(ann, "Share with", "bob")
    expect(ann.get_by_text("bob is invited to edit")).to_be_visible()

    expect(bob.get_by_text("No notes yet")).to_be_visible()
    expect(bob.get_by_text("ann invites you to edit “Home”")).to_be_visible()
    assert site.status("bob", "/api/credentials", HOME) == 403
    assert not has_copy(bob, "ann/Home")
    answer_invitation(bob, "Accept")
    expect(text(bob, 0)).to_have_value("Milk\nBread\nApples")
    expect(cards(bob)).to_have_count(3)
    assert has_copy(bob, "ann/Home")

    # On a phone, the controls leave the screen to the notes.
    assert card(bob, 0).bounding_box()["y"] < bob.viewport_size["height"] / 5


def offline_edits_are_merged(ann: Page, bob: Page) -> None:
    bob.evaluate("navigator.serviceWorker.ready")
    bob.context.set_offline(True)
    text(bob, 0).fill("Milk\nBread\nApples\nCoffee")
    expect(status(bob)).to_have_text("Offline, 1 note to send")
    text(bob, 2).fill("Keep me")
    expect(status(bob)).to_have_text("Offline, 2 notes to send")
    bob.reload()
    expect(status(bob)).to_have_text("Offline, 2 notes to send")

    text(ann, 0).fill("Oat milk\nBread\nApples")
    delete(ann, 2)
    expect(status(ann)).to_have_text("Saved")
    expect(text(bob, 0)).to_have_value("Milk\nBread\nApples\nCoffee")

    bob.context.set_offline(False)
    for page in (bob, ann):
        expect(text(page, 0)).to_have_value("Oat milk\nBread\nApples\nCoffee")
        expect(cards(page)).to_have_count(2)
        expect(status(page)).to_have_text("Saved")


def the_trash_keeps_a_note_with_its_late_edit(ann: Page, bob: Page) -> None:
    toggle_trash(ann)
    expect(text(ann, 0)).to_have_value("Keep me")
    expect(text(ann, 0)).not_to_be_editable()
    card(ann, 0).get_by_role("button", name="Restore").click()
    expect(ann.get_by_text("The trash is empty")).to_be_visible()
    expect(text(bob, 2)).to_have_value("Keep me")

    delete(bob, 2)
    confirm(card(ann, 0).get_by_role("button", name="Delete for good"))
    for page in (ann, bob):
        expect(page.locator("article")).to_have_count(2)
    toggle_trash(ann)


def a_tab_opens_on_a_silent_network(site: Site, ann: Page, bob: Page) -> None:
    ann.evaluate("navigator.serviceWorker.ready")
    tab = ann.context.new_page()
    given_up = []
    ann.context.on("requestfailed", lambda request: given_up.append(request.url))
    with site.silence():
        tab.goto(ann.url.replace("#", "?from=mail#"))
        text(tab, 1).fill("Tiles museum")
        expect(text(ann, 1)).to_have_value("Tiles museum")
        # The copies end requests of their own, which the page does not wait for.
        assert all(url.startswith(f"{site.url}/notes") for url in given_up), given_up
    expect(text(bob, 1)).to_have_value("Tiles museum")
    tab.close()


def a_developer_sees_edited_files(site: Site, ann: Page) -> None:
    public = site.folder / "public"
    (public / "images").mkdir()
    (public / "images/new logo@2x.svg").write_text('<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>')
    (public / ".secret").write_text("x")
    index = public / "index.html"
    index.write_text(index.read_text().replace("<title>Notes", "<title>Edited"))
    assert site.status(None, "/?from=mail", method="GET") == 200
    assert site.status(None, "/.secret", method="GET") == 404

    # On a busy machine, a reload gives up waiting for the files.
    for _ in range(10):
        if ann.title() != "Edited":
            ann.reload()
    assert ann.title() == "Edited"
    with site.silence():
        ann.evaluate("document.body.insertAdjacentHTML('beforeend', '<img src=\"images/new logo@2x.svg\">')")
        expect(ann.locator("img")).to_have_js_property("naturalWidth", 9)


def a_share_is_revoked(site: Site, ann: Page, bob: Page) -> None:
    bob.evaluate(KEEP_CREDENTIALS, HOME)
    bob.evaluate(HIDE_WRITES)
    ann.evaluate(KEEP_CREDENTIALS, HOME)
    menu(ann).get_by_text("Stop sharing").click()
    expect(ann.get_by_text("Stop sharing")).to_be_hidden()
    assert bob.evaluate(READ, "notebooks/ann/Home/notes") == "RevokedToken"
    assert site.status("bob", "/api/credentials", HOME) == 403
    expect(status(bob)).to_contain_text("No longer shared")
    # The credentials that Ann got before the revocation still work.
    assert ann.evaluate(COUNT_HIDDEN_WRITES) == 0

    text(bob, 0).fill("Only Bob's")
    text(ann, 1).fill("Only Ann's")
    expect(status(ann)).to_have_text("Saved")
    expect(card(bob, 0).get_by_text("Only on this device")).to_be_visible()
    expect(text(bob, 1)).to_have_value("Tiles museum")

    questions = []
    bob.once("dialog", lambda dialog: (questions.append(dialog.message), dialog.accept()))
    bob.get_by_text("Remove from this device").click()
    expect(notebooks(bob).locator("option")).to_have_text(["Notes"])
    assert questions, "an unsent edit was discarded without a question"


def a_reader_cannot_write(site: Site, ann: Page, bob: Page) -> None:
    submit(ann, "Share with", "bob")
    expect(ann.get_by_text("bob is invited to read")).to_be_visible()
    assert site.status("bob", "/api/accept", {**HOME, "mayWrite": True}) == 200
    assert site.status("ann", "/api/share", {**HOME, "guest": "bob", "mayWrite": True}) == 409
    bob.evaluate("dispatchEvent(new Event('focus'))")
    notebooks(bob).select_option("ann/Home")

    expect(status(bob)).to_have_text("Read only")
    expect(text(bob, 1)).to_have_value("Only Ann's")
    expect(text(bob, 1)).not_to_be_editable()
    expect(bob.get_by_role("button", name=re.compile("New note|Delete"))).to_have_count(0)
    bob.evaluate(KEEP_CREDENTIALS, HOME)
    assert bob.evaluate(WRITE, "notebooks/ann/Home/notes") == "AccessDenied"

    # The open page follows a change of rights.
    assert site.status("ann", "/api/unshare", {**HOME, "guest": "bob"}) == 200
    assert site.status("ann", "/api/share", {**HOME, "guest": "bob", "mayWrite": True}) == 200
    answer_invitation(bob, "Accept")
    card(bob, 1).get_by_label("Title").fill("Porto")
    expect(card(ann, 1).get_by_label("Title")).to_have_value("Porto")

    confirm(menu(bob).get_by_text("Leave notebook"))
    expect(notebooks(bob).locator("option")).to_have_text(["Notes"])


def notes_are_removed_from_a_device(site: Site, ann: Page) -> None:
    tab = ann.context.new_page()
    tab.goto(ann.url)
    expect(status(tab)).to_have_text("Saved")
    ann.context.set_offline(True)
    text(ann, 0).fill("Never sent")
    expect(text(tab, 0)).to_have_value("Never sent")

    with ann.expect_event("dialog") as question:
        ann.once("dialog", lambda dialog: dialog.dismiss())
        menu(ann).get_by_text("Remove all notes").click()
    assert "only on this device" in question.value.message
    assert has_copy(ann, "notebooks/ann/")

    confirm(menu(ann).get_by_text("Remove all notes"))
    for page in (ann, tab):
        expect(page.get_by_text("Your notes are removed")).to_be_visible()
    assert not has_copy(ann, "ann/")
    assert ann.evaluate("localStorage.length") == 0
    tab.close()

    ann.context.set_offline(False)
    ann.goto(f"{site.url}/#notebook=ann/Home")
    expect(text(ann, 0)).to_have_value("Oat milk\nBread\nApples\nCoffee")


def a_notebook_is_declined_left_and_deleted(site: Site, ann: Page, bob: Page) -> None:
    trip = {"owner": "ann", "title": "Trip"}
    submit(ann, "New notebook", "Trip")
    expect(notebooks(ann)).to_have_value("ann/Trip")
    expect(ann.get_by_text("No notes yet")).to_be_visible()
    write(ann, "Route", "Porto")

    def invite(answer: str) -> None:
        assert site.status("ann", "/api/share", {**trip, "guest": "bob", "mayWrite": True}) == 200
        answer_invitation(bob, answer)

    invite("Decline")
    assert site.status("bob", "/api/accept", trip) == 403

    invite("Accept")
    expect(text(bob, 0)).to_have_value("Porto")
    bob.evaluate(KEEP_CREDENTIALS, trip)
    confirm(menu(bob).get_by_text("Leave notebook"))
    expect(notebooks(bob).locator("option")).to_have_text(["Notes"])
    assert bob.evaluate(READ, "notebooks/ann/Trip/notes") == "RevokedToken"

    invite("Accept")
    expect(text(bob, 0)).to_have_value("Porto")
    bob.evaluate(KEEP_CREDENTIALS, trip)
    ann.evaluate(KEEP_CREDENTIALS, trip)
    confirm(menu(ann).get_by_text("Delete notebook"))
    expect(notebooks(ann).locator("option")).to_have_text(["Home", "Notes"])
    for member in (ann, bob):
        assert member.evaluate(READ, "notebooks/ann/Trip/notes") == "RevokedToken"
    bob.evaluate("dispatchEvent(new Event('focus'))")
    bob.get_by_text("Remove from this device").click()
    expect(notebooks(bob).locator("option")).to_have_text(["Notes"])

    # A new notebook with that title has neither the notes nor the guests.
    assert site.status("ann", "/api/create", trip) == 200
    assert site.status("bob", "/api/credentials", trip) == 403
    ann.evaluate(KEEP_CREDENTIALS, trip)
    assert ann.evaluate("Array.fromAsync(kept.partition('notebooks/ann/Trip/notes').keys())") == []
    notebooks(ann).select_option("Home")


def limits_are_shown(site: Site, bob: Page) -> None:
    assert site.status("ann", "/api/create", {"title": "Drafts"}) == 200
    assert site.status("ann", "/api/share", {"title": "Drafts", "guest": "bob", "mayWrite": True}) == 200
    answer_invitation(bob, "Accept")
    expect(notebooks(bob)).to_have_value("ann/Drafts")
    expect(bob.get_by_text("No notes yet")).to_be_visible()
    write(bob, "Novel", "word " * 45_000)
    expect(status(bob)).to_contain_text("This notebook is full")
    expect(status(bob)).to_have_attribute("title", re.compile(r"QuotaExceeded.*\[request \S+\]"))
    text(bob, 0).fill("A short scenario")
    expect(status(bob)).to_have_text("Saved")

    # One batch counts as the requests of almost half a minute. The rate is Bob's, in whichever notebook he uses it.
    bob.evaluate("import('/backend.js').then(({ call }) => call('create', { title: 'Other' }))")
    bob.evaluate(KEEP_CREDENTIALS, {"owner": "bob", "title": "Other"})
    with bob.expect_response(lambda response: "search" in response.url and response.ok):
        bob.evaluate("void kept.read(Array(14_000).fill(['notebooks/bob/Other/flood', 'a'])).catch(() => {})")
    text(bob, 0).fill("A poem")
    expect(status(bob)).to_contain_text("Slowed down")


def edits_arrive_once_a_share_returns(site: Site, ann: Page, bob: Page) -> None:
    share = {"title": "Home", "guest": "bob", "mayWrite": True}
    assert site.status("ann", "/api/share", share) == 200
    answer_invitation(bob, "Accept")
    expect(text(bob, 1)).to_have_value("Only Ann's")

    assert site.status("ann", "/api/unshare", share) == 200
    expect(status(bob)).to_contain_text("No longer shared")
    card(bob, 0).get_by_label("Title").fill("Shopping")

    assert site.status("ann", "/api/share", share) == 200
    answer_invitation(bob, "Accept")
    expect(card(ann, 0).get_by_label("Title")).to_have_value("Shopping")
    expect(status(bob)).to_have_text("Saved")


def the_page_follows_a_change_of_user(bob: Page) -> None:
    bob.evaluate("localStorage.setItem('user', 'an')")
    bob.reload(wait_until="commit")
    expect(bob.locator("#user")).to_have_text("bob")
    expect(status(bob)).to_have_text("Saved")


def notes_and_accounts_outlast_their_containers(site: Compose, devices: Devices) -> None:
    site.compose("down")
    site.up()
    ann = devices.open("ann")
    expect(text(ann, 0)).to_have_value("Not for Bob")
    notebooks(ann).select_option("Home")
    expect(text(ann, 0)).to_have_value("Oat milk\nBread\nApples\nCoffee")
    expect(text(ann, 1)).to_have_value("Only Ann's")


def a_removed_account_is_signed_out(site: Compose, bob: Page) -> None:
    site.account("set", "ann", "another")
    assert site.status("ann", "/api/account") == 401
    assert site.status("ann", "/api/account", password="another") == 200

    site.account("remove", "bob")
    bob.reload()
    expect(status(bob)).to_have_text("Not signed in")
    expect(bob.get_by_role("link", name="Sign in")).to_be_visible()


def the_guide_restores_accounts_and_opens_the_console(site: Compose, devices: Devices) -> None:
    guide = GUIDE.read_text().replace("&&\n", "&& ").splitlines()

    def follow(words: str) -> str:
        (command,) = (line for line in guide if line.startswith("docker") and words in line)
        return run("sh", "-c", command.replace("~", str(site.scratch)), cwd=site.folder, env=site.environment)

    follow("tar -c")
    site.account("remove", "an")
    follow("tar -x")
    assert site.status("an", "/api/account") == 200

    page = devices.browser.new_page()
    page.goto(re.search(r"http://\S+", follow("troupe console"))[0])
    expect(page.get_by_role("link", name="Buckets").first).to_be_visible()
