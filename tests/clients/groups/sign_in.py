"""Signs in to the backend of examples/groups/README.md through Canaille, a real OpenID Connect provider.

The guide's code blocks must be importable as `backend`. The test needs the environment variables of `troupe dev`.
"""

import base64
import hashlib
import hmac
import importlib
import json
import logging
import os
import re
import time
import unittest
from threading import Thread

import canaille
import requests
from canaille.app import models
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey
from werkzeug.serving import make_server

PASSWORD = "correct horse battery staple"
KEY = RSAKey.generate_key(2048, auto_kid=True)


class Provider:
    """Canaille with its users in memory. `forge` changes the ID token of its answers, and nothing else."""

    def __init__(self, url: str, site: str) -> None:
        self.forge = None
        self.app = canaille.create_app(
            {
                "SECRET_KEY": "secret",
                "SERVER_NAME": url.removeprefix("http://"),
                "PREFERRED_URL_SCHEME": "http",
                # Cookies do not tell ports apart.
                "SESSION_COOKIE_NAME": "canaille",
                "CANAILLE": {"DATABASE": "memory", "FORCE_HTTPS": False, "LOGGING": {"version": 1}},
                "CANAILLE_OIDC": {"ACTIVE_JWKS": [KEY.as_dict(private=True)]},
            }
        )
        self.app.after_request(self.replace_token)

        with self.app.app_context():
            client = models.Client(
                client_id="expenses",
                client_secret="secret",
                client_name="Expenses",
                client_uri=site,
                redirect_uris=[f"{site}/signed-in"],
                grant_types=["authorization_code"],
                response_types=["code"],
                scope=["openid"],
                token_endpoint_auth_method="client_secret_basic",
                id_token_signed_response_alg="RS256",
            )
            self.app.backend.save(client)
            client.audience = [client]
            self.app.backend.save(client)
            for name in ("ann", "bob"):
                user = models.User(user_name=name, family_name=name, emails=[f"{name}@example.org"], password=PASSWORD)
                self.app.backend.save(user)

    def reset(self) -> None:
        """Canaille's store in memory confuses the codes of a client, so none may be left from another test."""
        self.forge = None
        with self.app.app_context():
            for code in self.app.backend.query(models.AuthorizationCode):
                self.app.backend.delete(code)

    def replace_token(self, response):
        if self.forge and response.is_json and "id_token" in response.json:
            answer = response.json
            forged = self.forge(jwt.decode(answer.pop("id_token"), KEY, ["RS256"]).claims)
            response.set_data(json.dumps({**answer, "id_token": forged} if forged else answer))
        return response


def setUpModule() -> None:
    global provider, site
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    servers = [make_server("127.0.0.1", 0, None, threaded=True) for _ in range(2)]
    issuer, site = (f"http://127.0.0.1:{server.port}" for server in servers)
    os.environ.update(
        SITE=site,
        SESSION_SECRET="secret",
        OIDC_ISSUER=issuer,
        OIDC_CLIENT_ID="expenses",
        OIDC_CLIENT_SECRET="secret",
        # For Canaille, which otherwise insists on TLS.
        AUTHLIB_INSECURE_TRANSPORT="1",
    )

    provider = Provider(issuer, site)
    for server, app in zip(servers, (provider.app, importlib.import_module("backend").app), strict=True):
        server.app = app
        Thread(target=server.serve_forever, daemon=True).start()


class Browser(requests.Session):
    def visit_provider(self, name: str) -> str:
        """Fills in the provider's forms, and returns the address to which it sends the user back."""
        answer = self.get(f"{site}/sign-in", allow_redirects=False)
        fields = [{"login": name}, {"password": PASSWORD}, {"answer": "accept"}]
        while not (answer.next and answer.next.url.startswith(site)):
            if answer.next:
                answer = self.get(answer.next.url, allow_redirects=False)
                continue
            assert answer.ok and fields, f"{answer.url}: {answer.text}"
            token = re.search(r'name="csrf_token"[^>]*value="([^"]+)', answer.text)[1]
            answer = self.post(answer.url, {"csrf_token": token, **fields.pop(0)}, allow_redirects=False)
        return answer.next.url

    def sign_in(self, name: str) -> requests.Response:
        return self.get(self.visit_provider(name), allow_redirects=False)

    def call(self, name: str, /, **body: str) -> requests.Response:
        return self.post(f"{site}/api/{name}", json=body)

    def user(self) -> str | None:
        answer = self.call("account")
        return None if answer.status_code == 401 else answer.json()["user"]


