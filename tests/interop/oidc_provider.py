"""Runs oidc-provider-mock on a free port of loopback, and prints its address.

Its access tokens are random strings by default. Here they are JWTs for the resource that the client has asked for.
"""

import os
import time

import flask
import oidc_provider_mock
from joserfc import jwt
from werkzeug.serving import make_server


def access_token(user, scope, **_):
    key = flask.g.oidc_provider_mock_storage.jwk
    key.ensure_kid()
    issuer, audience = flask.request.host_url.rstrip("/"), flask.request.form["resource"]
    claims = {"iss": issuer, "aud": audience, "sub": user.sub, "scope": scope, "exp": int(time.time()) + 600}
    return jwt.encode({"alg": "RS256", "kid": key.kid, "typ": "at+jwt"}, claims, key)


def announce_pkce(response):
    """MCP's clients refuse a provider whose metadata does not list PKCE."""
    if flask.request.path == "/.well-known/openid-configuration":
        return flask.jsonify(response.json | {"code_challenge_methods_supported": ["S256"]})
    return response


if __name__ == "__main__":
    app = flask.Flask("oidc_provider_mock")
    app.config.update(OAUTH2_ACCESS_TOKEN_GENERATOR=access_token, SECRET_KEY="test")
    oidc_provider_mock.init_app(app)
    app.after_request(announce_pkce)
    server = make_server("127.0.0.1", 0, app, threaded=True)
    os.write(1, f"http://127.0.0.1:{server.port}\n".encode())
    server.serve_forever()
