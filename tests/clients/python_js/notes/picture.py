"""Takes the README's screenshot: Ann's laptop next to Bob's phone, which has an edit that it cannot send."""

import base64

from playwright.sync_api import Page, expect

from .scenarios import Devices, cards, notebooks, status, text

STYLE = """<style>
  body { display: flex; gap: 24px; width: max-content; margin: 0 }
  img { height: 480px; border: 5px solid #57534e; border-radius: 18px }
</style>"""


def take(devices: Devices, file: str) -> None:
    laptop = open_home(devices, "ann", 850, "light")
    phone = open_home(devices, "bob", 340, "dark")
    phone.context.set_offline(True)
    text(phone, 0).fill(text(phone, 0).input_value() + "\nLemons")
    expect(status(phone)).to_have_text("Offline, 1 note to send")

    shots = [base64.b64encode(page.screenshot()).decode() for page in (laptop, phone)]
    with devices.browser.new_page(device_scale_factor=2) as both:
        both.set_content("<!doctype html>" + STYLE + "".join(f'<img src="data:image/png;base64,{it}">' for it in shots))
        both.locator("body").screenshot(path=file, omit_background=True)
    for page in (laptop, phone):
        page.context.close()


def open_home(devices: Devices, user: str, width: int, scheme: str) -> Page:
    page = devices.open(user, viewport={"width": width, "height": 480}, color_scheme=scheme, device_scale_factor=2)
    notebooks(page).select_option("ann/Home")
    expect(cards(page)).to_have_count(2)
    expect(status(page)).to_have_text("Saved")
    return page