def id_of(sub: str) -> str:
    return hashlib.sha256(sub.encode()).hexdigest()[:32]


def signed(key=KEY, algorithm: str = "RS256", **changes):
    header = {"alg": algorithm, "kid": KEY.kid}
    return lambda claims: jwt.encode(header, {**claims, **changes}, key, algorithms=[algorithm])


def signed_by_hand(algorithm: str, sign):
    """For the tokens that a library refuses to make."""

    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    def forge(claims: dict) -> str:
        message = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": algorithm, "kid": KEY.kid}, claims))
        return (message + b"." + encode(sign(message))).decode()

    return forge


class SignIn(unittest.TestCase):
    def setUp(self) -> None:
        provider.reset()
        self.browser = self.enterContext(Browser())

    def test_a_user_signs_in_gets_credentials_and_signs_out(self) -> None:
        self.assertIsNone(self.browser.user())
        self.assertEqual(self.browser.sign_in("ann").status_code, 302)
        self.assertEqual(self.browser.user(), id_of("ann"))

        group = self.browser.call("create", name="Ann", title="Home").json()["group"]
        token = self.browser.call("credentials", group=group, purpose="write").json()["sessionToken"]
        policy = json.loads(base64.urlsafe_b64decode(token + "=="))
        self.assertEqual((policy["subject"], policy["prefix"]), (id_of("ann"), f"g/{group}/{id_of('ann')}/"))

        self.browser.call("sign-out")
        self.assertIsNone(self.browser.user())

    def test_a_session_ends_after_twelve_hours(self) -> None:
        self.browser.sign_in("ann")
        self.assertEqual(self.browser.user(), id_of("ann"))
        access = importlib.import_module("backend").access
        for session in access.items(prefix=f"session/{id_of('ann')}/"):
            self.assertLessEqual(session.expires[0], time.time() + 12 * 3600 + 1)
            access.delete(session.sort_key)
        self.assertIsNone(self.browser.user())

    def test_the_address_of_another_user_does_not_make_one_that_user(self) -> None:
        provider.forge = signed(email="ann@example.org", email_verified=True, preferred_username="ann")
        self.browser.sign_in("bob")
        self.assertEqual(self.browser.user(), id_of("bob"))

    def test_no_sub_lies_within_the_prefix_of_another(self) -> None:
        for sub in ("ann/2027", "ann%2F2027", "/" * 255):
            provider.forge = signed(sub=sub)
            self.browser.sign_in("bob")
            self.assertEqual(self.browser.user(), id_of(sub))

    def test_a_sign_in_cannot_be_finished_in_another_browser(self) -> None:
        with Browser() as attacker:
            address = attacker.visit_provider("bob")
        self.assertIn("mismatching_state", self.browser.get(address).json()["error"])
        self.assertIsNone(self.browser.user())

    def test_a_token_with_one_fault_is_refused_for_that_fault(self) -> None:
        public_key = KEY.as_pem(private=False)
        faults = [
            ("'aud'", signed(aud="another-application")),
            ("'iss'", signed(iss="https://another.example")),
            ("'nonce'", signed(nonce="of-another-sign-in")),
            ("expired", signed(exp=int(time.time()) - 121)),
            ("bad_signature", signed(RSAKey.generate_key(2048))),
            ("algorithm", signed(ECKey.generate_key("P-256"), "ES256")),
            ("algorithm", signed_by_hand("none", lambda _: b"")),
            ("algorithm", signed_by_hand("HS256", lambda message: hmac.digest(public_key, message, "sha256"))),
            ("no ID token", lambda _: None),
        ]
        for number, (reason, forge) in enumerate(faults):
            with self.subTest(number=number, reason=reason):
                provider.forge = forge
                answer = self.browser.sign_in("ann")
                self.assertEqual(answer.status_code, 403)
                self.assertIn(reason, answer.json()["error"])
                self.assertIsNone(self.browser.user())

        provider.forge = signed()
        self.browser.sign_in("ann")
        self.assertEqual(self.browser.user(), id_of("ann"))


if __name__ == "__main__":
    unittest.main()
